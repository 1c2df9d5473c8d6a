#!/bin/bash -e
start_cluster --mds 2; make_base
branch() { pando run /ci/topic --fallback /ci/missing --fallback /ci/base --at src "$@"; }
[ "$(branch -- sh -c 'echo $PANDO_BASE')" = /ci/base ]; fails pando stat /ci/topic
exits 3 branch --promote -- sh -c 'exit 3'; fails pando stat /ci/topic
says 'needs this directory' pando run /ci/a/b --fallback /ci/base --in /ci --at src --promote -- touch "$here/ran"
# The first promotion loses its race against another one, and so does a later one.
other='pando run /ci/topic --fallback /ci/base --at $here/other --promote -- sh -c "echo won >>file"'; mkdir other
for _ in 1 2; do
  branch --promote --skip-if-changed -- sh -ec "echo lost >file; $other" 2>message; grep 'nothing was promoted' message
done
has_only_topic() { [ "$(pando --json clone --list | wc -l)" = 1 ]; }
wait_for has_only_topic; [ "$(pando cat /ci/topic/file /ci/base/file | xargs)" = 'base won won base' ]
exits 125 branch --promote -- sh -ec "echo lost >file; $other" 2>message; grep 'has changed meanwhile' message
kept=$(grep -o '/ci/topic.run-[0-9]*' message); [ "$(pando cat "$kept/file")" = lost ]; pando rm -r "$kept"
pando run /ci/topic --at src --promote --skip-if-changed -- sh -ec "touch lost; $other"; wait_for has_only_topic

# Each job postpones the expiry of a base that a job has created, and no other base gets one.
brief() { pando run /ci/brief --fallback /ci/base --expire-base 8s --at src "$@"; }
end_of() { pando --json clone --list "$1" | grep -o '"ends_ns":[0-9]*'; }
brief --promote -- touch new; brief --promote -- rm new
is_postponed() { [ "$(end_of /ci/brief)" != "$1" ]; }; export -f end_of is_postponed wait_for
brief --promote -- bash -ec 'for _ in $(seq 6); do wait_for is_postponed "$(end_of /ci/brief)"; done'
pando clone --keep 1h /ci/base /ci/fixed; fixed=$(end_of /ci/fixed)
pando run /ci/fixed --fallback /ci/base --expire-base 1s --at src --promote -- true; [ "$(end_of /ci/fixed)" = "$fixed" ]
job --fallback /ci/topic --expire-base 1s --promote -- true
wait_for fails pando stat /ci/brief; pando stat /ci/base /ci/topic; [ ! -e ran ]
