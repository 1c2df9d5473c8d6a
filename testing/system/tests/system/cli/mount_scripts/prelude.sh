#!/bin/bash -e
set -eux -o pipefail
wait_for() { until "$@"; do sleep 0.1; done; }
fails() { ! "$@"; }
# start_cluster [FLAGS]
start_cluster() {
  : >up.json
  unset PANDO_SPLITS
  if [[ ${PANDO_TEST_SPLIT:-} = 1 && " $* " != *" --mds "* ]]; then set -- --mds 3 "$@"; export PANDO_SPLITS=1; fi
  [[ " $* " = *" --mds "* ]] || set -- --mds 1 "$@"
  [[ " $* " = *" --osds "* ]] || set -- --osds 1 "$@"
  pando up --json --data data --mon-port "$port" "$@" >up.json &
  cluster=$!
  wait_for test -s up.json
  PANDO_MONS=$(sed -n 's/.*"mons":\["\([^"]*\)".*/\1/p' up.json)
  export PANDO_MONS
}
# Fills a disk up to so many MiB. That fails if an OSD takes more than those meanwhile.
leave_free() { fallocate -l $(($(df -B1 --output=avail "$1" | tail -1) - ($2 << 20))) "$1/other"; }
# Starts a cluster for `await_idle`, which waits until the engine has merged all deletes so far.
start_watched_cluster() { RUST_LOG=warn,pando::idle=debug start_cluster "$@" 2> >(tee cluster.log | grep -v pando::idle >&2); }
has_idle_checks() { [ "$(grep -c pando::idle cluster.log)" -ge "$1" ]; }
# The first check may have begun before the last delete reached the engine.
await_idle() { wait_for has_idle_checks $(($(grep -c pando::idle cluster.log || true) + 2)); }
# The threads of a process run on for a moment after SIGSTOP.
is_paused() { ! ps -L -o state= -p "$1" | grep -v T; }
pause_cluster() { kill -STOP "$cluster" && wait_for is_paused "$cluster"; }
# A mount accepts changes for a paused cluster only as long as its leases last.
long_leases() { pando setting set lease_millis 6000; }
# After SIGCONT, an OSD could store the waiting data before it notices the full disk. A new one measures the disk first.
resume_on_full_disk() {
  kill -KILL "$cluster"; wait "$cluster" || true
  wait_for leave_free data 20
  start_cluster
}
# start_mount DIR [OPTIONS]
start_mount() { mkdir -p "$1" && pando mount --background -o "allow_other,log_file=$1.log,${2:-}" / "$1"; }
# describe DIR prints everything that a copy keeps. says TEXT COMMAND expects an error.
describe() (
  cd "$1"
  find . -printf '%p %y %m %U %G %T@ %l' \( -type d -o -printf ' %s %n' \) -printf '\n' | sort
  find . -type f | sort | xargs -r md5sum
  find . | sort | xargs getfattr -hd -m -
)
says() { ! "${@:2}" 2>message && grep -e "$1" message; }
as_user() { setpriv --reuid 1234 --regid 1234 --clear-groups "$@"; }
# The namespace has copies of the mounts of other tests, which would keep these mounts alive.
findmnt -rn -t fuse.pando -o TARGET | grep -F "$(dirname "$PWD")/.tmp" | xargs -r umount -cil || true
chmod 755 .
mkdir sbin
cp -a "$PROJECT"/packaging/*mount.*pando sbin
ln -s "$PANDO" sbin
mount -t overlay overlay -o "lowerdir=$PWD/sbin:/sbin/" /sbin/
mount -t tmpfs tmpfs /run
cc -Wall -Werror -o syscalls "$PROJECT/testing/system/tests/system/cli/syscalls.c"
