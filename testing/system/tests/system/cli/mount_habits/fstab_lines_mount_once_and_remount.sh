#!/bin/bash -e
start_cluster; mkdir a
echo "$PANDO_MONS:/ $PWD/a pando ro,nodiratime,lazytime,default_permissions,_netdev,rw 0 0" >fstab
for _ in 1 2; do env -i "$(command -v mount)" --fstab fstab --all; done
mount -t pando "$PANDO_MONS:/" a
[ "$(findmnt -no FSTYPE a)" = fuse.pando ]
touch a/file
mount -o remount,ro a; fails touch a/file
mount -o remount,rw a; touch a/file
[ "$(df --output=iavail a | tail -1)" -gt 0 ]
umount a
fails mount -t pando -o nonsense "$PANDO_MONS:/" a
mount -s -t pando -o nonsense "$PANDO_MONS:/" a
