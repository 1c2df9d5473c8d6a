#!/bin/bash -e
start_cluster; make_base
[ "$(echo input | job -- sh -c 'cat - file; echo $PWD; echo changed >file; rm -r deep')" = "$(printf 'input\nbase\n%s' "$PWD/src")" ]
[ "$(pando cat /ci/base/file)" = base ]; [ -z "$(ls src)" ]
exits 7 job -- sh -c 'exit 7'; exits 143 job -- sh -c 'kill $$'
exits 127 job -- ./missing; exits 126 job -- ./file
echo 'exit $1' >script; chmod +x script; exits 4 job -- "$here/script" 4
# The jobs wait for each other, so all run at one time.
for n in 1 2 3; do
  mkdir src$n; pando run /ci/base --at src$n -- sh -ec "echo $n >file; touch $here/at$n; until cat $here/at1 $here/at2 $here/at3; do sleep 0.1; done; grep $n file" &
  jobs[n]=$!
done
for pid in "${jobs[@]}"; do wait "$pid"; done
# R129: all have shared one snapshot, and a change makes the next one.
[ "$(pando --json snapshot ls /ci/base | wc -l)" = 1 ]
echo new | pando put - /ci/base/deep/er/aa; job -- grep new deep/er/aa

# The program can still write after a signal.
pando run /ci/base --at src -- sh -c 'trap "echo last >file && exit 9" TERM; touch $here/ready; while :; do sleep 0.1; done' &
wait_for test -e ready; kill $!; exits 9 wait $!
exits 5 env --ignore-signal=CHLD pando run /ci/base --at src -- sh -c 'exit 5'
# A signal that comes with the start of the program is not lost.
exits 9 job -- sh -c 'trap "exit 9" XCPU; env kill -XCPU $PPID; while :; do sleep 0.1; done'
# The reader sees the end of the output while the program runs.
pando run /ci/base --at src -- sh -c 'exec >&-; until [ -e $here/read ]; do sleep 0.1; done' | { cat; touch read; }
wait_for has_no_clones; [ "$(pando ls /ci | grep -v prefetch)" = base ]
