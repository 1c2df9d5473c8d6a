#!/bin/bash -e
start_cluster --mds 1 --http 127.0.0.1:0; mkdir src
rank=$(curl -s "$(grep -o 'http://[0-9.:]*' up.json)/targets" | grep -o '127[0-9.:]*' | sed -n 1p)
# The rank removes the clone of a job in the background, so unlinks do not count.
requests() {
  curl -s "$rank/metrics" | awk '/^pando_mds_request_duration_seconds_count/ && !/"unlink"/ { sum += $2 } END { print sum + 0 }'
}
# count WAY COMMAND notes the requests of a command.
count() {
  local before
  before=$(requests); "${@:2}"; echo $(($(requests) - before)) >>"$1.requests"
}
# The difference between two trees leaves out the requests that each command needs once.
for files in 10 210; do
  mkdir "local$files"; for name in $(seq $files); do echo small >"local$files/$name"; done
  pando mkdir -p "/$files/base" "/$files/kept"; pando trash on "/$files/kept"
  count put pando put -rp "local$files" "/$files/kept/tree"
  # The listing of a new directory brings the bodies of its files along.
  count mirror pando mirror run "/$files/kept" "pando://$PANDO_MONS/$files/mirror"
  count promotion pando run "/$files/base" --at src --promote -- cp -a "$PWD/local$files/." .
  pando put -r "local$files" "/$files/kept/removed"; pando rm -r "/$files/kept/removed"
  count restore pando trash restore "/$files/kept/removed"
  for copy in kept/tree mirror/tree base kept/removed; do [ "$(pando cat "/$files/$copy/$files")" = small ]; done
done
for way in put mirror promotion restore; do
  { read -r few; read -r many; } <$way.requests
  echo "measured: $way: $((many - few)) requests for 200 files"
  echo $((many - few)) >>differences
done
# A few more requests list the files, or belong to that removal.
awk '$1 < 170 || $1 > 240 { exit 1 }' differences
