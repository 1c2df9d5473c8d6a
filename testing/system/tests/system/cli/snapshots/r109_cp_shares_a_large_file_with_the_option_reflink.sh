#!/bin/bash -e
start_cluster; pando setting set token_lifetime_millis 4s; start_mount a reflink; start_mount b
objects() { pando --json fsck --allow-holes | grep "\"objects\":$1,"; }
head -c 9M /dev/urandom >original; pando put original /large; echo small >a/small
cp a/large a/shared; cp a/small a/copied; cmp b/shared original; cmp a/shared original; cmp b/small b/copied; objects 3
cp b/large b/plain; sync b; objects 6; rm b/plain
echo changed | dd of=b/large conv=notrunc; cmp a/shared original; rm a/large
echo more >>a/shared; cmp b/shared <(cat original; echo more)
# The kernel asks for such a file in two parts.
truncate -s 5G b/huge; echo end >>b/huge; pando umount b; start_mount b; ./syscalls copy a/huge a/parts
[ "$(tail -c 4 b/parts) $(stat -c %s b/parts)" = "end $(stat -c %s b/huge)" ]; wait_for objects 4
rm a/shared a/huge a/parts; wait_for is_swept 0
