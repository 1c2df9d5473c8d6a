#!/bin/bash -e
start_cluster
pando setting set lease_millis 1000
pando daemon mds --ranks 3 --host a --cache-bytes 6M --http 127.0.0.1 >a.out 2>a.log &
a=$!
wait_for grep -q 'rank 3 listens' a.out
ranks_are '0:null:up 1:a:up 2:a:up 3:a:up'
says 'mds.2 belongs to the host a' pando daemon mds --rank 2
says 'use at least 3M' pando daemon mds --ranks 3 --cache-bytes 2M
says 'no name for a host' pando daemon mds --ranks 3 --host 7

# Each rank has its part of the memory, and a port for its metrics.
for rank in 1 2 3; do
  url=$(grep "rank=$rank" a.log | grep -o 'http://.*metrics')
  curl -fsS "$url" | grep -x 'pando_mds_cache_budget_bytes 2097152'
done

printf 'ranks = 1\nhost = "b"\n' >b.toml
pando daemon mds --config b.toml >b.out &
wait_for grep -q 'rank 4 listens' b.out
pando rank drain 0
pando mkdir /d
pando subtree split /d
pando subtree move /d 1
echo kept | pando put - /d/file

# The next process waits for the leases of the killed one.
kill -KILL $a
pando daemon mds --ranks 2 --host a >again.out &
a=$!
wait_for grep -q 'rank 2 listens' again.out
ranks_are '0:null:up 1:a:up 2:a:up 4:b:up'
pando subtree explain /d | grep 'mds.4 took it over when mds.1 went down'
[ "$(pando cat /d/file)" = kept ]
wait_for pando health

kill $a
wait $a
ranks_are '0:null:up 1:a:down 2:a:down 4:b:up'
(pando health || true) | grep 'the host a has mds.1, mds.2 down.*start its pando-mds'
pando rank rm a
ranks_are '0:null:up 4:b:up'
says 'no rank belongs to a host a' pando rank drain a
