#!/bin/bash -e
start_cluster; start_mount a
mkdir -p a/t/dir/sub; echo lost >a/t/early; rm a/t/early; sync a
says 'no directory has one' pando trash restore /t/early
pando trash on /t
says 'no trash of its own' pando trash empty /t/dir
says 'no trash of its own' pando trash off /t/dir
for text in one two; do echo $text >a/t/new; mv a/t/new a/t/dir/file; done
says 'replaces nothing' pando trash restore /t/dir/file
says 'is no directory' pando trash on /t/dir/file
pando trash restore /t/dir/file --to /t/first; [ "$(cat a/t/first a/t/dir/file | xargs)" = "one two" ]
head -c 50K /dev/zero >a/t/dir/sub/more; rm a/t/dir/sub/more
says --merge pando trash restore /t/dir --since 10min; [ ! -e a/t/dir/sub/more ]
says 'create it first' pando trash restore /t/dir/file --to /t/new/; [ ! -e a/t/new ]
mkdir a/t/into; pando trash restore /t/dir/file --to /t/into/; [ "$(cat a/t/into/file)" = one ]
pando --json trash restore /t/dir --since 10min --merge | grep '"existing":1'
rm -r a/t/dir
pando quota set /t --bytes 10K; says 'has no room' pando trash restore /t/dir; [ ! -e a/t/dir ]
pando trash restore /t/dir/file; [ "$(ls a/t/dir) $(cat a/t/dir/file)" = "file two" ]
pando trash on /t --keep 1s; rm a/t/first
wait_for says 'is in no trash' pando trash restore /t/first --to /missing/first
rm -r a/t/dir; says 'pando quota rm' pando rm -r /t; pando quota rm /t; says 'pando trash off' pando rm -r /t
pando trash off /t; pando rm -r /t
