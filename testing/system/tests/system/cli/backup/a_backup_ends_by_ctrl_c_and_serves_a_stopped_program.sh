#!/bin/bash -e
start_cluster; pando mkdir /home; echo text | pando put - /home/file; export here=$PWD
# timeout(1) leaves the terminal's foreground group.
echo 'exec pando backup /home -- timeout 1h sh -c "touch $here/began; sleep 1h"' >session
status=0; { wait_for test -e began; printf '\003'; } | script -qec 'exec bash session' shown || status=$?
[ $status = 130 ]; pando snapshot ls /home | grep 'no snapshots'
# Only the program gets SIGCONT.
echo 'pando backup /home -- sh -c "echo \$\$ >$here/pid; kill -STOP \$\$; cat file"' >session
script -qec 'bash session' shown </dev/null & wait_for test -s pid; wait_for is_paused "$(<pid)"
kill -CONT "$(<pid)"; wait $!; grep text shown
# Ctrl-Z also works while the program is stopped already.
echo 'set -m; pando backup /home -- sh -c "echo \$\$ >$here/held; kill -STOP \$\$; cat file"; echo "stopped $?"; fg' >session
{ wait_for test -s held; wait_for is_paused "$(<held)"; printf '\032'; } | script -qec 'bash session' shown
grep 'stopped 148' shown; grep ^text shown
