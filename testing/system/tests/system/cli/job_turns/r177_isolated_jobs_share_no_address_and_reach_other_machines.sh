#!/bin/bash -e
pando snapshot create /ci/base v1; serve=(/usr/bin/python3 /run/serve.py)
as_user ./pando run /ci/base/.snapshots/v1 --at src --isolate -- "${serve[@]}" user & jobs=($!)
job --isolate -- "${serve[@]}" second & jobs+=($!)
job --isolate --promote -- "${serve[@]}" third; for pid in "${jobs[@]}"; do wait "$pid"; done
[ "$(pando cat /ci/base/result)" = third ]; [ -z "$(find temporary /run/runtime -mindepth 1)" ]
# The mount still has the machine's directories, and ends the processes of a killed command.
seq 100000 | pando put - /ci/base/large; job --isolate -o cache_dir="$here/cache" -- wc large; [ "$(du -sb cache | cut -f1)" -gt 500000 ]
pando run /ci/base --at src --isolate -- sh -c 'setsid sleep 1000 & touch /run/ready; wait' &
wait_for test -e /run/ready; kill -9 $!; wait_for fails pgrep -r R,S -xf 'sleep 1000'
wait_for fails pgrep -r R,S slirp4netns
says 'slirp4netns.*install' env PATH= "$PANDO" run /ci/base --at src --isolate -- /bin/true
