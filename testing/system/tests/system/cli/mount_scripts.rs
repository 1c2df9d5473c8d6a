//! Shell scripts that use mounts as administrators and containers do.
//!
//! A script runs in mount and PID namespaces of its own, so its mounts and processes end with it.

use std::path::Path;
use std::process::Command;

use pando_test_support::has_program;
use pando_test_support::ports::reserve_port;
use pando_test_support::wait::DEADLINE;

use crate::cli::mount::can_mount;
use crate::cli::split;

/// The start of each script. `/sbin` gets the helpers of mount(8), and `$PANDO_MONS` names a running cluster.
const PRELUDE: &str = r#"
set -eux -o pipefail
wait_for() { until "$@"; do sleep 0.1; done; }
fails() { ! "$@"; }
# start_cluster [FLAGS]
start_cluster() {
  : >up.json
  unset PANDO_SPLITS
  if [[ ${PANDO_TEST_SPLIT:-} = 1 && " $* " != *" --mds "* ]]; then set -- --mds 3 "$@"; export PANDO_SPLITS=1; fi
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
"#;

/// The programs in scripts that a fresh machine may lack.
const OPTIONAL_PROGRAMS: [&str; 8] = ["setfacl", "getfacl", "setfattr", "getfattr", "rsync", "curl", "jq", "strace"];

/// Runs a script, and fails if one of its commands does. Prints its lines that begin with `measured: `.
#[track_caller]
pub fn run_script(script: &str) {
    if !can_mount() || !OPTIONAL_PROGRAMS.into_iter().filter(|name| script.contains(name)).all(has_program) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let pando = Path::new(crate::pando_program());
    let log = tempfile::NamedTempFile::new().unwrap();
    let mut command = Command::new("timeout");
    command.args(["--signal=KILL", &DEADLINE.as_secs().to_string()]);
    command.env("port", reserve_port().to_string());
    command.args(["unshare", "--mount-proc", "--pid", "--kill-child", "bash", "-c"]);
    command.arg(format!("{PRELUDE}{script}")).current_dir(dir.path()).env_remove("RUST_LOG");
    command.env("PANDO", pando).env("PROJECT", concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
    let stand_in = if split::is_on() { format!("{}:", split::DIRECTORY) } else { String::new() };
    command.env("PATH", format!("{stand_in}{}:{}", pando.parent().unwrap().display(), std::env::var("PATH").unwrap()));
    let status = command.stdout(log.as_file().try_clone().unwrap()).stderr(log.as_file().try_clone().unwrap()).status();
    let status = status.unwrap();
    let log = String::from_utf8_lossy(&std::fs::read(log.path()).unwrap()).into_owned();
    // A summary of the failures has only the first lines of this message.
    let last: Vec<&str> = log.lines().rev().take(12).collect();
    assert!(status.success(), "{status}; the last lines, backwards: {last:?}\n{log}");
    log.lines().filter(|line| line.starts_with("measured: ")).for_each(|line| println!("{line}"));
}

#[test]
fn r44_writes_agree_with_a_shared_mapping() {
    run_script("start_cluster; start_mount a; ./syscalls mapping a/file");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r49_a_lock_is_free_on_all_mounts_when_its_close_has_returned() {
    run_script(
        r#"start_cluster; start_mount a; start_mount b
        for other in a b; do
          ./syscalls unlocks a/file $other/file
          for _ in $(seq 10); do flock a/file true; flock --nonblock $other/file true; done
        done
        # A copy of the descriptor keeps the lock.
        exec 7>a/file 8>&7; flock 7; exec 7>&-
        fails flock --nonblock b/file true"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r60_a_killed_appender_leaves_no_zeros() {
    run_script(
        r#"start_cluster; start_mount a; start_mount b
        head -c 100000 /dev/zero | tr '\0' x >a/log
        exec 7>>b/log
        for _ in $(seq 15); do
          while :; do echo killed; done >>a/log 2>/dev/null &
          for _ in 1 2 3 4 5; do echo other >&7; done
          kill $!; wait $! || true
        done
        echo last >&7; sync b
        [ "$(pando cat /log | tr -dc '\0' | wc -c)" = 0 ]
        [ "$(pando cat /log | grep -c other)" = 75 ]"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r61_moved_files_survive_a_disk_that_fills_at_that_moment() {
    run_script(
        r#"mkdir data source; mount -t tmpfs -o size=600M tmpfs data
        start_cluster; long_leases; start_mount a; start_mount b
        head -c 200000 /dev/urandom >sample
        mkdir a/out; cp sample a/out/first; sync a
        for name in $(seq 20); do cp sample source/$name; done
        # The stopped cluster cannot store the data before the disk is full.
        pause_cluster
        mv source/* a/out; echo ok >a/out/done
        resume_on_full_disk
        fails sync a
        fails umount a 2>message; grep -q 'stays mounted.*ENOSPC' message
        fails cp sample a/out/refused
        says 'free some space' pando update-mount a
        rm data/other
        wait_for sync a
        for name in $(seq 20); do cmp sample b/out/$name; done
        grep -q ok b/out/done"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r61_a_directory_whose_data_wait_for_space_can_be_copied_away() {
    run_script(
        r#"mkdir -p data tree/part; mount -t tmpfs -o size=600M tmpfs data
        start_cluster; long_leases
        head -c 200000 /dev/urandom >sample
        cp sample tree/part/kept; cp sample tree/sparse; truncate -s 20M tree/sparse
        pando put -r tree /out; pando subtree split /out; pando subtree split /out/part
        start_mount a
        # Leases return at most a second after the last ordinary change.
        sleep 1; ls a/out; cp sample a/out/first; sync a
        pause_cluster
        cp sample a/out/waiting
        resume_on_full_disk
        fails sync a
        cp -r a/out copy
        cp sample tree/first; cp sample tree/waiting; diff -r tree copy"#,
    );
}

#[test]
fn a_slow_call_is_logged_with_what_it_waits_for() {
    run_script(
        r#"start_cluster; start_mount a
        pause_cluster
        stat a/file &
        wait_for grep -q 'more than a second.*waits_for="a \(lease\|rank\)"' a.log
        kill -CONT $cluster
        wait_for grep -q 'slow call has finished' a.log"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_direct_read_can_be_killed_while_the_cluster_is_away() {
    run_script(
        r#"start_cluster; start_mount a
        head -c 200000 /dev/urandom >a/file; sync a/file
        mkfifo go
        # Opens the file, skips nothing, and waits for its output before the first read.
        dd if=a/file of=go iflag=direct bs=4096 &
        reader=$!
        wait_for test -e /proc/$reader/fd/0 -a /proc/$reader/fd/0 -ef a/file
        pause_cluster
        cat go >/dev/null &
        wait_for grep -q 'more than a second.*operation="read"' a.log
        kill $reader; wait $reader || true
        kill -CONT $cluster"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r41_with_sync_close_a_marker_on_another_mount_follows_the_closed_files() {
    run_script(
        r#"start_cluster; start_mount b; mkdir a
        pando mount -o sync_close / a & mount=$!
        wait_for mountpoint -q a
        head -c 3000000 /dev/urandom >sample; mkdir -p b/job/part; sync b
        cp sample a/job/part/new; mv a/job/part/new a/job/part/data; cp sample a/job/part/last
        kill -KILL $mount
        cmp sample b/job/part/data; cmp sample b/job/part/last"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r89_a_program_that_runs_on_another_mount_cannot_be_overwritten() {
    run_script(
        r#"start_cluster; start_mount a; start_mount b
        wait_for sh -c 'pando status --json | grep -q "\"feature_level\":[2-9]"'
        cp /bin/sleep a/sleep; cp /bin/sleep a/other
        a/sleep 600 & program=$!
        wait_for grep -q sleep /proc/$program/comm
        fails cp /bin/true b/sleep 2>message; grep 'Text file busy' message
        fails dd if=/bin/true of=b/sleep conv=notrunc
        cp /bin/true b/other; cmp /bin/sleep b/sleep
        kill $program; wait $program || [ $? = 143 ]
        cp /bin/true b/sleep; a/sleep
        cp /bin/sleep b/sleep"#,
    );
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r61_a_reader_gets_the_error_and_the_waiting_changes_arrive() {
    run_script(
        r#"mkdir data; mount -t tmpfs -o size=600M tmpfs data
        start_cluster; long_leases; pando mkdir /one /one/wanted /one/beside /other; pando subtree split /other
        start_mount a; head -c 200000 /dev/urandom >sample
        dirs='one/wanted one/beside other'
        # Leases return at most a second after the last ordinary change.
        sleep 1; for dir in $dirs; do cp sample a/$dir/first; done; sync a
        pause_cluster
        for dir in $dirs; do cp sample a/$dir/waiting; done
        resume_on_full_disk
        fails sync a
        says 'cluster is full.*mount of / on .*/a' pando du /one; says 'mount of' pando stat /one/wanted/first
        rm data/other
        wait_for sync a
        fails grep 'are lost' a.log
        for dir in $dirs; do pando cat /$dir/waiting | cmp sample; done"#,
    );
}
