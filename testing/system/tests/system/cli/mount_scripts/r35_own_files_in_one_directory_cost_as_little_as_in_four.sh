#!/bin/bash -e
start_cluster --http 127.0.0.1:0
long_leases
wait_for sh -c 'pando status --json | jq -e ".feature_level >= 5"'
for mount in a b c d; do start_mount $mount; done
mkdir a/shared a/own_{a,b,c,d}; sync a
rank_metrics() { curl -sf "$(jq -r .console up.json)targets" | jq -r '.[].targets[] + "/metrics"' | xargs -r curl -sf; }
operations() {
  rank_metrics | awk '/^pando_mds_request_duration_seconds_count/ { sum += $NF } END { print sum; exit !sum }'
}
wait_for operations
# The pauses are longer than a mount keeps an idle turn. Only dd has the file open, because each close stores the data.
write_log() (
  set +x
  for _ in $(seq 300); do printf '%8192s' "$1"; sleep 0.01; done |
    dd of="$2" bs=8192 iflag=fullblock oflag=append conv=notrunc,fsync status=none
)
# count_operations DIR prints the cost of one log on each mount. An @ in DIR stands for the mount.
count_operations() {
  local before writers=()
  before=$(operations)
  for mount in a b c d; do write_log $mount "$mount/${1/@/$mount}/$mount.log" & writers+=($!); done
  for writer in "${writers[@]}"; do wait "$writer"; done
  sleep 2
  echo $(($(operations) - before))
}
apart=$(count_operations own_@)
together=$(count_operations shared)
echo "measured: $together rank operations in one directory, $apart in four"
for mount in a b c d; do cmp "a/shared/$mount.log" "b/own_$mount/$mount.log"; done
[ "$(stat -c %s c/shared/*.log | uniq)" = $((300 * 8192)) ]
[ "$apart" -gt 0 ]
[ "$together" -le $((2 * apart)) ]
