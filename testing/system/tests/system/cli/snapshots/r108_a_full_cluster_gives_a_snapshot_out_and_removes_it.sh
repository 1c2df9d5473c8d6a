#!/bin/bash -e
mkdir data; mount -t tmpfs -o size=400M tmpfs data; start_watched_cluster; start_mount a
pando setting set token_lifetime_millis 2s
make_tree a/base; rm a/base/pipe; head -c 24M /dev/urandom | tee sample >a/base/sample; cp -a a/base local
pando snapshot create /base v1; rm -r a/base/deep; sync a
# The engine frees space in the background, so the disk can have room again right after a refusal.
number=0; until says 'is full' pando mkdir /base/$((number += 1)) && says 'is full' pando snapshot create /base $number; do
  [ $number -lt 200 ]; pando snapshot rm /base $number 2>/dev/null || true
  # A refused file takes no space, so smaller ones fill the rest.
  for size in 9M 2M 256K; do ! head -c $size sample | pando put - /$number || break; done
done
# Both store a version. The second one copies objects, which exhausts the reserve for a moment.
await_idle; rm a/base/sample; sync a; await_idle; truncate -s 0 a/base/large
pando get -r /base/.snapshots/v1 got; diff -r local got
pando backup /base/.snapshots/v1 -- diff -r . "$PWD/local"
pando snapshot rm /base v1; wait_for pando put local/medium /again
