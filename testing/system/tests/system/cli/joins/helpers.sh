#!/bin/bash -e
# shellcheck disable=SC2154 # The caller sets the port, which no other test has.
net=127.$((port >> 8)).$((port & 255))
declare -A pids
mkdir -p m{1,2,3,4,9}/a
# on MACHINE ARGUMENT... runs a command of Pando on that machine.
on() { PANDO_ROOT=$PWD/m$1 pando "${@:2}"; }
# Runs the commands in the answer of `init`, `join` or `token create`, as processes of a machine.
start() {
  local command
  while read -r command; do
    bash -c "exec $command" >>"m$1.log" 2>&1 </dev/null &
    pids[$1]+=" $!"
  done < <(jq -r '.start[]' "${2:-m$1.json}")
}
switch_off() {
  # shellcheck disable=SC2086 # These are numbers.
  kill -KILL ${pids[$1]} && { wait ${pids[$1]} || true; }
  pids[$1]=
}
init() { on 1 --json init --disk m1/a --name host1 --address "$net.1" "$@" >m1.json && start 1; }
new_token() { on 1 --json token create "$@" | jq -r .token; }
# try_join NUMBER TOKEN [FLAG...]
try_join() { on "$1" --json join "$2" --disk "m$1/a" --name "host$1" --address "$net.$1" "${@:3}"; }
has_state() { on "${3:-1}" --json host ls | jq -se "any(.name == \"host$1\" and .state == \"$2\" and .osds != [] and .ranks != [])"; }
add_host() { try_join "$1" "${2:-$(new_token --uses 1)}" >"m$1.json" && start "$1" && wait_for has_state "$1" up; }
verdict() { on "$1" health || true; }
reports() { verdict "$1" | grep -e "$2"; }
# A busy machine must not cost the daemons their leases.
start_first_host() { init "$@" && wait_for on 1 setting set lease_millis 6s && wait_for signer_listens; }
signer_listens() { : <>"/dev/tcp/$net.${1:-1}/7101"; } 2>/dev/null
mkdir sample
for size in 0 100 70000 5000000; do head -c $size /dev/urandom >sample/$size; done
has_sample() { rm -rf copy && on "$1" get -r /sample copy && diff -r sample copy; }
