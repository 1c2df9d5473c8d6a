#!/bin/bash -e
start_cluster; start_mount a; make_dataset a/d; describe a/d >before; tar c --sort=name -C a/d . >whole.tar
(cd a/d; find . -type f | shuf --random-source=../../before | xargs md5sum) >sums
pando snapshot create /d one; rm -r a/d/{1,large}; echo new | tee a/d/flat/{aaa,new} >a/d/medium; mkdir s
remount() { ! mountpoint -q s || pando umount s; wait_for pando mount --background -o "$metrics" /d/.snapshots/one s; }
read_all() { tar c --sort=name -C s . | cmp - whole.tar; }
remount; read_all; [ "$(total 'cache_misses_total')" -lt 200 ]
# Older kernels keep an open and a release for each file.
most=$(($(total request_duration_seconds_count) + 50)); (echo 6.18.3; uname -r) | sort -CV || ((most += 2000))
read_all; [ "$(total request_duration_seconds_count)" -lt $most ]
describe s | diff before -; fails stat s/flat/new; says Read-only touch s/zero; sync s/large s
# The listings have the extended attributes.
misses=$(total cache_misses_total); ls -lR s >/dev/null; getfattr -Rhd s/* | grep 'user.note="kept"'
says 'No such attr' getfattr -n user.other s/medium; [ "$(total cache_misses_total)" -le $((misses + 5)) ]
cp --sparse=always s/large copy; dd if=s/large bs=1M iflag=direct | cmp - copy
# A loader has its own list of the names.
remount; (cd s; md5sum --quiet -c ../sums); [ "$(total 'cache_misses_total')" -lt 200 ]
