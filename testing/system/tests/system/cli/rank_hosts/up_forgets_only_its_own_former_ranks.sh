#!/bin/bash -e
restart() { kill "-$1" "$cluster"; wait "$cluster" || true; start_cluster --mds "$2"; }
start_cluster --mds 4
pando setting set lease_millis 1000
pando daemon mds --rank 7 >other.out &
other=$!
wait_for grep -q listens other.out
kill $other
wait $other

restart TERM 3
ranks_are '0:null:up 1:null:up 2:null:up 7:null:down'
pando rank rm 7
restart KILL 1
ranks_are '0:null:up'
wait_for pando health
