#!/bin/bash -e
start_cluster; pando setting set session_timeout_millis 5s; start_mount a; make_tree a/home
describe a/home >before; mkdir by-tar
pando backup /home -- tar --xattrs --format pax -c . | tar --xattrs -xp -C by-tar
pando backup /home -- rsync -aHX ./ "$PWD/by-rsync/"
for copy in by-tar by-rsync; do describe $copy | diff before -; done
status=0; pando backup /home -- sh -c 'exit 7' || status=$?; [ $status = 7 ]
printf '#!/bin/sh\ntest -e zero\n' >program; chmod +x program; mkdir -p a/home/.snapshots/@{1..9}
pando backup /home -- ./program; rm -r a/home/.snapshots
says 'No such file' pando backup /home -- missing-program
has_none() { pando snapshot ls /home | grep 'no snapshots'; }
has_none
waiting() { rm -f began; pando backup /home -- sh -c "touch $PWD/began; $1" 2>said & wait_for test -e began; }
waiting "until [ -e $PWD/go ]; do sleep 0.1; done"; says 'another backup' pando backup /home -- true
pando snapshot rm /home "$(ls a/home/.snapshots)"; touch go; fails wait $!; grep 'may be incomplete' said
waiting 'exec sleep 100'; kill $!; fails wait $!; has_none
waiting "trap 'exit 9' USR1; touch $PWD/traps; while sleep 0.1; do :; done"; wait_for test -e traps
kill -USR1 $!; status=0; wait $! || status=$?; [ $status = 9 ]; has_none
waiting 'exec sleep 100'; kill -9 $!; wait_for has_none; pando backup /home -- ls
echo '{"format": 1, "quota": 1}' >bad; says 'unknown field' pando config import bad
