#!/bin/bash -e
start_cluster; mkdir disk; truncate -s 8M image; mkfs.ext4 -q image; mount -o loop image disk; mkdir disk/a
# A start that waits guards the directory only meanwhile.
pando mount -o wait 127.0.0.1:1:/ disk/a & mount=$!
wait_for sh -c 'lsattr -d disk/a | grep -q ^....i'
kill $mount; fails wait $mount
touch disk/a/file; rm disk/a/file

pando mount -o guard / disk/a & mount=$!
wait_for mountpoint -q disk/a
pkill -STOP -P $mount; pando umount --if-dead disk/a; pkill -CONT -P $mount
pando umount --if-dead disk/a; touch disk/a/file
kill -KILL $mount; fails wait $mount
fails touch disk/a/dead
pando umount --if-dead disk/a
fails touch disk/a/bare
pando umount --if-dead disk; [ -z "$(ls disk/a)" ]
