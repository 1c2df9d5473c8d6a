#!/bin/bash -e
start_cluster --secure --mds 2; export PANDO_CREDENTIAL=$PWD/data/credentials/admin.root.pem; make_base
pando mkdir /jobs; pando chmod 777 /jobs; pando snapshot create /ci/base v1; pando quota set /jobs --files 1000
pando user add ci --path /ci --dir data/credentials; pando user add ci --path /jobs --rw --dir data/credentials
admit_users; install -o 1234 -m 600 data/credentials/ci.pem .
user_job() { as_user ./pando --credential ci.pem run --at src "$@"; }
says 'no job has promoted' user_job /ci/base -- true
says 'names another directory' user_job /ci/base/.snapshots/v1 --keep-on-failure 1s -- false
exits 3 user_job /ci/base/.snapshots/v1 --in /jobs --keep-on-failure 1s -- sh -ec '[ "$(id -u) $(stat -c %u deep/er/aa)" = "1234 1234" ]
          echo changed >>deep/er/aa; mkdir -p cache/module; touch cache/module/file; chmod 0 cache/module; chmod 555 cache; exit 3'
wait_for has_no_clones; [ -z "$(pando ls /jobs/.pando-jobs-1234)" ]
pando clone /ci/base /ci/other; pando clone /ci/base /hidden
says 'may only read' pando --credential ci.pem clone --keep 1s /ci/other
says 'may only read' pando --credential ci.pem snapshot rollback /ci/base v1
says 'no job has promoted' user_job /ci/base --in /jobs --promote -- true
says 'no job has promoted' user_job --uid 0 /ci/base --in /jobs --promote -- true
# A promotion must not drop what the user cannot read.
pando clone --own --uid 1234 --gid 1234 /ci/base/.snapshots/v1 /jobs/own; pando chmod 0 /jobs/own/file
pando chown 7 /jobs/own/file; says 'would lose `file`' user_job /jobs/own --promote -- true
# The user's own entries never block a later promotion, whatever their mode.
pando chown 1234 /jobs/own/file; user_job /jobs/own --promote -- sh -ec 'touch new; mkdir -m 0 work'
user_job /jobs/own --promote -- rmdir work; pando stat /jobs/own/{new,file}
# Neither may it take the base from its owner.
install -o 1234 -m 600 "$PANDO_CREDENTIAL" root.pem
says 'uid 1234 --gid 1234' as_user ./pando --uid 0 --gid 0 --credential root.pem run --at src /jobs/own --promote -- true
# git refuses a tree that seems to belong to somebody else.
pando user add one --path /jobs --rw --as-user 1234:1234 --dir data/credentials
[ "$(pando --credential data/credentials/one.pem run --at src /jobs/own -- stat -c %u . new | xargs)" = '0 0' ]
says 'no right' pando --credential ci.pem clone --list; pando --credential ci.pem clone --list /ci | grep other
pando clone /hidden /ci/shown; pando --credential ci.pem --json clone --list /ci/shown | grep '"source":null'
says 'role admin' pando --credential ci.pem fsck
