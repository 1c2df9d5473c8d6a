#!/bin/bash -e
start_cluster; start_mount a
head -c 200000 /dev/urandom >a/file; sync a/file
mkfifo go
# Opens the file, skips nothing, and waits for its output before the first read.
dd if=a/file of=go iflag=direct bs=4096 &
reader=$!
wait_for test -e /proc/$reader/fd/0 -a /proc/$reader/fd/0 -ef a/file
pause_cluster
cat go >/dev/null &
wait_for grep -q 'more than a second.*operation="read"' a.log
kill $reader; wait $reader || true
kill -CONT "$cluster"
