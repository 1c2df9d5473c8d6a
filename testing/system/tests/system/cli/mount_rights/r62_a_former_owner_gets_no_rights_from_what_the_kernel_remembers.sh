#!/bin/bash -e
start_cluster; start_mount a; start_mount b; mkdir sidecar
unshare --pid --kill-child pando mount -o allow_other / sidecar &
wait_for mountpoint -q sidecar
for dir in a sidecar; do
  install -o 1234 -g 1234 /dev/null $dir/file
  # The descriptor keeps the inode with its old owner in the kernel.
  exec 7>>$dir/file
  chown 0:0 b/file
  fails as_user unshare --map-root-user ./syscalls setuid 7
  [ "$(stat -c %a b/file)" = 755 ]
done
