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
const PRELUDE: &str = include_str!("mount_scripts/prelude.sh");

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
#[ignore = "slow: .ci/run runs it"]
fn r35_own_files_in_one_directory_cost_as_little_as_in_four() {
    run_script(include_str!("mount_scripts/r35_own_files_in_one_directory_cost_as_little_as_in_four.sh"));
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
    run_script(include_str!("mount_scripts/r60_a_killed_appender_leaves_no_zeros.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r61_moved_files_survive_a_disk_that_fills_at_that_moment() {
    run_script(include_str!("mount_scripts/r61_moved_files_survive_a_disk_that_fills_at_that_moment.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r61_a_directory_whose_data_wait_for_space_can_be_copied_away() {
    run_script(include_str!("mount_scripts/r61_a_directory_whose_data_wait_for_space_can_be_copied_away.sh"));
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
    run_script(include_str!("mount_scripts/a_direct_read_can_be_killed_while_the_cluster_is_away.sh"));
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
    run_script(include_str!("mount_scripts/r89_a_program_that_runs_on_another_mount_cannot_be_overwritten.sh"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r61_a_reader_gets_the_error_and_the_waiting_changes_arrive() {
    run_script(include_str!("mount_scripts/r61_a_reader_gets_the_error_and_the_waiting_changes_arrive.sh"));
}
