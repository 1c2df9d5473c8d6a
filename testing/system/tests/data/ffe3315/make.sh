#!/bin/bash
# Writes data.tar.zst and manifest.txt into the current directory, which has to be empty. See README.md.
set -eu
hostname fixture
export PANDO_MONS=127.0.0.1:7301 PANDO_CREDENTIAL=data/credentials/admin.root.pem
trap 'kill -9 $(jobs -p) 2> /dev/null || true' EXIT

start() {
    pando up --data data --mons-count 3 --osds 2 --mds 2 --mon-port 7301 --http off --secure & up=$!
    timeout 120 sh -c 'until pando stat / > /dev/null 2>&1; do sleep 1; done'
}
mount_tree() {
    pando mount /tree /mnt & mount=$!
    timeout 120 sh -c 'until mountpoint -q /mnt; do sleep 0.1; done'
}
unmount_tree() {
    pando umount /mnt
    wait $mount
}
# Prints so many bytes of text that differs from line to line.
text() { seq -f "$1, line %.0f $(printf '%0100d' 0)" 1000000 | head -c "$2"; }
# A certificate begins one day before it is made. With a date in the past, a machine whose clock is late accepts it too.
secure() { faketime '2025-01-01 00:00:00 UTC' pando secure "$@" --dir credentials --valid-for 36500; }

secure init admin.root mon.1 mon.2 mon.3 mds.0 mds.1 osd.host-0 osd.host-1 ci lab guests screen gone
cp credentials/ci.pem credentials/ci-revoked.pem
secure issue ci

# `pando up` needs an empty directory at first, and gives its own credentials only ten years.
start
kill $up; wait $up
rm -r data/credentials
mv credentials data

start
pando balancer manual
pando mkdir -p /tree/project/src /tree/empty /tree/datasets /tree/lab
pando chmod 777 /tree/lab
pando user add ci --path /tree/project --rw
pando user add ci --path /tree/datasets
pando user add lab --path /tree/lab --rw --root-squash
pando user add guests --ro --as-user 1000:1001
pando user add screen --viewer
pando user add gone
pando user revoke gone
pando user revoke --serial "$(grep -m 1 '^ci ' data/credentials/issued.txt | cut -d ' ' -f 2)"
pando subtree pin /tree/project 1
pando inline set /tree/project/src 128KiB
pando setting set down_out_millis 300000

mount_tree
for length in 0 1 300 65536; do text inline $length > /mnt/inline-$length; done
text "in objects" 700000 > /mnt/in-objects
text "two objects" 4500000 > /mnt/datasets/large
text removed 600000 > /mnt/removed
text "large inline" 100000 > /mnt/project/src/large-inline
text overwritten 600000 > /mnt/project/overwritten
text truncated 600000 > /mnt/project/truncated
text sparse 400000 > /mnt/sparse
text "after the hole" 10000 | dd of=/mnt/sparse bs=1M seek=8 iflag=fullblock conv=notrunc status=none
text own 50 > /mnt/datasets/own
chown 1000:1001 /mnt/datasets/own
chmod 600 /mnt/datasets/own
ln /mnt/inline-300 /mnt/hard-link
ln /mnt/inline-300 /mnt/project/link-across-subtrees
ln -s project/src /mnt/symbolic-link
chmod 640 /mnt/inline-1
touch -d @1000000000.123456789 /mnt/inline-1
sync /mnt/*/ /mnt/sparse
fallocate --punch-hole --offset 65536 --length 131072 /mnt/sparse
unmount_tree
pando xattr set /tree/inline-1 user.color green
pando xattr set /tree/project user.team builds
pando mv /tree/inline-0 /tree/project/moved
pando rm /tree/removed
pando pool grow --pgs 64
text "second pool" 600000 | pando put /dev/stdin /tree/lab/in-second-pool
kill $up; wait $up

# An OSD writes its log into its tree after a second without commits, so the kill has to follow these changes at once.
start
mount_tree
truncate -s 300001 /mnt/project/truncated
sync /mnt/project/truncated
sleep 3
text "logged page" 5000 | dd of=/mnt/project/overwritten bs=5000 seek=2 iflag=fullblock conv=notrunc,fsync status=none
text "logged record" 100 | dd of=/mnt/project/last conv=fsync status=none
unmount_tree
kill -9 $up; wait $up || true
for marker in "logged page" "logged record"; do
    [ "$(grep -rl "$marker" data | sort | xargs)" = "data/osd.0/write-ahead.log data/osd.1/write-ahead.log" ]
done
tar --numeric-owner --sparse -cf data.tar data
zstd -19 --long=25 data.tar

start
python3 "$(dirname "$0")/describe.py" > manifest.txt
pando fsck --allow-holes
kill $up; wait $up
