#!/bin/bash -e
mkdir metadata data; for pool in metadata data; do mount -t tmpfs -o size=400M tmpfs $pool; done
tries=0; start_mon 1 1; start_osd metadata/osd a --holds metadata
shows 'the data pool waits' status
start_osd data/osd a --holds data; pando put -r tree /tree
try_snapshot() { pando snapshot create /tree s$((++tries)); }
for case in 'metadata 1' 'data large'; do
  read -ra words <<<"$case"
  set -- "${words[@]}"
  wait_for test -s "$1/osd/fjall/reserve"
  wait_for leave_free "$1" 12
  wait_for shows "takes deletes only, in the $1 pool: add an OSD that holds $1" status
  shows "The pool $1 has no room" df; wait_for shows ' 0 B  *100 %  *all' df
  wait_for says "full ($1 pool)" pando put "tree/$2" /new
  # Nothing new may keep what is deleted now.
  wait_for says 'a snapshot would keep' try_snapshot
  rm "$1/other"; wait_for pando put "tree/$2" /new
done
has_tree /tree
