#!/bin/bash -e
export RESTIC_REPOSITORY=$PWD/repository RESTIC_PASSWORD=test RESTIC_CACHE_DIR=$PWD/cache; restic init
start_secured() { start_cluster --secure "$@"; export PANDO_CREDENTIAL=$PWD/data/credentials/admin.root.pem; }
start_secured; pando setting set acl on; start_mount a
make_tree a/old/ann; setfacl -m u:77:r a/old/ann/medium; mkdir a/old/gone; echo own >a/old/config.json
pando user add ann --path /old/ann --rw --as-user 1234:4321; pando user add watcher --viewer
pando user add bob --path /old/gone; pando user withdraw bob --path /old/gone; pando user add eve; pando user revoke eve
pando quota set /old/ann --bytes 1G; pando trash on /old/ann --keep 2d; mv a/old a/home
pando snapshot schedule /home --every 1000d --keep 1000d
describe a/home >before; pando config export >config-before; grep '"/home/ann"' config-before
pando backup /home -- sh -c "echo late >$PWD/a/home/ann/zero; restic backup -x .."
fails grep backup- <(pando snapshot ls)
pando umount a; kill "$cluster"; wait "$cluster"; mv data old-data; unset PANDO_CREDENTIAL

start_secured "${stores[@]}"
restic dump latest /config.json | pando config import -; pando config export | diff config-before -
start_mount b; restic restore latest --target b --include /home
describe b/home | diff before -; [ b/home/ann/large -ef b/home/ann/deep/twin ]
pando user ls | grep '^bob .* nothing'; pando config import config-before; pando fsck --allow-holes
