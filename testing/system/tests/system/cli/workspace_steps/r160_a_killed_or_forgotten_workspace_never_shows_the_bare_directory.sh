#!/bin/bash -e
start_cluster; make_base
open() { pid=$(pando --json workspace open /ci/base --at src "$@" | grep -o '"pid":[0-9]*' | cut -d: -f2); }
kill_mount() { kill -9 "$pid"; wait_for is_gone "$pid"; }
open; touch src/new; kill_mount; fails touch src/other; pando workspace ls | grep dead
says 'was killed' pando workspace exec src -- touch "$here/ran"; says 'was killed' pando workspace close src --promote
fails pando stat /ci/base/new; [ -z "$(ls src)" ]; [ ! -e ran ]
open; kill_mount; open; grep base src/file
exec 7>src/busy; pando workspace close --force src; fails echo more >&7; exec 7>&-

# The workspace stays open after a refusal that the user can repair.
open --in /ci/base/deep; says 'outside of the base' pando workspace close src --promote; pando workspace close src
open; seq 1000 | (cd src; xargs touch); pando quota set /ci --files 100
says quota pando workspace close src --promote; grep 'stays open' message; wait_for has_no_clones
rm src/1000; pando quota rm /ci; wait_for pando workspace close src --promote; pando stat /ci/base/999; fails pando stat /ci/base/1000
# A program that comes during the close neither fails nor is promoted by halves.
open; touch src/early; pause_cluster; pando workspace close src --promote 2>message &
wait_for test "/proc/$pid/fd/2" -ef message; touch src/late; kill -CONT "$cluster"; exits 125 wait $!
grep 'during the close' message; fails pando stat /ci/base/early; pando workspace close src
open; job_at_other() { mkdir -p other; pando run /ci/base --at other --promote -- touch won; }; job_at_other
pando workspace close src --promote --skip-if-changed 2>message; grep 'nothing was promoted' message; wait_for has_no_clones

open --expire 1s; pando workspace exec src -- sh -ec 'sleep 3; touch $here/src/late'
wait_for is_gone "$pid"; fails touch src/later; says 'has expired' pando workspace close src; [ -z "$(ls src)" ]
kept=$(pando clone --list | grep -o '^/ci/base.run-[0-9]*'); pando stat "$kept/late"; pando rm -r "$kept"
open --expire 2s --in /ci/base/deep; touch src/unsaved
stays_open() { pando workspace ls | grep 'stays open.*outside of the base'; }; wait_for stays_open; pando workspace close src
seq 100000 | pando put - /ci/base/unread; open --max-outage 2 --timeout 2
pause_cluster; fails cat src/unread; kill -CONT "$cluster"
says 'has not answered' pando workspace exec src -- true; says 'has not answered' pando workspace close src --promote
