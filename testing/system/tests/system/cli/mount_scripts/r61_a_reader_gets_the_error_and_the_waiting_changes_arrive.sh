#!/bin/bash -e
mkdir data; mount -t tmpfs -o size=600M tmpfs data
start_cluster; long_leases; pando mkdir /one /one/wanted /one/beside /other; pando subtree split /other
start_mount a; head -c 200000 /dev/urandom >sample
dirs='one/wanted one/beside other'
# Leases return at most a second after the last ordinary change.
sleep 1; for dir in $dirs; do cp sample "a/$dir/first"; done; sync a
pause_cluster
for dir in $dirs; do cp sample "a/$dir/waiting"; done
resume_on_full_disk
fails sync a
says 'cluster is full.*mount of / on .*/a' pando du /one; says 'mount of' pando stat /one/wanted/first
rm data/other
wait_for sync a
fails grep 'are lost' a.log
for dir in $dirs; do pando cat "/$dir/waiting" | cmp sample; done
