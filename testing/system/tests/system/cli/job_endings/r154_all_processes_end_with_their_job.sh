#!/bin/bash -e
start_cluster; make_base
# One leaves the session, one the namespace, and one ignores SIGTERM while it changes the tree.
cat >leave <<'END'
          setsid sleep 1001 & unshare --mount sleep 1002 &
          (trap '' TERM; while :; do echo more >>file; sleep 0.1003; done) &
END
none_is_left() { fails pgrep -x 'sleep|sh'; }
job -- sh "$here/leave"; none_is_left
pando run /ci/base --at src -- sh -c '. $here/leave; touch $here/ready; wait' &
wait_for test -e ready; kill -9 $!; wait_for none_is_left
pando run /ci/base --at src -- unshare --mount sh -c 'sleep 1; touch $here/alone; exec sleep 1000' &
wait_for test -e alone; kill -9 $!; wait_for none_is_left
# The children of a shell that has become the command are not part of the job.
bash -c '(sleep 1000 & echo $! >orphan; sleep 1) & sleep 1000 & echo $! >child; exec pando run /ci/base --at src -- sleep 2'
for pid in $(cat orphan child); do fails is_gone "$pid"; done
