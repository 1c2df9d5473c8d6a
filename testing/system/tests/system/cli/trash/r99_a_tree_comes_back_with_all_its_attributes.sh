#!/bin/bash -e
start_cluster; pando setting set acl on; start_mount a
mkdir -p a/home/ann/src/{deep/er,empty,closed}; pando trash on /home --keep 2d
(cd a/home/ann/src
  seq 3000 | split -l 10 - deep/er/
  head -c 9M /dev/urandom >large; head -c 30K /dev/urandom >medium; touch zero
  echo start >sparse; truncate -s 100G huge; echo end | dd of=sparse seek=50 bs=1M; mv huge ..
  ln large deep/twin; ln medium ../elsewhere; ln -s ../large deep/link; mkfifo pipe; mknod device c 1 3
  echo secret >closed/file; setfattr -n user.note -v kept large deep zero
  setfacl -m u:77:r medium zero; setfacl -d -m g:78:rx deep
  chown -hR 1234:4321 .; chmod 4751 large; chmod 500 closed; touch -d 2001-02-03 deep empty large)
describe a/home/ann/src >before; ino=$(stat -c %i a/home/ann/src/large)
exec 7<a/home/ann/src/large
rm -rf a/home/ann/src a/home/ann/huge
pando trash ls /home | grep '/home/ann/src/$'
[ "$(pando --json trash ls -r /home/ann/src | wc -l)" = 314 ]
pando trash restore /home/ann/src; exec 7<&-
describe a/home/ann/src | diff before -
[ "$(stat -c %i a/home/ann/src/large)" -ne "$ino" ]; [ "$(du -k a/home/ann/src/sparse | cut -f 1)" -lt 9000 ]
pando trash restore /home/ann/huge; [ "$(stat -c %s a/home/ann/huge)" = $((100 << 30)) ]
pando fsck --allow-holes | grep 'more in the trash'
pando trash empty /home; says 'is in no trash' pando trash restore /home/ann/huge --to /other
rm a/home/ann/huge a/home/ann/src/sparse; sync a; pando trash empty /
wait_for is_swept
