#!/bin/bash -e
start_cluster; start_mount a; mkdir -p a/d/sub/{deep/er,kept} a/other one later; echo text >a/d/sub/deep/file
ln a/d/sub/deep/file a/d/sub/link; echo text >a/d/outside
for name in first second; do pando snapshot create /other $name; pando snapshot create /d $name; done
mv a/d/sub/deep a/d/moved; rm -r a/d/moved a/d/sub/link; start_mount b
# The kernel finds the path of a directory, and that of a file only if it has its name.
./syscalls handle a/d/.snapshots/second/sub/link b
for dir in d/.snapshots/{first/sub/deep/er,second,second/sub/kept} other/.snapshots; do
  [ "$(./syscalls handle "a/$dir" b)" = "$PWD/b/$dir" ]
done
for mount in one later; do pando mount --background /d/.snapshots/first/sub $mount; done
./syscalls handle one/deep/file later; [ "$(./syscalls handle one/deep/er later)" = "$PWD/later/deep/er" ]
says Stale ./syscalls handle a/d/outside later
says ESTALE pando stat /d/.snapshots/@0/12345
