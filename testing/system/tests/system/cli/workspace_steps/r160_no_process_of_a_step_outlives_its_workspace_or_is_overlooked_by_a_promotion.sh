#!/bin/bash -e
start_cluster; make_base
linger() {
  pid=$(pando --json workspace open /ci/base --at src | jq .pid)
  left=$(pando workspace exec src -- sh -c 'cd /; setsid sleep 600 >/dev/null 2>&1 & echo $!')
}
for flags in '' --force '--promote --stop-leftovers'; do read -ra words <<<"$flags"; linger; pando workspace close src "${words[@]}"; is_gone "$left"; done
linger; kill -9 "$pid"; wait_for is_gone "$pid"; pando workspace open /ci/base --at src; is_gone "$left"; pando workspace close src

pando workspace open /ci/base --at src
pando workspace exec src -- sh -c 'cd /; (echo half >$0; sleep 3; echo whole >$0) >/dev/null 2>&1 &' "$here/src/file"
pando workspace close src --promote; [ "$(pando cat /ci/base/file)" = whole ]

mkdir -p second; for dir in src second; do pando workspace open /ci/base --at $dir; done
left=$(pando workspace exec src -- "$PANDO" workspace exec "$here/second" -- sh -c 'cd /; sleep 600 >/dev/null 2>&1 & echo $!')
pando workspace close second; fails is_gone "$left"; pando workspace close src; is_gone "$left"
