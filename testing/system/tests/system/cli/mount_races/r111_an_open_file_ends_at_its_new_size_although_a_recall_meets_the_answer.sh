#!/bin/bash -e
start_cluster; start_process a; start_mount b sync; calls='seek read send'; input=5
for call in $calls; do
  mkdir "b/$call"; head -c 3000 /dev/zero | tr '\0' x >"b/$call/file"; mkfifo "$call.in"
  ./syscalls ends "$call" "a/$call/file" <"$call.in" >"$call.out" &
  eval "exec $((input += 1))>$call.in"; wait_for grep -qx 3000 "$call.out"
  truncate -s 1000 "b/$call/file"
done
pause_cluster; echo >&6; echo >&7; echo >&8
# A reader needs no lease if the check of the open files has just got one.
all_wait() { [ "$(cat a.log {seek,read,send}.out | grep -c -e 'more than a second' -e '^1000$')" -ge 3 ]; }
wait_for all_wait; pause "$process"; kill -CONT "$cluster"; pando ls /
for call in $calls; do printf y | dd of="b/$call/file" conv=notrunc; done
kill -CONT "$process"
has_answered() { [ "$(wc -l <"$1.out")" = 2 ]; }
for call in $calls; do wait_for has_answered "$call"; done
[ "$(tail -qn 1 seek.out read.out send.out | xargs)" = '1000 1000 1000' ]
