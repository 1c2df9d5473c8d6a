#!/bin/bash -e
start_mon 2 4
start_osd ssd-a a; first=$!; start_osd ssd-b b; start_osd hdd-a a; start_osd hdd-b b
pando put -r tree /tree
says 'not "ssd"' pando osd set 1 --holds ssd
says 'would keep 1 of its 2 hosts' pando osd set 1 3 --holds data
shows 'osd.1  *metadata' osd set 3 4 --holds data --dry-run; fails shows ' data ' osd ls
pando osd set 3 4 --holds data; pando osd set 1 2 --holds metadata
wait_for is_apart; shows ' metadata$' df

kill $first; wait $first
echo 'holds = "data"' >old.toml; start_osd ssd-a a --config old.toml; first=$!
grep 'osd.1 holds metadata as before' ssd-a.log; shows 'osd.1 .* metadata' osd ls

wait_for is_apart; kill -KILL $first; wait_for pando osd rm 1
wait_for pando health; shows 'start an OSD that holds metadata on a' status
start_osd new a --holds metadata
wait_for is_apart; has_tree /tree; pando fsck
