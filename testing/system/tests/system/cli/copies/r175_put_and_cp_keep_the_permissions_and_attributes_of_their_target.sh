#!/bin/bash -e
start_cluster; pando setting set acl on; start_mount m; mkdir m/d; setfacl -m d:u:10:rw m/d
echo new >small; head -c 1M /dev/urandom >large; chmod 666 small large; pando put small /; pando put large /
facts() { getfacl -n m/d/f; getfattr -d m/d/f; }
for acl in u::rw,g::r,o::- u::rw,u:9:rw,g::-,o::-; do
  rm -f m/d/f; echo old >m/d/f; chown 7:8 m/d/f; setfacl --set $acl m/d/f; setfattr -n user.a -v b m/d/f
  facts >before
  for from in small large; do
    for copy in "put $from" "put -" "cp /$from"; do
      read -ra words <<<"$copy"
      pando "${words[@]}" /d/f <$from; cmp $from m/d/f; facts | diff before -
    done
  done
done
for from in small large; do
  pando chmod 4750 /d/f; pando cp /$from /d/f; [ "$(stat -c %a m/d/f)" = 750 ]
done
pando ln /d/f /d/link; says 'hard links' pando put large /d/f
pando trash on /d; pando rm /d/link; pando put large /d/f
