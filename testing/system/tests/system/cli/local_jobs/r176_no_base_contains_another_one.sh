#!/bin/bash -e
start_cluster; mkdir src; pando mkdir -p /ci/app/main
promote() { pando run "$@" --at src --promote -- sh -c 'rm -rf *; mkdir dir; touch built $here/ran'; }
refuses() { rm -f ran; says "$1" promote "${@:2}"; [ ! -e ran ]; }
promote /ci/app --branch main; promote /ci/app --branch fix --fallback /ci/app/main
refuses '/ci/app/fix would contain' /ci/app/fix/a --fallback /ci/app/main
refuses '/ci/app/fix would contain' /ci/app/fix/dir/a --fallback /ci/app/main
refuses '/ci/app/main would contain' /ci/app/main/dir/a --fallback /ci/app/fix
refuses 'would contain the base /ci/app/main' /ci/app/ --fallback /ci/app/main
refuses 'would contain the base /ci/app/main' /ci/app/; refuses 'would contain the base /ci/app/main' /ci
# A snapshot keeps a clone in the state of its removal.
pando mkdir /new; pando clone /ci/app/main /new/ended; pando snapshot create /new/ended mine
has_ended() { ! pando clone --keep 1s /new/ended || { sleep 2; false; }; }; wait_for has_ended
promote /new/main --best-effort; refuses 'would contain the base /new/main' /new
refuses 'is empty' /ci/app --branch ''
pando workspace open /ci/app --at src; says 'would contain' pando workspace close src --promote; pando workspace close src
pando workspace open /ci/app --branch fix/a --fallback /ci/app/main --at src; pando workspace close src --promote
pando stat /ci/app/{main,fix,fix%2Fa}/built
# The message says how a directory ceases to be a base.
pando run /ci/app/main/dir --at src -- true; refuses 'dir is no base' /ci/app/main
advice=$(grep -v ^+ message | grep -o 'pando snapshot rm [^`]*'); $advice; promote /ci/app/main
