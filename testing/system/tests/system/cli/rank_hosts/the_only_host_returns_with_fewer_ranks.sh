#!/bin/bash -e
mon=(pando daemon mon --listen "127.0.0.1:$port" --data-dir mon)
export PANDO_MONS=127.0.0.1:$port
"${mon[@]}" --bootstrap --replicas 1
"${mon[@]}" &
wait_for pando setting set lease_millis 1000
pando daemon osd --data-dir osd &
pando daemon mds --ranks 3 --host a >a.out &
a=$!
wait_for grep -q 'rank 2 listens' a.out
echo kept | pando put - /file

# The rank whose lease ends last keeps `/`. That is usually one that does not return.
kill -KILL $a
pando daemon mds --ranks 1 --host a >again.out &
wait_for grep -q 'rank 0 listens' again.out
ranks_are '0:a:up'
[ "$(pando cat /file)" = kept ]
