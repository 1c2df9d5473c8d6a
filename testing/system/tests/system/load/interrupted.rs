//! State after an interrupted or killed loadgen: no rank and no cgroup is left, and a directory only after SIGKILL.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use pando_local_cluster::process::{Process, interrupts};
use pando_test_support::wait::{DEADLINE, wait_until};
use rustix::process::Signal;

/// Running loadgen with ranks as processes, and with its data below `dir`.
struct Loadgen(Process);

impl Loadgen {
    fn start(dir: &Path, words: &str) -> Self {
        std::fs::create_dir_all(dir.join("data")).unwrap();
        let mut command = Command::new(crate::loadgen_program());
        command.args(words.split(' ')).args("--engine memory --osds 1 --replicas 1 --data data".split(' '));
        let log = File::create(dir.join("log")).unwrap();
        Self(Process::spawn(command.current_dir(dir).env("RUST_LOG", "warn").stderr(log)).unwrap())
    }

    /// Waits until a condition is true. Returns false if the process ended before.
    fn reaches(&mut self, holds: impl Fn(&Self) -> bool) -> bool {
        let mut is_reached = false;
        wait_until("loadgen gets so far", || {
            is_reached = holds(self);
            is_reached || self.0.has_ended()
        });
        is_reached
    }

    /// Returns its running ranks.
    fn ranks(&self) -> Vec<u32> {
        let parent = self.0.id().to_string();
        processes().into_iter().filter(|(_, its_parent)| *its_parent == parent).map(|(rank, _)| rank).collect()
    }

    /// Returns the exit code after a signal.
    fn end_by(&mut self, signal: Signal) -> Option<i32> {
        self.0.end_by(signal, DEADLINE).unwrap().code()
    }
}

/// Returns all running ranks on this machine, each with the number of its parent process.
fn processes() -> Vec<(u32, String)> {
    let stat = |entry: std::fs::DirEntry| {
        let process = entry.file_name().to_str()?.parse().ok()?;
        // proc(5): number, name in parentheses, state, parent.
        let stat = std::fs::read_to_string(entry.path().join("stat")).ok()?;
        let (name, rest) = stat.split_once('(')?.1.rsplit_once(')')?;
        let fields: Vec<&str> = rest.split_whitespace().collect();
        // A zombie has ended, but its parent has not waited for it yet.
        (name == "pando-mds" && *fields.first()? != "Z").then(|| Some((process, fields.get(1)?.to_string())))?
    };
    std::fs::read_dir("/proc").unwrap().flatten().filter_map(stat).collect()
}

fn wait_for_the_end_of(ranks: &[u32]) {
    wait_until("the ranks have ended", || !processes().iter().any(|(rank, _)| ranks.contains(rank)));
}

/// Keeps other tests, also those of other processes, from using `--rank-cpu` until the result is dropped. Each such run
/// removes the cgroups that killed runs have left.
pub fn lock_cgroups() -> File {
    let lock = File::create(concat!(env!("CARGO_TARGET_TMPDIR"), "/cgroups.lock")).unwrap();
    wait_until("no other test uses cgroups", || lock.try_lock().is_ok());
    lock
}

/// Returns the cgroups that a process of loadgen has created.
fn groups_of(process: u32) -> Vec<PathBuf> {
    let mounts = std::fs::read_to_string("/proc/mounts").unwrap();
    let groups = std::fs::read_to_string(format!("/proc/{process}/cgroup")).unwrap_or_default();
    let mut found = Vec::new();
    for mount in mounts.lines().filter(|line| line.contains(" cgroup")) {
        let at = mount.split(' ').nth(1).unwrap_or_default();
        let paths =
            groups.lines().filter_map(|line| line.splitn(3, ':').nth(2)).filter(|path| path.contains("loadgen-"));
        found.extend(paths.map(|path| Path::new(at).join(path.trim_start_matches('/'))).filter(|path| path.is_dir()));
    }
    found
}

fn entries(dir: &Path) -> usize {
    std::fs::read_dir(dir).unwrap().count()
}

/// After SIGINT, SIGTERM and SIGHUP, loadgen removes everything itself.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn an_interrupted_loadgen_takes_its_ranks_along() {
    let dir = tempfile::tempdir().unwrap();
    for (signal, code) in interrupts() {
        let mut loadgen = Loadgen::start(dir.path(), "migrate --processes --inodes 300 --moves 100000");
        assert!(loadgen.reaches(|it| it.ranks().len() == 2));
        let ranks = loadgen.ranks();
        assert_eq!(entries(&dir.path().join("data")), 1);
        assert_eq!(loadgen.end_by(signal), Some(code));
        wait_for_the_end_of(&ranks);
        assert_eq!(entries(&dir.path().join("data")), 0, "{signal:?}");
    }
}

/// SIGKILL while one rank serves and another one starts. Both end because their standard input ends.
#[test]
fn the_ranks_of_a_killed_loadgen_end_by_themselves() {
    let dir = tempfile::tempdir().unwrap();
    let mut loadgen = Loadgen::start(dir.path(), "migrate --processes --inodes 300 --moves 100000");
    assert!(loadgen.reaches(|it| it.ranks().len() == 2));
    let ranks = loadgen.ranks();
    assert_eq!(loadgen.end_by(Signal::KILL), None);
    wait_for_the_end_of(&ranks);
}

/// `--chaos kill` sends SIGKILL to a process, and another process continues as the same rank.
#[test]
#[ignore = "slow: .ci/soak runs it"]
fn ranks_that_are_processes_are_killed_as_such() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("trace"), crate::load::crash::trace_text(1000)).unwrap();
    let words = "replay --trace trace --clients 2 --ranks 2 --processes --chaos moves,kill --seed 2 --think-us 5000";
    let mut loadgen = Loadgen::start(dir.path(), words);
    assert!(loadgen.reaches(|it| it.ranks().len() == 2));
    let first = loadgen.ranks();
    let replaced = |it: &Loadgen| {
        let now = it.ranks();
        now.len() == 2 && now.iter().any(|rank| !first.contains(rank))
    };
    assert!(loadgen.reaches(replaced), "{}", std::fs::read_to_string(dir.path().join("log")).unwrap());
    let ranks = loadgen.ranks();
    assert_eq!(loadgen.end_by(Signal::TERM), Some(143));
    wait_for_the_end_of(&ranks);
    assert_eq!(entries(&dir.path().join("data")), 0);
}

/// The signal arrives during the load, with cgroups if this machine allows them.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn no_cgroup_is_left_behind_for_long() {
    let _lock = lock_cgroups();
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("trace"), crate::load::crash::trace_text(1000)).unwrap();
    let words = "replay --trace trace --clients 2 --ranks 2 --spread --rank-cpu 50 --think-us 5000 --record-acks acks";
    let run = |signal: Signal| {
        let _ = std::fs::remove_file(dir.path().join("acks"));
        let mut loadgen = Loadgen::start(dir.path(), words);
        let acknowledged = || std::fs::metadata(dir.path().join("acks")).map_or(0, |file| file.len());
        if !loadgen.reaches(|_| acknowledged() > 10_000) {
            let log = std::fs::read_to_string(dir.path().join("log")).unwrap();
            assert!(log.contains("--rank-cpu needs a cgroup directory"), "{log}");
            pando_test_support::skip("a cgroup directory with the CPU controller");
            return None;
        }
        let ranks = loadgen.ranks();
        let groups: Vec<PathBuf> = ranks.iter().flat_map(|rank| groups_of(*rank)).collect();
        assert_eq!((ranks.len(), groups.len()), (2, 2), "{groups:?}");
        loadgen.end_by(signal);
        wait_for_the_end_of(&ranks);
        Some(groups)
    };
    let Some(killed) = run(Signal::KILL) else { return };
    assert!(killed.iter().all(|group| group.is_dir()), "nobody was there to remove them");
    let Some(interrupted) = run(Signal::INT) else { return };
    assert!(!killed.iter().any(|group| group.exists()), "the next start has swept them");
    assert!(!interrupted.iter().any(|group| group.exists()));
}
