#!/bin/bash -e
start_cluster --mds 2; start_mount m; mkdir -p m/app/{lib,mod,plain}; cd m/app; echo old >lib/a; echo 1 >plain/b
ln lib/a mod/a; ln lib/a top; ln -s a lib/sym; ln -P lib/sym sym; : >../outside; ln ../outside plain/single
mkdir .snapshots; touch -d 2001-02-03 lib mod; chown -R 1234:1234 .; chmod 500 mod; cd "$here"; sync m
as_owner() { pando --uid 1234 --gid 1234 "$@"; }
links() (cd "m/$1"; [ lib/a -ef mod/a ]; [ lib/a -ef top ]; [ "$(stat -c %h top sym plain/single | xargs)" = '3 2 1' ]
  [ "$(date -r mod +%F)" = 2001-02-03 ])
pando snapshot create /app v1; pando trash on /app; rm m/app/{top,sym,mod/a}
as_owner snapshot rollback /app v1; links app; echo new >m/app/top; grep new m/app/mod/a
pando clone /app /one; links one; pando clone --keep 1h /one /two; links two; pando --json clone --list /two | grep '"ends_ns":[0-9]'
pando chmod 777 /; pando --uid 7 --gid 7 clone --own /app/.snapshots/@1 /own; [ m/own/lib/a -ef m/own/top ]; grep old m/own/top

# A clone that was split stays so.
pando clone --split-links /app /split; echo 2 >m/split/top; pando snapshot create /split v1; pando snapshot rollback /split v1
[ ! m/split/lib/a -ef m/split/mod/a ]
pando snapshot rollback --split-links /app v1; [ "$(stat -c %h m/app/top)" = 1 ]

# The owner cannot see the links in the directory of another user.
pando chown 7 /one/mod; says split-links as_owner clone "$(pando snapshot create /one v1)" /refused
[ "$(ls -A m | xargs)" = 'app one outside own split two' ]; wait_for pando fsck
