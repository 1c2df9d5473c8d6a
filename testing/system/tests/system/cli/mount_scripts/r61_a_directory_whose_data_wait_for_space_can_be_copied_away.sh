#!/bin/bash -e
mkdir -p data tree/part; mount -t tmpfs -o size=600M tmpfs data
start_cluster; long_leases
head -c 200000 /dev/urandom >sample
cp sample tree/part/kept; cp sample tree/sparse; truncate -s 20M tree/sparse
pando put -r tree /out; pando subtree split /out; pando subtree split /out/part
start_mount a
# Leases return at most a second after the last ordinary change.
sleep 1; ls a/out; cp sample a/out/first; sync a
pause_cluster
cp sample a/out/waiting
resume_on_full_disk
fails sync a
cp -r a/out copy
cp sample tree/first; cp sample tree/waiting; diff -r tree copy
