#!/bin/bash -e
start_cluster --secure; export PANDO_CREDENTIAL=$PWD/data/credentials/admin.root.pem
start_mount a; start_mount b; make_dataset source; tar cf tree.tar -C source .; mkdir a/{tar,sql,map,fsx,seen,log}
sqlite3 a/sql/db 'create table t (n)'; : >commits
repeat 'mkdir a/tar/x; tar xf tree.tar -C a/tar/x; diff -r source a/tar/x; rm -r a/tar/x'
repeat 'sqlite3 a/sql/db "insert into t values (1)"; echo >>commits'
repeat './syscalls mapping a/map/file; rm a/map/file'
repeat 'n=$RANDOM; echo $n >a/seen/f; [ $(<b/seen/f) = $n ]; echo x$n >b/seen/f; [ $(<a/seen/f) = x$n ]; sleep 0.1'
repeat ': >a/log/f; dd if=source/large of=a/log/f bs=4M oflag=append conv=notrunc status=none; cmp source/large a/log/f; sleep 0.3'
if command -v fsx; then repeat 'fsx -q -N 500 -P . a/fsx/file >/dev/null'; fi
repeat 'began=${EPOCHREALTIME/.}; cat a/seen/none 2>/dev/null || true; echo $((${EPOCHREALTIME/.} - began)) >>pauses; sleep 0.05'
exec 7>a/lock; flock 7; flock a/lock touch got 7>&- & waiter=$!
exec 8<>a/removed; rm a/removed
for round in $rounds; do echo "$round" >&8; update; fails flock --nonblock b/lock true; done
[ ! -e got ]; exec 7>&-; wait $waiter; finish; echo "measured: the longest pause in microseconds: $(sort -n pauses | tail -1)"
[ "$(</dev/fd/8)" = "$rounds" ]; exec 8>&-
[ "$(sqlite3 b/sql/db 'pragma integrity_check; select count(*) from t' | xargs)" = "ok $(wc -l <commits)" ]
wait_for sh -c 'pando --json fsck | grep "\"open_without_name\":0"'; pando umount a
