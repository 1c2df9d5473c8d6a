#!/bin/bash -e
# shellcheck disable=SC2086,SC2154 # The flags are several words, and the caller sets `flags`.
start_cluster --mds 2 $flags 2>cluster.log
MON=$PANDO_MONS FLAGS=-plaintext
# section HEADING prints the commands of that section of the manual.
section() { awk -v heading="## $1" '/^## / { is_wanted = $0 == heading } /^```/ { is_code = $0 == "```sh"; next } is_wanted && is_code' "$PROJECT/docs/grpcurl.md"; }
follow() { eval "$(section "$1" | grep .)" >answers; }
call() { grpcurl $FLAGS -d "$2" "$MON" "pando.mon.v1.DirectoryService/$1"; }
if [ -n "$flags" ]; then
  F=$PWD/data/credentials/admin.root.pem
  export PANDO_CREDENTIAL=$F
  follow Connect
fi
pando mkdir -p /projects /home/ann /scratch/kept /hello /fresh
pando ln -s /home /link

follow 'Status and settings'
grep -F 'rpc CreateSnapshot' answers
fails grep -E '\b[RI][0-9]+\b' <(grpcurl $FLAGS "$MON" describe)
[ "$(pando setting get compression)" = on ]

follow 'Ranks and subtrees'
jq -se '.[1].owner == "mds.1" and .[2].pinnedTo == "mds.1" and .[3].subtree.path == "/home" and .[6].pinnedTo == null' answers
jq -se '[.[4].subtrees[].path] | sort == ["/", "/home", "/projects"]' answers
call Pin '{"path":"/home","rank":0}'
has_logged_move() { pando balancer log | grep 'move /home from mds.1 to mds.0'; }
wait_for has_logged_move
call Unpin '{"path":"/home"}'
wait_for call Move '{"path":"/home","rank":1}'

follow Quotas
jq -se '.[0].quotas[0].maxFiles == "5000000" and (.[2].quotas | map([.path, .maxBytes, .maxFiles])) == [["/home/ann", "536870912000", null]]' answers
follow 'Snapshots and schedules'
jq -se '.[0].path == "/home/.snapshots/monday" and .[2].keep == "7d" and all(.[3].snapshots[]?; .name != "monday")' answers
call SetSchedule '{"path":"/home","every":"none"}' | jq -e '.every == null'
follow Expiry
pando expiry ls | grep '/scratch.*after 30d; oldest first above 400G'
call SetExpiry '{"path":"/scratch/kept","age":"1y"}'
says 'the rule of /scratch may delete files' call SetExpiry '{"path":"/scratch/kept","age":"none"}'
call SetExpiry '{"path":"/scratch/kept","age":"none","accept_rule_above":true}'

ROOT=$(pando --json subtree explain / | jq -r .address)
follow 'Ranks and OSDs'
# The first snapshot of a directory splits it off, and the rank repeats the call.
grpcurl $FLAGS -d '{"target":{"path":"ZnJlc2g="},"create":{"name":"first"}}' "$ROOT" pando.mds.v1.NamespaceService/ChangeSnapshot
pando snapshot ls /fresh | grep first

before=$(pando --json subtree ls | jq .path)
says 'write it from the root on' call Split '{"path":"hello"}'
says 'no such file' call CreateSnapshot '{"path":"/missing","name":"a"}'
says 'names no rank' call Move '{"path":"/hello"}'
says 'there is no mds.9' call Pin '{"path":"/hello","rank":9}'
says 'bytes: 0 is not a valid limit' call SetQuota '{"path":"/hello","bytes":"0"}'
says 'size: the size needs a unit' call SetExpiry '{"path":"/hello","size":"400"}'
says 'symlink\|symbolic' call SetExpiry '{"path":"/link","age":"1s"}'
[ "$(pando --json subtree ls | jq .path)" = "$before" ]
pando session ls | fails grep 'mon 1 for'

if [ -n "$flags" ]; then
  grep 'the mon acts for a caller name="admin.root".*/home/ann' cluster.log
  pando user add ci --path / --rw
  F=$PWD/data/credentials/ci.pem
  follow Connect
  says 'ci has the role client' call SetQuota '{"path":"/hello","bytes":"1G"}'
fi
