#!/bin/bash -e
start_cluster; start_mount a; start_mount b
wait_for sh -c 'pando status --json | grep -q "\"feature_level\":[2-9]"'
cp /bin/sleep a/sleep; cp /bin/sleep a/other
a/sleep 600 & program=$!
wait_for grep -q sleep /proc/$program/comm
fails cp /bin/true b/sleep 2>message; grep 'Text file busy' message
fails dd if=/bin/true of=b/sleep conv=notrunc
cp /bin/true b/other; cmp /bin/sleep b/sleep
kill $program; wait $program || [ $? = 143 ]
cp /bin/true b/sleep; a/sleep
cp /bin/sleep b/sleep
