#!/bin/bash -e
start_cluster; make_base
job --promote -- sh -c 'touch $here/ready; until [ -e $here/go ]; do sleep 0.1; done; echo first >>file' & first=$!
wait_for test -e ready
says 'waited 1s.*the job of user 0 with process [0-9].*--isolate' job --max-wait 1 -- touch "$here/ran"
says 'waited 1s' pando workspace open /ci/base --at src --max-wait 1
for command in "run /ci/base --at src -- touch $here/ran" 'workspace open /ci/base --at src'; do
  read -ra words <<<"$command"
  pando "${words[@]}" 2>message & wait_for grep 'this job waits' message; kill $!; wait_for grep 'was cancelled' message; rm message
done
job --promote -- sh -c 'echo second >>file' 2>message &
wait_for grep 'this job waits' message; touch go; wait $first; wait $!
[ "$(pando cat /ci/base/file | xargs)" = 'base first second' ]; [ ! -e ran ]
pando workspace open /ci/base --at src; says 'waited 1s' job --max-wait 1 -- true; pando workspace close src
# Bazel hashes PATH into each action.
mkdir bin; touch bin/{bazel,watchman}; PATH=$here/bin:$PATH; [ "$(job -- printenv PATH)" = "$PATH" ]
