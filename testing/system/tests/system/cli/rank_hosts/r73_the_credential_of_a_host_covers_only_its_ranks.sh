#!/bin/bash -e
start_cluster --secure
export PANDO_CREDENTIAL=$PWD/data/credentials/admin.root.pem
pando secure issue --dir data/credentials mds.a mds.b mds.1
mds() { pando daemon mds --credential 'data/credentials/mds.{rank}.pem' "$@"; }
mds --ranks 2 --host a >a.out &
wait_for grep -q 'rank 2 listens' a.out
ranks_are '0:null:up 1:a:up 2:a:up'
pando mkdir /d
pando subtree split /d
pando subtree move /d 2
head -c 5M /dev/urandom >large
pando put large /d/large
pando cat /d/large | cmp - large

says 'belongs to mds.b' pando daemon mds --credential data/credentials/mds.b.pem --ranks 2 --host a
says 'belongs to mds.a' pando daemon mds --credential data/credentials/mds.a.pem --rank 1
says 'mds.1 belongs to the host a' mds --rank 1
