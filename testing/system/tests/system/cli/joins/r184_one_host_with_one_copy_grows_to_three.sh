#!/bin/bash -e
start_first_host --replicas 1
wait_for on 1 health
on 1 put -r sample /sample
on 1 snapshot create /sample before
says '3 copies need 3 running hosts that hold metadata, and the cluster has 1' on 1 pool replicas 3
add_host 2
add_host 3

(n=0; until [ -e stop ]; do n=$((n + 1)); on 1 put sample/70000 /$n; done; echo $n >count) &
writer=$!
on 1 pool replicas 3 | tail -1 | grep -Fx 'The cluster keeps 3 copies of each file.'
touch stop
wait $writer
wait_for on 1 health
on 1 fsck
on 1 scrub start --wait

# The other hosts have everything, and a write needs two of them.
(on 1 osd ok-to-stop 2 3 || true) | grep '48 placement groups would take no writes'
cp -rp m1/etc/pando/authority m2/etc/pando/
switch_off 1
wait_for has_state 1 down 2
has_sample 2
for n in $(seq "$(<count)"); do on 2 cat "/$n" | cmp - sample/70000; done
on 2 cat /sample/.snapshots/before/5000000 | cmp - sample/5000000
says 'lack copies' on 2 pool replicas 1 --yes
start 1
wait_for on 1 health

says 'pass --yes' on 1 pool replicas 2
on 1 pool replicas 1 --yes
on 1 --json status | jq -e '.replicas == 1'
has_sample 1
wait_for on 1 health
on 1 fsck
