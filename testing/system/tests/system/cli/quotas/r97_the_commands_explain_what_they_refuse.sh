#!/bin/bash -e
start_cluster
says() { ! "${@:2}" 2>message && grep "$1" message; }
pando mkdir -p /team/inner /team/free; head -c 5000 /dev/zero | pando put - /team/inner/file
says 'is no directory' pando quota set /team/inner/file --bytes 1G
says 'no quota of its own' pando quota rm /team
says 'is not counted' pando du --fast /team
pando quota set /team --files 100
pando quota set /team/inner --bytes 1K 2>message; grep 'has reached this quota already' message
[ "$(pando --json quota ls /team/inner/file | grep -c max_bytes)" = 2 ]
echo x >small
says 'quota of /team/inner' pando put small /team/inner/more
pando put small /team/free/more
pando quota rm /team/inner; pando put small /team/inner/more
pando rm -r /team/inner /team/free
says 'pando quota rm' pando rm -r /team
pando setting set max_subtrees 2; pando mkdir /more
says max_subtrees pando quota set /more --files 1
says max_subtrees pando trash on /more
