#!/bin/bash -e
start_cluster; start_b; pando mkdir /home
put() { { echo "mark of $1"; head -c 200K /dev/urandom; } >file; pando put file "/home/$2"; }
rot() { for file in $(grep -rla "mark of $2" "$1"/*/extents); do
  echo rot | dd of="$file" bs=1 seek=$(($(grep -abom 1 "mark of $2" "$file" | cut -d : -f 1) + 100)) conv=notrunc; done; }
put first one; cp file first; mirror; kill "$cluster_b"; wait "$cluster_b"; rot data-b first; start_b
says EIO b cat /home/one; mirror --verify; b cat /home/one | cmp - first

put second one; put third two; kill "$cluster"; wait "$cluster"; rot data second; start_cluster
says '^one: ' mirror; warns 'skips some files' b
partial=$(b --json mirror status /home | jq -r .partial_state)
b cat "/home/.snapshots/$partial/one" | cmp - first; b cat "/home/.snapshots/$partial/two" | cmp - file
pando rm /home/one; mirror; pando mirror status | grep 'current$'
