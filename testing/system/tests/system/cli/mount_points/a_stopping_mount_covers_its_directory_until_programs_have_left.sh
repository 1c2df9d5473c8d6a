#!/bin/bash -e
start_cluster; mkdir a
pando mount / a >a.log 2>&1 & mount=$!
wait_for mountpoint -q a
exec 7>a/held
kill $mount; wait_for grep -q 'waits for open files' a.log
echo late >a/file
exec 7>&-; wait $mount
[ "$(pando cat /file)" = late ]; [ -z "$(ls a)" ]

# After `stop_wait`, the calls of a program fail, and what it has written is stored.
pando mount -o stop_wait=1 / a & mount=$!
wait_for mountpoint -q a
echo mapped >a/mapped; ./syscalls dirty a/mapped >ready & wait_for test -s ready
exec 7>a/held; echo kept >&7
kill $mount; wait $mount
fails echo lost >&7
[ "$(pando cat /held)" = kept ]; [ "$(pando cat /mapped)" = Mapped ]
