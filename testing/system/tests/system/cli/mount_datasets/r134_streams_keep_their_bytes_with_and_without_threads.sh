#!/bin/bash -e
start_cluster --secure; export PANDO_CREDENTIAL=$PWD/data/credentials/admin.root.pem
start_mount a data_threads=0; start_mount b; says 'from 0 to 64' start_mount c data_threads=65
threads() { ps -eL -o pid=,comm= | awk "\$1 $1 $cluster && /pando-data/" | wc -l; }
each() { seq 3 | xargs -P0 -I@ sh -ec "$1"; }
each 'head -c 9@00001 /dev/urandom >@; cp @ a/@; sync a/@'
[ "$(threads '==')" = 0 ]; [ "$(threads '!=')" = 0 ]
each 'cmp @ b/@; cp @ b/copy@; cmp @ a/copy@'
[ "$(threads '==')" -gt 0 ]; [ "$(threads '!=')" -gt 0 ]
# The connections of the threads outlast a restart.
kill "$cluster"; wait "$cluster"; (unset PANDO_CREDENTIAL PANDO_MONS; start_cluster --secure)
each 'dd if=b/@ bs=1M iflag=direct | cmp - @'
