#!/bin/bash -e
start_cluster; start_mount a; start_mount b
make_tree a/base; rm a/base/deep/{twin,second}; mkdir -p a/base/many/{1..30}; touch a/base/many/{1..30}/{1..10}
describe a/base >before; pando snapshot create /base v1; pando --json snapshot index /base/.snapshots/v1 | grep v1
says 'no snapshot `v2`' pando snapshot index /base v2
stored() { pando --json fsck --allow-holes | sed 's/.*"inodes":\([0-9]*\).*/\1/'; }
first=$(stored); pando clone /base/.snapshots/v1 /job
describe a/job | diff before -; describe b/job | diff before -; [ "$(stored)" = $((first + 1)) ]
number=$(stat -c %i a/job/many/7/7); exec 7<b/job/many/8/8
echo changed >a/job/many/7/7; [ "$(cat b/job/many/7/7) $(stat -c %i b/job/many/7/7)" = "changed $number" ]
[ "$(stored)" = $((first + 1 + $(ls -A a/base | wc -l) + 30 + 10)) ]
cd a/job/many/9; ls 9; pando rm -r /job; [ ! -e 9 ]; cd - >/dev/null
cat <&7; exec 7<&-; describe a/base | diff before -
