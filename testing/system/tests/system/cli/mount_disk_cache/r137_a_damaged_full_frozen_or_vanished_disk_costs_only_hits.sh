#!/bin/bash -e
start_cluster; fill; mkdir disk; truncate -s 40M image; mkfs.ext4 -q image; mount -o loop image disk
wait_for only_hits /d
for pack in disk/cache/*/*.pack; do echo damage | dd of="$pack" bs=1 seek=4300 conv=notrunc; done
remount /d; read_all; [ "$(total disk_cache_faults)" -gt 0 ]; wait_for only_hits /d
# A copy of the image is the disk after a power cut.
remount /d; wait_for rm -r disk/cache; read_all; cp image cut; pkill -KILL -f '^[^ ]*pando mount'; umount -il m
wait_for fails total none; wait_for umount disk; mount -o loop cut disk; wait_for only_hits /d
remount /d; wait_for rm -r disk/cache; fails cp /dev/zero disk/filler; read_all
pando warm m 2>message; grep 'has not kept' message; grep 'disk cache' m.log; rm disk/filler; wait_for only_hits /d
rm disk/cache/*/*.pack; trap 'fsfreeze -u disk' EXIT; fsfreeze -f disk
timeout 60 pando warm m; read_all; remount /d; timeout 60 pando warm m
# The job comes last, because its namespace keeps a copy of `m` until the disk answers.
# It creates the file for its own changes on that disk, so the disk freezes after its start.
fsfreeze -u disk; mkdir job
timeout -s KILL 60 sh -c '(pando run /d --at job -o cache_dir=disk/cache -- sh -c "fsfreeze -f $PWD/disk; wc large" && echo ended) 2>&1 | grep ended'
fsfreeze -u disk; trap - EXIT
wait_for only_hits /d; remount /d; wait_for umount disk; read_all; pando warm m; [ -z "$(ls disk)" ]
