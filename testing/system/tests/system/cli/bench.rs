//! Tests of `pando bench`, which needs no cluster.

use std::path::Path;
use std::process::Command;

use pando_local_cluster::process::Process;
use pando_test_support::wait::{DEADLINE, wait_until};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::cli::{failure, objects, pando, stdout};

/// Returns a directory in memory, if there is room. The command syncs the whole file system, so on a disk it would wait
/// for the data of all other tests.
fn measured_dir() -> TempDir {
    const MEMORY: &str = "/dev/shm";
    let has_room = rustix::fs::statvfs(MEMORY).is_ok_and(|space| space.f_bavail * space.f_frsize > 4 << 30);
    if has_room { tempfile::tempdir_in(MEMORY).unwrap() } else { tempfile::tempdir().unwrap() }
}

fn is_empty(dir: &Path) -> bool {
    std::fs::read_dir(dir).unwrap().next().is_none()
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn both_directories_are_measured_and_left_empty() {
    let first = measured_dir();
    let second = measured_dir();
    let dirs = [first.path(), second.path()].map(|dir| dir.to_str().unwrap());
    let bench =
        |more: &[&str]| pando("", &[&["bench", dirs[0], "--compare", dirs[1], "--seconds", "1"], more].concat());
    let tests = objects(&stdout(&bench(&["--json"])));
    let names: Vec<_> =
        tests.iter().filter_map(|test| test["test"].as_str()).filter(|name| *name != "git status").collect();
    assert_eq!(names, ["unpack", "stat", "read", "list", "copy", "remove", "write large", "read large"]);
    for test in &tests {
        assert!(test["dir"]["per_s"].as_f64() > Some(0.0) && test["compare"]["per_s"].as_f64() > Some(0.0), "{test}");
        assert_eq!((&test["dir"]["path"], &test["compare"]["path"]), (&dirs[0].into(), &dirs[1].into()));
    }
    let table = stdout(&bench(&[]));
    assert!(table.contains("read large") && table.contains("in the same file system"), "{table}");
    assert!(is_empty(first.path()) && is_empty(second.path()));
    let (code, text) = failure(&pando("", &["bench", "/nonexistent"]));
    assert!(code == 1 && text.contains("/nonexistent"), "{text}");
}

#[test]
fn an_interrupted_measurement_removes_its_files() {
    let dir = measured_dir();
    let mut command = Command::new(crate::pando_program());
    command.arg("bench").arg(dir.path()).arg("--compare").arg(dir.path());
    let mut process = Process::spawn(&mut command).unwrap();
    wait_until("the measurement begins", || !is_empty(dir.path()));
    assert_eq!(process.end_by(Signal::INT, DEADLINE).unwrap().code(), Some(130));
    assert!(is_empty(dir.path()));
}
