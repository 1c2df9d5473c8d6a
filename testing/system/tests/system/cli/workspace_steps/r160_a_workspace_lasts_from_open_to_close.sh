#!/bin/bash -e
start_cluster; make_base; mkdir second
# A runner waits for the end of a step's output.
pando workspace open /ci/base --at src 2>&1 3>&1 | cat; pando workspace open /ci/topic --fallback /ci/base --at second
echo step >>src/file; [ "$(pando workspace exec src -- sh -c 'cat file; echo $PANDO_BASE' | xargs)" = 'base step /ci/base' ]
exits 4 pando workspace exec src -- sh -c 'exit 4'; exits 127 pando workspace exec src -- ./missing
fails as_user cat src/file; [ "$(pando cat /ci/base/file)" = base ]; grep base second/file
pando workspace ls | grep "$here/second *open */ci/base */ci/topic"; [ "$(pando --json workspace ls | wc -l)" = 2 ]
says 'open here already' pando workspace open /ci/base --at src

(cd src; exec sleep 1000) & wait_for grep sleep /proc/$!/comm
says 'in use by .*sleep' pando workspace close src --keep 1h; kill $!; wait $! || true
# A container has the tree in a namespace of its own, which keeps no unmount from succeeding.
unshare --mount sh -c 'exec 3>>src/file; touch inside; exec sleep 1000' & wait_for test -e inside
says 'in use by' pando workspace close src; kill $!; wait $! || true
# The shell of the step may stay, but not with an open file, and does not get the bare directory.
(cd src; exec 3<file; fails pando workspace close . 3<&-; true)
(cd src; pando workspace close . --promote; fails touch late) 2>message; grep 'stored 5 B in 1 entries, promoted to /ci/base' message
[ "$(pando cat /ci/base/file | xargs)" = 'base step' ]; [ -z "$(ls src)" ]
says 'no workspace is open' pando workspace close src; pando workspace close --force src
exits 125 pando workspace exec src -- touch ran; [ -z "$(ls src)" ]

touch second/kept; pando workspace close second --keep 1h 2>message; pando stat "$(grep -o '/ci/topic.run-[0-9]*' message)/kept"
mkdir -p old/src; pando workspace open /ci/base --at old/src; mv old new; pando workspace close new/src; rmdir new/src
says 'pando mkdir -p' pando workspace open /ci/missing --at src; [ -z "$(pando --json workspace ls)" ]
