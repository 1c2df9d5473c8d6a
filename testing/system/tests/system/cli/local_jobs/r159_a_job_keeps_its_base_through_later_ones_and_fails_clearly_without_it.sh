#!/bin/bash -e
start_cluster; make_base
mkdir other; waiting_job() { rm -f ready go; pando run /ci/base --at other "${@:2}" -- sh -ec "touch $here/ready; until [ -e $here/go ]; do sleep 0.1; done; $1" 2>message & wait_for test -e ready; }
waiting_job 'grep base file; cat deep/er/*'; first=$!
job --promote -- sh -c 'rm -r deep; echo 2 >file'; job --promote -- sh -c 'echo 3 >file'; job -- true
# The second snapshot has expired, and the first one would have before it.
has_snapshots() { [ "$(pando --json snapshot ls /ci/base | wc -l)" = "$1" ]; }
wait_for has_snapshots 2; touch go; wait $first; wait_for has_snapshots 1

seq 100000 | pando put - /ci/base/unread
waiting_job 'echo x >new; grep x new' --max-outage 2 --timeout 2; pause_cluster; touch go; wait $!; kill -CONT "$cluster"
waiting_job 'cat unread || true; sleep 1000' --max-outage 2 --timeout 2; pause_cluster; touch go; exits 125 wait $!
kill -CONT "$cluster"; grep 'has not answered for 2' message
waiting_job 'cat unread || true' --promote; pando snapshot rm /ci/base "$(pando snapshot ls /ci/base | grep -o 'run-[0-9]*' | tail -1)"
touch go; exits 125 wait $!; grep 'lost its tree' message
waiting_job 'touch new' --promote; kill -9 "$(pgrep -P $! -f 'pando run')"; exits 125 wait $!; grep 'mount has exited' message

pando quota set /ci/base --bytes 2M; says 'quota' job --promote -- sh -c 'head -c 3M /dev/urandom >new'
pando quota set /ci --files 30; says 'quota' job --promote -- sh -c 'seq 1000 | xargs touch'
[ "$(pando ls /ci/base | xargs)" = 'file unread' ]
