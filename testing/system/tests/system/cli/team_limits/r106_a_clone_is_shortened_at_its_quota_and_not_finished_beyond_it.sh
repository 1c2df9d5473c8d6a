#!/bin/bash -e
start_cluster; start_mount a
pando mkdir /base /team; pando quota set /team --bytes 10M
head -c 4M /dev/zero >large
for n in 1 2 3 4; do pando put large /base/$n; done; echo 'some text' | pando put - /base/small
pando clone /base /team/job; says quota pando clone --finish /team/job
[ "$(pando du -b --fast /team | cut -c-10)" -le $((10 << 20)) ]
pando clone /base /team/second; pando quota set /team --bytes 1; wait_for has reached pando quota ls
truncate -s 4 a/team/second/small; [ "$(pando cat /team/second/small)" = some ]

pando mkdir /few; pando quota set /few --files 5
for n in 1 2 3; do pando clone /base /few/$n; done
# A read stores nothing. A change stores the entries of its directory, up to twice the quota.
[ "$(pando find /few | wc -l)" = 19 ]; wait_for has '"files":3,' pando --json quota ls /few
pando rm /few/1/1 /few/2/1; says 'removes a clone' pando rm /few/3/1
pando rm -r /few/3 /few/2
