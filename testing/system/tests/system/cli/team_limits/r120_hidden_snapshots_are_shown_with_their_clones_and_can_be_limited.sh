#!/bin/bash -e
start_cluster; pando setting set token_lifetime_millis 2s
pando mkdir -p /teams/a/base/sub /teams/b; pando quota set /teams/a --snapshot-bytes 1M --snapshots 5
head -c 2M /dev/urandom >large; pando put large /teams/a/base/sub/large
pando clone /teams/a/base /teams/a/job; pando ls /teams/a/job/sub; pando rm -r /teams/a/base
wait_for has 'hidden snapshot .* holds 2.* it stays for /teams/a/job$' pando quota ls
has '"snapshot_bytes":2097152' pando --json du -s /teams
has 'snapshots hold 2' pando du --fast /teams/a
has '"snapshot_bytes":0' pando --json du -s /teams/b
says snapshot-bytes pando snapshot create /teams/a
says snapshot-bytes pando clone /teams/a/job /teams/a/next
wait_for has 'the quota of /teams/a allows no more snapshots' pando status
pando snapshot create /teams/b
pando cat /teams/a/job/sub/large | cmp - large
pando rm -r /teams/a/job
wait_for pando snapshot create /teams/a
