#!/bin/bash -e
start_cluster; make_base; mkdir at1 at2 at3 at4 at5 volume; for n in 1 2 3; do pando clone /ci/base /ci/$n; done
stalled='(printf half; sleep 1000; echo whole) >file &'
pando run /ci/1 --at at1 --promote -- sh -c "$stalled" 2>message1 & refused=($!)
pando workspace open /ci/2 --at at2; pando workspace exec at2 -- sh -c "$stalled"
pando workspace close at2 --promote 2>message2 & refused+=($!)
pando run /ci/1 --at at4 --promote --best-effort -- sh -c "$stalled" 2>message4 & skipped=($!)
pando workspace open /ci/2 --at at5 --best-effort; pando workspace exec at5 -- sh -c "$stalled"
pando workspace close at5 --promote 2>message5 & skipped+=($!)
# A container that holds no file now can open one at any time.
pando workspace open /ci/3 --at at3; echo half >at3/file
unshare --mount sh -c 'mount --bind at3 volume; touch inside; exec sleep 1000' & container=$!; wait_for test -e inside
says 'the mount on .*/volume that sleep' pando workspace close at3 --promote --stop-leftovers
job --promote -- sh -c '(for n in $(seq 10); do echo $n; sleep 0.2; done >file) &'; pando cat /ci/base/file | diff - <(seq 10)
for n in 1 2; do exits 125 wait "${refused[n - 1]}"; grep 'sleep (.*--no-daemon.*--stop-leftovers' message$n; done
for n in 4 5; do wait "${skipped[n - 4]}"; grep 'nothing was promoted.*sleep (' message$n; done
[ "$(pando cat /ci/{1,2,3}/file | xargs)" = 'base base base' ]

pando run /ci/1 --at at1 --promote --stop-leftovers -- sh -c "trap '' TERM; $stalled" 2>message; grep 'were stopped: .*sleep' message
pando workspace close at2 --promote --stop-leftovers; kill $container; pando workspace close at3 --promote
[ "$(pando cat /ci/{1,2,3}/file)" = halfhalfhalf ]
