#!/bin/bash -e
start_cluster; start_mount a; start_mount b; make_tree a/base; describe a/base >before
[ ! -e b/base/.snapshots ]
[ "$(pando snapshot create /base v1)" = /base/.snapshots/v1 ]
echo changed | dd of=a/base/large conv=notrunc; : >a/base/sparse; rm -r a/base/deep/er; echo new >a/base/new
cd b/base; [ "$(ls .snapshots)" = v1 ]; fails grep snapshots <(ls -a); cd -
v1=b/base/.snapshots/v1; describe $v1 | diff before -
[ $v1/large -ef $v1/deep/twin ]; cp $v1/sparse sparse; [ "$(du -k sparse | cut -f 1)" -lt 5000 ]
flock --shared $v1/medium true; df $v1; as_user cat $v1/closed/file
fails setpriv --reuid 5 cat $v1/closed/file
for change in "touch $v1/new" "rm $v1/zero" "chmod 0 $v1/zero" "mv $v1/zero b" "mkdir $v1/../v2" "tee $v1/zero"; do
  read -ra words <<<"$change"
  says Read-only "${words[@]}"
done
fails ln $v1/zero b/link
pando diff /base v1 >changes; [ "$(wc -l <changes)" = 35 ]
[ "$(grep -v deep/er/. changes | xargs)" = "- deep/er/ M deep/twin M large + new M sparse" ]
rm a/base/pipe; pando snapshot create /base v2; pando get -rpH /base/.snapshots/v2 got; [ got/large -ef got/deep/twin ]
diff <(describe got | grep -v '^\(#\|user\|$\)') <(describe a/base | grep -v '^\(#\|user\|$\)')
pando snapshot ls | grep '^/base  *v2'; pando fsck --allow-holes | grep 'earlier versions'
exec 7<$v1/deep; pando snapshot rm /base v1; [ ! -e $v1 ]; says 'Stale' ls /dev/fd/7/
pando snapshot create /base v1; [ -e $v1/new ]
