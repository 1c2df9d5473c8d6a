#!/bin/bash -e
start_cluster; start_mount a; start_mount b; mkdir a/{queue,running,done}
# The mount `hidden` cannot see the system calls of its users.
mkdir hidden; unshare --pid --fork pando mount / hidden & wait_for mountpoint -q hidden
rename() { perl -e 'rename $ARGV[0], $ARGV[1] or die $!' "$@"; }
moved() { mkdir -p "a/queue/$1/sub"; stat "$2/queue/$1/sub"; mv "a/queue/$1" a/running/; }
for mount in b hidden; do
  moved $mount.1 $mount; rename $mount/{running,done}/$mount.1; rename $mount/{done,running}/$mount.1
  moved $mount.2 $mount; rename $mount/{running,queue}/$mount.2
  moved $mount.3 $mount; rename $mount/{running/$mount.3/sub,done/$mount.3}
  ls -d {a,$mount}/{running/$mount.1/sub,queue/$mount.2/sub,done/$mount.3}
done
# A program works in the directory, and a file system is mounted in it.
for mount in b hidden; do
  mkdir -p a/queue/$mount/sub; mount -t tmpfs tmpfs $mount/queue/$mount/sub; exec 7<$mount/queue/$mount
  mv a/queue/$mount a/running; rename $mount/{running,done}/$mount
  mountpoint $mount/done/$mount/sub; [ "$(readlink /dev/fd/7)" = "$PWD/$mount/done/$mount" ]
done
# Both names lead to moved directories.
mkdir a/queue/{one,two}; stat b/queue/{one,two}; mv a/queue/one a/running; mv a/queue/two a/done
rename b/running/one b/done/two; [ ! -e a/running/one ]
