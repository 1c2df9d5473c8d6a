#!/bin/bash -e
start_cluster; mkdir a; pando mkdir /one /other
for source in "$PANDO_MONS" "$PANDO_MONS:/one/" "$PANDO_MONS:/"; do
  mount -t pando -o _netdev,subdir=/ "$source" a
  findmnt --mtab -no OPTIONS "$PWD/a" | grep _netdev
  umount a
done
mount -t pando -o subdir=one "$PANDO_MONS" a
mount -t pando -o subdir=one "$PANDO_MONS" a
fails mount -t pando -o subdir=other "$PANDO_MONS" a
# Hooks for certificates send this signal to all programs with a name.
pkill -HUP --newest --exact pando
touch a/file; umount a; pando stat /one/file
