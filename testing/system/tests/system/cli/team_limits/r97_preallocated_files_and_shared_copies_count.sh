#!/bin/bash -e
start_cluster; start_mount a reflink
pando mkdir /team /late; pando quota set /team --bytes 10M
touch a/team/image; says 'quota exceeded' fallocate -l 1T a/team/image
# A file that fits may be filled, although it has reached the limit.
fallocate -l 10M a/team/image; wait_for has reached pando quota ls /team
dd if=/dev/urandom of=a/team/image bs=1M count=10 conv=notrunc,fsync
rm a/team/image

# The size is older than the quota, and all objects are granted.
truncate -s 1G a/late/image; echo end | dd of=a/late/image bs=1M seek=1000 conv=notrunc,fsync
pando quota set /late --bytes 10M
wait_for says 'quota exceeded' dd if=/dev/urandom of=a/late/image bs=1M count=1 conv=notrunc,fsync
objects() { pando --json fsck --allow-holes | tail -1 | grep -o '"objects":[0-9]*'; }
before=$(objects)
for at in 100 200 300; do fails dd if=/dev/urandom of=a/late/image bs=1M seek=$at count=1 conv=notrunc,fsync; done
[ "$(objects)" = "$before" ]
truncate -s 1M a/late/image

wait_for dd if=/dev/urandom of=a/team/source bs=1M count=4 conv=fsync
cp a/team/source a/team/copy; rm a/team/source; sync a
wait_for has '"bytes":4194304,' pando --json du --fast /team
