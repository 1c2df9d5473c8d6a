#!/bin/bash -e
in_own_network() {
  ip link set lo up; ip address add 10.77.0.1/32 dev lo
  export PANDO_MONS=10.77.0.1
  mon=(daemon mon --data-dir mon --listen 10.77.0.1)
  up=(up --json --osds 1 --data up --mon-port 0 --http 10.77.0.1:0)
  pando "${mon[@]}" --bootstrap --replicas 1
  says 'pando secure init.*--trusted-network' pando "${mon[@]}"
  says '--secure.*--trusted-network' pando "${up[@]}"; [ ! -e up ]

  # The flag, the key and the variable mean the same.
  pando "${mon[@]}" --trusted-network &
  echo 'trusted_network = true' >osd.toml
  pando daemon osd --config osd.toml --data-dir osd --listen 10.77.0.1 &
  PANDO_TRUSTED_NETWORK=true pando daemon mds --listen 10.77.0.1 &
  wait_for pando mkdir -p /d

  # A data directory stays secured, so its third start needs neither flag.
  for flag in --trusted-network --secure ''; do
    : >up.json; pando "${up[@]}" $flag >up.json &
    wait_for grep -q //10.77.0.1 up.json; kill $!; wait $!
  done
}
export -f in_own_network says wait_for; unshare --net bash -eux -c in_own_network
