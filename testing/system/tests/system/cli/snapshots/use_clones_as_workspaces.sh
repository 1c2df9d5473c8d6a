#!/bin/bash -e
pando setting set token_lifetime_millis 2s; start_mount a; start_mount b
make_tree a/base; rm a/base/deep/{twin,second}; describe a/base >before
pando clone /base /job1; pando snapshot create /base v1; pando clone /base/.snapshots/v1 /job2
pando --json fsck --allow-holes | grep '"objects":5,'
echo changed | dd of=a/base/large conv=notrunc; rm -r a/base/deep a/base/sparse
describe b/job1 | diff before -
for file in large medium sparse; do echo own | dd of=b/job1/$file conv=notrunc; done
cmp <(tail -c +5 a/job1/large) <(tail -c +5 a/job2/large); [ "$(du -k a/job1/sparse | cut -f 1)" -lt 9000 ]
pando snapshot rm /base v1; pando clone /job2 /job3; pando rm -r /job3
describe a/job2 | diff before -
pando rm -r /base /job1; pando clone --finish /job2
wait_for is_swept 5; describe b/job2 | diff before -
rm -r b/job2; wait_for is_swept 0
