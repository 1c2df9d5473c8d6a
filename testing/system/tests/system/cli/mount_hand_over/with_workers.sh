#!/bin/bash -e
rounds=$(seq "${PANDO_HAND_OVERS:-3}"); loops=
worker() { pgrep --oldest -f -- "^[^ ]* mount --worker .*[ /]a$"; }
has_ended() { ! ps -o state= -p "$1" | grep -v Z; }
answers() { [[ $(getfattr -n system.pando a 2>&1) = *'not supported'* ]]; }
crash() { local old; old=$(worker); kill -KILL "$old"; wait_for has_ended "$old"; wait_for answers; }
update() { local old; old=$(worker); pando update-mount a "$@"; has_ended "$old"; }
repeat() { (set +x; until [ -e stop ]; do eval "$1"; echo >>rounds.$BASHPID; done) & loops+=" $!"; }
# Waits until each loop has finished a further round.
await_rounds() { rm -f rounds.*; for loop in $loops; do until [ -e "rounds.$loop" ]; do kill -0 "$loop"; sleep 0.05; done; done; }
finish() { touch stop; for loop in $loops; do wait "$loop"; done; }
# A loss stops the session of the script, and `later` runs a command in a new one.
later() { sleep 0.05; setsid -w bash -ec "$1"; }
has_resend() { printf '6.9\n%s\n' "$(uname -r)" | sort -CV; }
# The cluster gets no change of the command. A lease lasts only for some seconds, so a busy machine needs further attempts.
lose() {
  touch a/probe; sync a || true; pause_cluster; local outcome=0
  timeout --foreground -s KILL 5 bash -ec "$1" && kill -KILL "$(worker)" || outcome=1
  kill -CONT "$cluster"; wait_for answers; return $outcome
}
