#!/bin/bash
# Writes data.tar.zst, config.json and the manifests into the current directory, which has to be empty. See README.md.
set -eu
hostname fixture
here=$(dirname "$0")
export PANDO_MONS=127.0.0.1:7301 PANDO_CREDENTIAL=data/credentials/admin.root.pem
trap 'kill -9 $(jobs -p) 2> /dev/null || true' EXIT

# Starts the cluster. The arguments are variables for its environment.
start() {
    env "$@" pando up --data data --mons-count 3 --osds 2 --mds 2 --mon-port 7301 --http off --secure & up=$!
    timeout 120 sh -c 'until pando stat / > /dev/null 2>&1; do sleep 1; done'
}
stop() { kill $up; wait $up; }
mount_root() {
    pando mount -o reflink / /mnt & mount=$!
    timeout 120 sh -c 'until mountpoint -q /mnt; do sleep 0.1; done'
}
unmount_root() {
    pando umount /mnt
    wait $mount
}
# Prints so many bytes of text that differs from line to line.
text() { seq -f "$1, line %.0f $(printf '%0100d' 0)" 1000000 | head -c "$2"; }
# Fills a new directory with one entry of each kind.
fill() {
    mkdir -p "$1/sub/deep"
    text "small in $1" 300 > "$1/small"
    text "deep in $1" 20000 > "$1/sub/deep/file"
    text "large in $1" 600000 > "$1/large"
    text "further in $1" 300000 > "$1/sub/large"
    ln "$1/small" "$1/sub/hard-link"
    ln -s sub/deep "$1/symbolic-link"
    setfattr -n user.color -v green "$1/small"
    chown -R 1000:1001 "$1/sub"
}
csi() {
    grpcurl -plaintext -import-path "$here/../../../../../csi/proto" -proto csi.proto -d "{$2}" \
        "unix://$PWD/csi.sock" "csi.v1.Controller/$1"
}
# A certificate begins one day before it is made. With a date in the past, a machine whose clock is late accepts it too.
faketime '2025-01-01 00:00:00 UTC' pando secure init admin.root mon.1 mon.2 mon.3 mds.0 mds.1 osd.host-0 osd.host-1 \
    ci k8s screen gone --dir credentials --valid-for 36500

# `pando up` needs an empty directory at first, and gives its own credentials only ten years.
start
stop
rm -r data/credentials
mv credentials data

start
pando balancer manual
pando setting set acl on
pando mkdir -p /tree/project /tree/team/scratch /tree/copies /clones /volumes
pando subtree split /tree/project
pando subtree pin /tree/project 1
pando user add ci --path /tree/team --rw --root-squash
pando user add k8s --path /volumes --rw
pando user add screen --viewer
pando user add gone
pando user revoke gone
pando quota set /tree/team --bytes 100M --files 1000
pando quota set /tree/team/scratch --files 3
pando du --track /tree/copies
pando trash on /tree/team --keep 3650d

mount_root
text "in objects" 700000 > /mnt/tree/in-objects
fill /mnt/tree/project/base
fill /mnt/tree/team/kept
fill /mnt/tree/team/deleted
touch /mnt/tree/team/scratch/{a,b,c}
mkdir -m 700 /mnt/tree/with-acl
setfacl -m u:1000:rwx -m d:g:1001:rx /mnt/tree/with-acl
text inherited 100 > /mnt/tree/with-acl/file

# Two snapshots with other contents, and clones in each state: untouched, written, and of the present.
base=/tree/project/base
pando snapshot create $base v1
text overwritten 5000 | dd of=/mnt$base/large bs=5000 seek=2 iflag=fullblock conv=notrunc status=none
text replaced 200 > /mnt$base/small
mv /mnt$base/sub/deep /mnt/tree/moved-out
pando snapshot create $base v2
pando snapshot create $base removed
pando clone $base/.snapshots/v1 /clones/untouched
pando clone $base/.snapshots/v1 /clones/written
pando clone $base/.snapshots/removed /clones/of-removed
pando clone $base /clones/of-present
pando chmod 777 /clones
pando --uid 2000 --gid 2000 clone --own $base/.snapshots/v1 /clones/own
pando snapshot rm $base removed
echo appended >> /mnt/clones/written/large
rm /mnt/clones/written/small /mnt$base/sub/large
truncate -s 100000 /mnt$base/large

# Two copies that share their bytes. The source of the second one is gone.
text "with source" 1200000 > /mnt/tree/copies/source
text "without source" 1200000 > /mnt/tree/copies/gone
unmount_root
mount_root
cp /mnt/tree/copies/source /mnt/tree/copies/with-source
cp /mnt/tree/copies/gone /mnt/tree/copies/without-source
rm /mnt/tree/copies/gone
unmount_root

# A volume of the driver, a snapshot of it, and a volume that begins as a clone of that snapshot.
pando csi controller --socket csi.sock & controller=$!
timeout 120 sh -c 'until [ -S csi.sock ]; do sleep 0.1; done'
claim='"capacity_range": {"required_bytes": 10485760},
    "volume_capabilities": [{"mount": {}, "access_mode": {"mode": "MULTI_NODE_MULTI_WRITER"}}]'
csi CreateVolume '"name": "first", "parameters": {"directory": "team", "uid": "5", "maxFiles": "99"}, '"$claim"
echo "in the snapshot" | pando put - /volumes/team/first/file
csi CreateSnapshot '"name": "nightly", "source_volume_id": "/volumes/team/first"'
echo "in the volume" | pando put - /volumes/team/first/file
csi CreateVolume '"name": "second", "volume_content_source": {"snapshot": {"snapshot_id": "nightly"}}, '"$claim"
kill $controller; wait $controller || true
python3 "$here/describe.py" /tree/team/deleted > deleted.txt
stop

# A trash keeps an entry for ten years at most. So the deletion happens in the far future.
start LD_PRELOAD="$(echo /usr/lib/*/faketime/libfaketimeMT.so.1)" FAKETIME=+80y FAKETIME_DONT_FAKE_MONOTONIC=1
pando rm -r /tree/team/deleted
stop

start
pando snapshot schedule /tree/team --every 30d --keep 3650d
pando config export > config.json
text "last record" 100 | pando put - /tree/team/last
kill -9 $up; wait $up || true
tar --numeric-owner --sparse -cf data.tar data
zstd -19 --long=25 data.tar

start
python3 "$here/describe.py" /tree > manifest.txt
python3 "$here/describe.py" $base/.snapshots/{v1,v2} /clones > shared.txt
pando fsck --allow-holes
stop
