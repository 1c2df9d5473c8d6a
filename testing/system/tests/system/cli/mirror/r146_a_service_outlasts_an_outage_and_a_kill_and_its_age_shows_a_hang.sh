#!/bin/bash -e
start_cluster; start_b; b setting set session_timeout_millis 5s; pando mkdir /home
serve() { "$PANDO" --timeout 3 mirror run /home pando:"//$B/home" --every 1s --bandwidth 1M --http 127.0.0.1 2>log & service=$!; }
has_arrived() { b cat "/home/.snapshots/$(b --json mirror status /home | sed 's/.*"state":"\([^"]*\)".*/\1/')/$1"; }
# A local file takes one request. From a pipe, a round could see the temporary name of `put`.
echo text >small; send() { pando put small "/home/$1"; wait_for has_arrived "$1"; }
metric() { curl -s "$(grep -om1 'http.*metrics' log)" | grep "^pando_mirror_$1"; }
serve; send first; metric 'sent_files_total 1$'
kill -9 "$cluster_b"; wait_for metric 'failed_rounds_total [2-9]'; [ "$(pando snapshot ls /home | grep -c mirror-)" -le 2 ]
start_b; send second
kill -STOP $service; is_old() { "$@" --json mirror status /home | grep -E '"age_seconds":([3-9]|[0-9]{2})'; }
wait_for is_old pando; wait_for is_old b
kill -9 $service; serve; send third
b put small /home/own; fails wait $service; grep -x '+ own' log
b rm /home/own; serve; send fourth; kill $service; wait $service
