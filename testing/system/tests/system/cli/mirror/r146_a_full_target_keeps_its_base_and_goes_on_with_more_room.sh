#!/bin/bash -e
mkdir data-b; mount -t tmpfs -o size=600M tmpfs data-b; start_cluster; start_b; start_mount a; PANDO_MONS=$B start_mount b
make_tree a/home; base=$(mirror | cut -d : -f 1); head -c 20M /dev/urandom >a/home/new
wait_for leave_free data-b 20
names_others() { b df | grep 'Other programs'; }; wait_for names_others
for _ in 1 2; do says ENOSPC mirror; done; warns 'has stopped' pando; warns 'has stopped' b
b mirror status /home | grep "$base"; are_equal {a,b}/home/.snapshots/"$base"
rm data-b/other; wait_for mirror; are_equal a/home b/home
# A rename within a reached quota needs no room.
b quota set /home/deep --files 5; is_reached() { ! { b mkdir /home/deep/x && b rm -r /home/deep/x; }; }; wait_for is_reached
mv a/home/deep/er a/home/deep/est; mirror
touch a/home/deep/more; rm a/home/new; says EDQUOT mirror; [ ! -e b/home/new ]
b quota set /home/deep --files 1000; wait_for mirror; are_equal a/home b/home
