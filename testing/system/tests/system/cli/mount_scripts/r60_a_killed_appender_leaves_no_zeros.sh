#!/bin/bash -e
start_cluster; start_mount a; start_mount b
head -c 100000 /dev/zero | tr '\0' x >a/log
exec 7>>b/log
for _ in $(seq 15); do
  while :; do echo killed; done >>a/log 2>/dev/null &
  for _ in 1 2 3 4 5; do echo other >&7; done
  kill $!; wait $! || true
done
echo last >&7; sync b
[ "$(pando cat /log | tr -dc '\0' | wc -c)" = 0 ]
[ "$(pando cat /log | grep -c other)" = 75 ]
