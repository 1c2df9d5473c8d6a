#!/bin/bash -e
start_cluster --secure --mds 3; start_b --secure --mds 3; ln -s data/credentials a; ln -s data-b/credentials b
pando --credential a/admin.root.pem setting set acl on; b --credential b/admin.root.pem setting set acl on
start_mount A nodev,credential=a/admin.root.pem; PANDO_MONS=$B start_mount B nodev,credential=b/admin.root.pem
make_tree A/home; setfacl -m u:77:r,d:g:5:rx A/home/deep; mknod A/home/null c 1 3; cp -a A/home first
steps=0; step() { case $((steps += 1)) in
  1) echo unsent >A/home/unsent; pando umount A; kill -9 "$cluster"; fails wait "$cluster" ;;
  2) are_equal first B/home; [ "$(du -k B/home/sparse | cut -f 1)" -lt 5000 ]; echo work >B/home/deep/work; mv B/home/deep B/home/moved
     start_cluster --secure --mds 3; start_mount A nodev,credential=a/admin.root.pem
     says 'was promoted' mirror --credential a/mirror.pem --to-credential b/mirror.pem --every 1m ;;
  3) are_equal B/home A/home; grep unsent A/home/.snapshots/before-mirror-*/unsent; echo last >B/home/last ;;
  4) are_equal B/home A/home; echo back >A/home/back ;;
esac >&2; }
