#!/bin/bash -e
echo text >a/file; exec 7<>a/file
is_refused b/file; ./syscalls shares a/file; flock --nonblock b/file true
mv a/file a/moved; is_refused b/moved; exec 7>&-
# The end of the last open is enough, although the kernel reports it late.
for _ in $(seq 10); do ./syscalls shares b/moved; ./syscalls shares a/moved; done
# An open waits for that end also after an earlier close that was not the last one.
exec 7<>a/moved; is_refused b/moved; (exec 7>&-; sleep 0.1) <&7 & exec 7>&-; ./syscalls shares b/moved
# A mapping keeps the claim without a descriptor.
./syscalls dirty a/moved >mapped & wait_for test -s mapped; is_refused b/moved
kill $!; wait $! || true; wait_for ./syscalls shares b/moved; grep MWxt b/moved
start_mount c shared_mmap; exec 7<>a/moved; ./syscalls shares c/moved
