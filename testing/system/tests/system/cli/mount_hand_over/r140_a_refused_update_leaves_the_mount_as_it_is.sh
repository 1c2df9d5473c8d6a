#!/bin/bash -e
start_cluster; start_mount a; first=$(worker); touch a/program plain; mkdir -m 777 open; cp "$PANDO" copy
refuses() { says "$1" pando update-mount a "${@:2}"; }
refuses 'does not support hand-over' --program /bin/false; refuses 'does not start' --program plain
refuses 'on this mount' --program a/program; refuses remount -o ro; refuses 'mount again' -o uid=5
refuses 'unknown mount option' -o fast; refuses 'chmod 700' -o cache_dir=open
says 'as its owner' as_user ./copy update-mount a; says 'not mounted' pando update-mount open
./copy update-mount --all >all || true; grep "$PWD/a is skipped" all
pause_cluster; refuses 'pando status'; kill -CONT "$cluster"
[ "$(worker)" = "$first" ]; touch a/file; sync a
kill "$first"; wait_for has_ended "$first"; wait_for answers
# A later crash starts the new program with the new options, also if its file is gone.
update --program copy -o "$metrics"; rm copy; crash; readlink "/proc/$(worker)/exe" | grep copy; wait_for total none
until grep 'has died 5 times' a.log; do kill -USR1 "$(worker)" || true; sleep 0.1; done
wait_for says 'not connected' touch a/file; refuses 'cannot hand over'
