#!/bin/bash -e
start_cluster --secure
export PANDO_CREDENTIAL=$PWD/data/credentials/admin.root.pem
as() { pando --credential "data/credentials/$1.pem" "${@:2}"; }
pando setting set max_subtrees 16; pando mkdir -p /a/{1..16} /b/jobs /c /home/{1..9}/sub
pando user add a --path /a --rw --dir data/credentials
pando user add b --path /b --rw --root-squash --dir data/credentials
for n in {1..16}; do as a snapshot create "/a/$n" 2>refusal || break; done
grep '/a has its share' refusal
pando snapshot create /home
for n in {1..9}; do pando mv "/home/$n" /c 2>refusal || break; done
grep EXDEV refusal

start_mount m; mknod -m 666 m/b/jobs/null c 1 3; echo public >m/b/jobs/public; chown 65534:65534 m/b m/b/jobs
as b clone /b/jobs /b/copy
[ "$(find m/b/copy -mindepth 1 -printf '%f %U:%G')" = 'public 65534:65534' ]
pando quota set /c --bytes 1G
