#!/bin/bash -e
start_cluster; make_base
job --keep-on-failure 1h -- true; exits 3 job --keep-on-failure 1h -- sh -c 'echo 12345 >deep/log; exit 3' 2>message
kept=$(grep -o '/ci/base.run-[0-9]*' message); [ "$(pando cat "$kept/deep/log")" = 12345 ]
pando clone /ci/base /lasting; pando clone --keep 1h /ci/base /timed; pando clone --keep 1h /ci/base /saved
pando --json clone --list "$kept" | grep '"own_bytes":6' | grep '"ends_ns":[0-9]'
pando clone --list | grep '^/lasting  */ci/base .*never'
pando mkdir $'/a\nb'; pando clone $'/a\nb' /odd; pando --json clone --list /odd | grep -F '"source":"/a\nb"'; pando rm -r $'/a\nb' /odd
says 'only the owner' pando --uid 7 clone --keep 1s /timed; says 'not the top of a clone' pando clone --keep 1s /ci
[ -z "$(pando --uid 7 --json clone --list)" ]
# The snapshot of a job does not keep its base.
pando run /timed --at src -- true
pando clone --keep forever /saved; pando clone --keep 1s /timed; pando clone --keep 1s "$kept"
has_two() { [ "$(pando --json clone --list | grep -c '"ends_ns":null')/$(pando --json clone --list | wc -l)" = 2/2 ]; }
wait_for has_two; [ "$(pando ls / | xargs)" = 'ci lasting saved' ]; pando fsck
