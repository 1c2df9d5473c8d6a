#!/bin/bash -e
start_cluster
for dir in /teams/{a,b}/scratch; do
  pando mkdir -p "$dir"; pando quota set "$dir" --bytes 1G; pando trash on "$dir"; pando snapshot schedule "$dir" --every 9d --keep 9d
done
pando mkdir -p /teams/a/x/job; pando snapshot create /teams/a/x/job s
lists() { [ "$(pando --json "$1" ls | grep -o '"path":"[^"]*scratch"' | cut -d '"' -f 4 | sort -u | xargs)" = "$2" ]; }
all_list() { lists quota "$1"; lists snapshot "$1"; lists trash "$1"; wait_for lists subtree "$1"; }
all_list '/teams/a/scratch /teams/b/scratch'
pando mv /teams/a /teams/c; all_list '/teams/b/scratch /teams/c/scratch'
pando mv /teams/c /teams/b/c; pando mv /teams /t; all_list '/t/b/c/scratch /t/b/scratch'
pando subtree ls | grep ' /t/b/c/x/job'
