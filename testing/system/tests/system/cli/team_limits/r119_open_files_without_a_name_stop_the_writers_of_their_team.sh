#!/bin/bash -e
start_cluster; start_mount a
pando mkdir -p /team/below; pando subtree split /team/below; pando quota set /team --unnamed-bytes 3M
head -c 4M /dev/zero | pando put - /team/below/file
exec 7<a/team/below/file; rm a/team/below/file
wait_for has '"unnamed_bytes":4194304' pando --json quota ls
has 'without a name have 4' pando du /team
echo text >small
wait_for says unnamed-bytes sh -c 'pando put small /team/below/new$$'
wait_for has 'files without a name have reached the quota of /team' pando status
exec 7<&-
wait_for pando put small /team/below/again
pando config export >config.json; pando quota rm /team; has 'No quota' pando quota ls
pando config import config.json; has '"max_unnamed_bytes":3145728' pando --json quota ls
