#!/bin/bash -e
start_cluster --mds 3; start_mount a; session=$(pando session ls | awk '/mount of/ { print $1 }')
start_mount b; mkdir -p b/d/{queue,running,done,many}; cp /bin/sleep b/d
(cd b/d/many; seq 4200 | xargs touch); pando snapshot create /d one; a/d/sleep 999 &
wait_for grep -q a/d/sleep /proc/$!/maps
for event in update crash; do
  mkdir b/d/queue/$event; ls a/d/queue/$event; seq 9000 | tee b/d/{shrinks,grows,removed} >/dev/null
  exec 3<a/d/shrinks 4<a/d/grows 5<a/d/removed 6<a/d/.snapshots/one/sleep 7>a/lock; flock 6; flock 7
  mkfifo a/fifo; exec 9<>a/fifo; cat /dev/fd/{3,4} >/dev/null; rm -f a/fifo begun go; sync a
  perl -e 'opendir D, "a/d/many"; readdir D; open F, ">begun"; sleep 1 until -e "go"; exit(4201 != (() = readdir D))' 7>&- &
  wait_for test -e begun; $event; touch go; wait $!
  echo short >b/d/shrinks; echo end >>b/d/grows; rm b/d/removed; mv b/d/{queue,running}/$event
  [ "$(cat <&3)" = short ]; cmp - b/d/grows <&4; cmp - <(seq 9000) <&5; cmp - /bin/sleep <&6; [ -p /dev/fd/9 ]
  perl -e 'rename $ARGV[0], $ARGV[1] or die $!' a/d/{running,done}/$event
  fails flock -n a/d/.snapshots/one/sleep true; fails flock -n b/lock true; says busy cp /bin/true b/d/sleep
  exec 7>&-; flock b/lock true
done
# Only memory has the writes to such a file, and the session has the lock.
exec 7>a/lock 8<>a/scratch; flock 7; rm a/scratch; echo text >&8; sync a; crash
if content=$(cat /dev/fd/8); then [ "$content" = text ]; fi
pando session evict "$session"; crash; says 'output error' sh -c '/bin/echo >&7'
