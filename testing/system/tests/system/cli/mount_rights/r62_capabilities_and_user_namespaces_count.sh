#!/bin/bash -e
start_cluster; start_mount a; start_mount synced sync
with() { as_user --inh-caps "+$1" --ambient-caps "+$1" "${@:2}"; }
for dir in a/one synced/other; do
  mkdir $dir; touch $dir/file; install -d -o 1234 -g 1234 -m 555 $dir/own
  fails as_user touch $dir/new; fails as_user chmod 640 $dir/file; fails as_user touch $dir/own/file
  with dac_override touch $dir/new
  with fowner chmod 640 $dir/file
  with chown chown 77 $dir/file
  with dac_override rm $dir/file
  as_user unshare --map-root-user touch $dir/own/file
  [ "$(stat -c %u $dir/new $dir/own/file | uniq)" = 1234 ]
done
sync a
