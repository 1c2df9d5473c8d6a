#!/bin/bash -e
start_cluster; start_mount a
mkdir -p a/t/{x,y}/{1,2,3} a/outside
for dir in a/t/*/*; do seq 30 | split -l 2 - "$dir/"; done
head -c 5M /dev/zero >a/t/x/large; ln -s large a/t/x/link; sync a
is_right() { diff <(pando du -b --fast -d 9 /t | sort) <(pando du -b /t | sort); }
pando du --track /t; wait_for is_right
pando subtree split /t/x; mv a/t/x/large a/t/y/1; mv a/t/y/2 a/t/x/1; echo more >>a/t/x/3/aa; wait_for is_right
mv a/t/y a/outside; wait_for is_right
rm a/outside/y/3/a*; truncate -s 1M a/outside/y/1/large; mv a/outside/y a/t/x/back; wait_for is_right
pando du --untrack /t; rm -r a/t/x/2; pando du --track /t; wait_for is_right
pando fsck
