#!/bin/bash -e
export PANDO_MONS=127.0.0.1:$port; mkdir a
pando daemon mon --listen "$PANDO_MONS" --data-dir mon --bootstrap --replicas 1 --expected-osds 1
pando daemon mon --listen "$PANDO_MONS" --data-dir mon & mon=$!
wait_for pando setting set lease_millis 60s
pando daemon osd --data-dir osd &
pando daemon mds & rank=$!
wait_for pando mkdir -p /d; kill -STOP $rank; wait_for is_paused $rank
# The mount has its session, and waits for its root. Its next call goes to the mon.
pando mount --background -o wait /d a & mount=$!
wait_for sh -c 'pando session ls | grep "mount of"'
kill -STOP $mon; wait_for is_paused $mon; kill -CONT $rank
# This call gives up later than one of the mount.
fails pando --timeout 13s ls /; kill -CONT $mon
wait $mount; touch a/f; pando umount a
