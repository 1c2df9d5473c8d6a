#!/bin/bash -e
# The data of running daemons change all the time.
state() { find "$@" \( -path 'm?/a/*' -o -name mon.redb \) -prune -o -print -type f -exec md5sum {} + | sort; }
# refused TEXT COMMAND... also checks that no machine and no daemon's entry has changed.
refused() {
  local before
  before=$(state m1/etc m[2-9]/ && on 1 --json host ls | jq -c '[.name, .mons]')
  says "$@"
  [ "$(state m1/etc m[2-9]/ && on 1 --json host ls | jq -c '[.name, .mons]')" = "$before" ]
}
mkdir used
touch used/file
says 'used has data' on 1 init --disk used --name host1 --address "$net.1"
says 'overlap' on 1 init --disk m1/a --disk m1/a/ --name host1 --address "$net.1"
says 'no such directory' on 1 init --disk m1/typo --name host1 --address "$net.1"
[ "$(ls m1)" = a ]
# The configuration of the ranks cannot be written, so the command stops halfway.
mkdir -p m1/etc/pando/mds.toml
says mds.toml init --replicas 1
rmdir m1/etc/pando/mds.toml
start_first_host --replicas 1
wait_for on 1 health
token=$(jq -r .token m1.json)

refused 'incomplete or damaged' try_join 2 "${token%??????}"
refused 'used has data' on 2 join "$token" --disk used --name host2
refused "the host host1 is at $net.1: choose another --name" on 2 join "$token" --disk m2/a --name host1 --address "$net.2"
refused 'an address of this machine' on 2 join "$token" --disk m2/a --name host2 --address 192.0.2.1
refused 'for a host' on 2 join "$token" --client m2/mnt
# The signer knows the role, whatever the text of a token claims.
client=$(new_token --client ci --rw)
refused 'for a client' try_join 2 "${client/-client-/-host-}"
short=$(new_token --valid-for 1s)
has_two_tokens() { [ "$(on 1 --json token ls | wc -l)" = 2 ]; }
wait_for has_two_tokens
refused 'has expired' try_join 2 "$short"
on 1 token rm "$(on 1 --json token ls | jq -r 'select(.user == "ci") | .id')"
refused 'was cancelled' on 2 join "$client" --client m2/mnt

# shellcheck disable=SC2154 # helpers.sh has the processes.
signer=${pids[1]##* }
kill "$signer"
wait "$signer" || true
refused 'the first host does not answer' try_join 2 "$token"
PANDO_ROOT=$PWD/m1 pando token serve &
signer=$!
wait_for signer_listens

mkdir -p m2/etc/pando/mds.toml
says mds.toml try_join 2 "$token"
rmdir m2/etc/pando/mds.toml
refused 'was used by host2' try_join 3 "$token"
add_host 2 "$token"
# A terminal may have wrapped the token.
fold -w 40 <<<"$token" | try_join 2 - | cmp - m2.json
refused 'is the host host2 .* already' on 2 join "$token" --disk m2/b
refused 'belongs to the cluster' on 2 init --disk m2/b
wait_for on 2 health
# A further token gives no certificate of a mon that has run.
cp m2/etc/pando/mon.2.pem before.pem
try_join 2 "$(new_token)"
cmp m2/etc/pando/mon.2.pem before.pem

# A machine that never repeats its join leaves only a mon's entry, which goes with the host.
mkdir -p m3/etc/pando/mds.toml
last=$(new_token)
says mds.toml try_join 3 "$last"
reports 1 'mon 3 .* has not joined'
on 1 host rm host3
refused 'host3 was removed' try_join 3 "$last"
wait_for on 1 health

# No process keeps the key of the authority.
for id in $(on 1 --json token ls | jq -r .id); do on 1 token rm "$id"; done
wait $signer
