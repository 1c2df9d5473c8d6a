#!/bin/bash -e
start_cluster; make_base
pando workspace open /ci/base --at src --job 1; pando workspace close --force src
pando workspace open /ci/base --at src --job 2; echo half >src/file
for flag in --promote --force; do says 'another job has replaced' pando workspace close src --job 1 $flag; done
[ "$(pando cat /ci/base/file)" = base ]; echo whole >src/file
pando workspace close src --job 2 --promote; [ "$(pando cat /ci/base/file)" = whole ]
pid=$(pando --json workspace open /ci/base --at src --job 3 | jq .pid)
for signal in STOP KILL; do
  kill -$signal "$pid"; says 'another job has replaced' pando workspace close src --job 2 --force; findmnt "$here/src"
done
pando workspace close src --job 3 --force; fails findmnt "$here/src"
