#!/bin/bash -e
start_cluster; start_mount a; echo kept >a/old; touch a/result; exec 6>a/output 7>>a/old 8<>a/empty; echo half >&6
wait_for lose 'echo lost >a/result'; grep 'changes of a file are lost.*result' a.log
write_new() { echo text >a/new; }
# An update passes the duty on.
update; says 'output error' write_new; says 'output error' sh -c '/bin/echo more >&7'; [ "$(<a/old)" = kept ]
says 'output error' cp a/old a/copy; says 'output error' later 'sync a'; later 'cp a/old a/copy; sync a'
says 'output error' later 'cat a/result'
fails sh -c '/bin/echo >&6'; fails sh -c '/bin/echo >&8'; for file in output empty; do says 'output error' later "cat a/$file"; done
update --accept-loss; write_new; echo more >&7; exec 6>&- 7>&- 8>&-; cat a/result
says 'output error' mv a/result a/final; mv a/result a/final
wait_for lose 'mktemp -d a/XXXX'; fails later 'sync a'; says 'has lost changes' pando umount a
