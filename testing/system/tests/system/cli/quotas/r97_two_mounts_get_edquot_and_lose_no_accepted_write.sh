#!/bin/bash -e
start_cluster; start_mount a; start_mount b
mkdir -p a/team/one a/team/two a/other; sync a
pando quota set /team --bytes 3M --files 5k
# The size divides the limit, so the writers reach it also if they pass it by nothing.
head -c 16384 /dev/urandom >sample
fill() { for n in $(seq 100000); do cp sample "$1/$n" 2>"$2" || return 0; echo "$1/$n" >>accepted; sleep 0.01; done; }
fill a/team/one one.log & one=$!
fill b/team/two two.log; wait $one
grep -c 'quota exceeded' one.log two.log
sync a b
xargs -n 1 cmp sample <accepted
[ "$(df --output=size,avail,itotal a/team | tail -1 | xargs)" = "3072 0 5000" ]
wait_for sh -c 'pando status | grep "the quota of /team is reached"'
cp sample a/other; fails mv a/other/sample a/team; fails pando put sample /team/new
mv a/team/one/1 a/team/one/first
rm -r a/team/one a/team/two
wait_for cp sample b/team/again
