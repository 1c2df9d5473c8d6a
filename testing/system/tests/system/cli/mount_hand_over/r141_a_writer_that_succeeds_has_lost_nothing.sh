#!/bin/bash -e
start_cluster; start_mount a; start_mount b; make_dataset source; tar cf tree.tar -C source .
for round in $rounds; do
  mkdir "a/$round"; cp source/medium "a/synced$round"; sync "a/synced$round"
  # The crash comes when tar has read a random part of the archive.
  rm -f crashed begun; cut=$(((RANDOM % 9 + 1) * $(stat -c %s tree.tar) / 10))
  (head -c $cut tree.tar; touch begun; tail -c +$((cut + 1)) tree.tar | head -c -20K; wait_for test -e crashed; tail -c 20K tree.tar) |
    tar x -C "a/$round" 2>/dev/null &
  wait_for test -e begun; crash; touch crashed
  if wait $!; then diff -r source "b/$round"; echo whole; else echo reported; fi
  # tar may have got its error only from close(2).
  pando update-mount a --accept-loss; sync a
  cmp source/medium "b/synced$round"; diff -r --no-dereference "a/$round" "b/$round"; rm -rf "a/$round"; sleep 0.6
done
