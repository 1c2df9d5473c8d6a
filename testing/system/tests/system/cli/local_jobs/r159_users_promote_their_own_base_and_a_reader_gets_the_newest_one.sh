#!/bin/bash -e
start_cluster --secure --mds 2; export PANDO_CREDENTIAL=$PWD/data/credentials/admin.root.pem; make_base; admit_users
give_to_user; echo secret | pando put - /secret; pando mkdir /ci/fresh
pando user add ci --path /ci --rw --as-user 1234:1234 --dir data/credentials
pando user add fork --path /ci --as-user 1234:1234 --dir data/credentials
install -o 1234 -m 600 data/credentials/{ci,fork}.pem .; install -o 1234 /dev/null left
job_of() { as_user ./pando --credential "$1.pem" run --at src "${@:2}"; }
says 'no job has promoted' job_of fork /ci/base -- true
promotes() { job_of ci /ci/base --promote -- bash -ec "$1; identify >$here/left"; job_of fork /ci/base -- bash -ec identify >found; diff left found; }
promotes 'mkdir -p mod/sub; echo 1 >mod/sub/go; ln file mod/file; chmod 444 mod/sub/go; chmod 555 mod/sub mod; chmod 6755 deep/er/ab; [ "$(stat -c %u file)" = 1234 ]'
promotes 'chmod u+w mod; mkdir mod/next; chmod 555 mod; mv mod cache; echo 2 >>file; grep 2 cache/file'
# An owner can read again what a mode has closed.
job_of ci /ci/base --promote -- sh -c 'chmod 0 file deep'
promotes 'chmod 700 file deep; cat file deep/er/aa; chmod -R u+w cache; rm -r cache'

wait_for has_no_clones
before=$(pando --json snapshot ls /ci/base | tail -1 | grep -o '"number":[0-9]*'); pando find /ci | sort >before
job_of fork /ci/pull --fallback /ci/fresh --fallback /ci/base -- sh -ec 'grep 2 file; rm -r *'
says 'may only read' job_of fork /ci/base --promote -- true; says 'may only read' job_of fork /ci/pull --fallback /ci/base --promote -- true
says 'leave --promote out' job_of fork /ci/fresh --fallback /ci/base --promote --skip-if-changed -- true
pando find /ci | sort | diff before -; pando --json snapshot ls /ci/base | tail -1 | grep "$before"
# A hard link shows no file to which the credential has no right.
pando ln /secret /ci/base/link; pando put tree/file /ci/base/private; pando chmod 600 /ci/base/private
job_of ci /ci/base -- sh -ec '[ "$(ls | xargs)" = "deep file" ]'; job -- cat link private
says 'promotion' job_of ci /ci/base --promote -- true
