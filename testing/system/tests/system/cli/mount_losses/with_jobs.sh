#!/bin/bash -e
start_job() { mkfifo "$1" "$1.end"; setsid bash -c "while read -r line <$1; do bash -ec \"\$line\"; echo \$? >$1.end; done" & }
in_job() { echo "$2" >"$1"; return "$(<"$1.end")"; }
in_writer() { in_job writer "$1"; }
# The job writes a result, and the mount stops before it has sent that. A busy machine needs further attempts.
lose_result() {
  echo old >a/out/result; echo >>a/out/result; sync a; local worker outcome=0; worker=$(worker)
  in_writer "echo new >>a/out/result; kill -STOP $worker"
  "$@"; pando cat /out/result | fails grep new || outcome=1
  kill -CONT "$worker"; return $outcome
}
evict() { pando session evict "$(pando session ls | awk '/mount of/ { print $1 }')"; }
start_cluster; start_mount a; mkdir a/out; start_job writer; start_job bystander
in_job bystander 'echo before >a/out/other; sync a'
