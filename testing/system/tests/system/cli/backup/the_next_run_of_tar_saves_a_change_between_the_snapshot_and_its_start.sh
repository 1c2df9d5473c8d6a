#!/bin/bash -e
start_cluster; start_mount a; mkdir a/d restored; echo 0 | tee a/d/{changed,same,cloned}; here=$PWD
check() { tar -g /dev/null -xf "$1.tar" -C restored; [ "$(cat restored/{changed,cloned} | xargs)" = "$2" ]; }
pando snapshot create /d old; echo 1 >a/d/cloned
# The script names tar by its path, and renames the index.
pando backup /d -- sh -ec "echo 1 >$here/a/d/changed; $(which tar) cgf $here/new $here/1.tar .; mv $here/new $here/index"
check 1 '0 1'
rm a/d/cloned; pando clone /d/.snapshots/old/cloned /d/cloned
pando snapshot create /d kept; echo 2 >a/d/changed
pando backup /d/.snapshots/kept -- tar --listed-incremental="$here/index" -cf "$here/2.tar" .; check 2 '1 0'
pando backup /d -- tar -g "$here/index" -cf "$here/3.tar" .; check 3 '2 0'
[ "$(tar -tf 3.tar | xargs)" = './ ./changed' ]
# The output goes to a file that the command may not open, as under a supervisor.
mkdir place; install -m 600 -o 1234 /dev/null log
setpriv --bounding-set=-dac_override,-dac_read_search pando backup /d --at "$here/place" -- tar -cf "$here/4.tar" . 1<>log
