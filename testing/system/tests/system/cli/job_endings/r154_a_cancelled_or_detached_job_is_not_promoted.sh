#!/bin/bash -e
start_cluster; make_base
start_job() {
  rm -f ready go
  env --default-signal pando run /ci/base --at src --promote -- sh -c 'trap "exit 0" HUP INT QUIT TERM; echo half >file
            touch $here/ready; until [ -e $here/go ]; do sleep 0.1; done' 2>message &
  wait_for test -e ready
}
for signal in HUP INT QUIT TERM; do start_job; kill -$signal $!; exits 125 wait $!; grep "SIG$signal has cancelled" message; done
start_job; rmdir src; mkdir src; touch go; exits 125 wait $!; grep 'no longer at' message
start_job; mv src moved; mkdir src; exits 125 wait $!; grep 'no longer at' message
[ "$(pando cat /ci/base/file)" = base ]
# No process goes on waiting for a cancelled command.
wait_for has_no_clones; pando quota set /ci --snapshots 1; pando snapshot create /ci full || true
pando run /ci/base --at src --promote -- true 2>message &
wait_for grep 'the job waits' message; kill $!; wait_for grep 'was cancelled' message
