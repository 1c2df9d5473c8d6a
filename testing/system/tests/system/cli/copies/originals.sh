#!/bin/bash -e
start_cluster --mds 2; pando setting set acl on; start_mount m; cp "$PANDO" pando
for dir in local m/d; do
  mkdir -m 777 $dir; truncate -s 50M $dir/program; echo middle | dd of=$dir/program bs=1M seek=20 conv=notrunc
  chown 7:8 $dir/program; chmod 6775 $dir/program; setfacl -m u:77:rwx,g::rx $dir/program
  setfattr -n security.capability -v 0x0100000200200000000000000000000000000000 $dir/program
done
sync m; pando snapshot create /d v1
check() {
  local extras
  extras=$(getfattr -m - "$1" | { grep -o 'capability$\|acl' || true; } | sort | xargs)
  [ "$(stat -c '%u:%g %a' "$1")${extras:+ $extras}" = "$2" ]; cmp local/program "$1"; [ "$(du -k "$1" | cut -f1)" -le 5000 ]
}
owner() { pando --uid 7 --gid 8 "$@"; }
other() { pando --uid 9 --gid 9 "$@"; }
