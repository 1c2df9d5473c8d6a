#!/bin/bash -e
mkdir data source; mount -t tmpfs -o size=600M tmpfs data
start_cluster; long_leases; start_mount a; start_mount b
head -c 200000 /dev/urandom >sample
mkdir a/out; cp sample a/out/first; sync a
for name in $(seq 20); do cp sample "source/$name"; done
# The stopped cluster cannot store the data before the disk is full.
pause_cluster
mv source/* a/out; echo ok >a/out/done
resume_on_full_disk
fails sync a
fails umount a 2>message; grep -q 'stays mounted.*ENOSPC' message
fails cp sample a/out/refused
says 'free some space' pando update-mount a
rm data/other
wait_for sync a
for name in $(seq 20); do cmp sample "b/out/$name"; done
grep -q ok b/out/done
