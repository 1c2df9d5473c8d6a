//! `loadgen experiment all`.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use loadgen::report::Report;
use pando_local_cluster::process::Process;
use pando_test_support::wait::wait_until;
use rustix::process::{Pid, Signal, getpgid, kill_process, kill_process_group};

use crate::load::ranks::loadgen;

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn each_post_gets_its_question_both_figures_and_a_chart() {
    if !crate::cli::can_mount() {
        return;
    }
    let _cgroups = crate::load::interrupted::lock_cgroups();
    let dir = tempfile::tempdir().unwrap();
    let words = "experiment all --smoke --data . --json report.json";
    let mut output = loadgen(words, dir.path());
    // A container may have no cgroup that it can write.
    let has_cgroups = !String::from_utf8_lossy(&output.stderr).contains("--rank-cpu needs a cgroup directory");
    if !has_cgroups {
        output = loadgen(&format!("{words} --posts 2012,2013,2014"), dir.path());
    }
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let page = std::fs::read_to_string(dir.path().join("experiments.html")).unwrap();
    let expected =
        [("2012", "2 on one disk"), ("2013", "mount, 1 ms away"), ("2014", "Pando, file"), ("2016", "no cache")];
    let posts = 3 + usize::from(has_cgroups);
    for (year, of_pando) in &expected[..posts] {
        let section = page.split(&format!("<h2>{year}")).nth(1).unwrap().split("<details>").next().unwrap();
        for part in ["?</p>", "Ceph", of_pando, "<svg"] {
            assert!(section.contains(part), "{year} lacks `{part}`");
        }
    }
    let report = Report::read(&dir.path().join("report.json")).unwrap();
    assert_eq!((report.mismatches, report.extra["parts"].as_array().unwrap().len()), (0, posts));
    assert_eq!(report.extra["inline_rows"].as_array().unwrap().len(), 12);
}

/// Returns the children of a process that have this argument.
fn children_with(parent: u32, argument: &str) -> Vec<Pid> {
    let children = std::fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).unwrap();
    let has_it = |child: &&str| {
        let line = std::fs::read_to_string(format!("/proc/{child}/cmdline")).unwrap_or_default();
        line.split('\0').any(|word| word == argument)
    };
    children.split_whitespace().filter(has_it).map(|child| Pid::from_raw(child.parse().unwrap()).unwrap()).collect()
}

/// Disturbs a run, given its process, as soon as it has a mount. Checks that it ends for this reason, and leaves nothing.
fn disturb(disturbance: impl FnOnce(u32), reason: &str) {
    if !crate::cli::can_mount() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let log = tempfile::NamedTempFile::new().unwrap();
    let mut command = Command::new(crate::loadgen_program());
    command.args("experiment all --smoke --posts 2013 --data .".split(' ')).process_group(0);
    let mut run = Process::spawn(command.current_dir(dir.path()).stderr(log.reopen().unwrap())).unwrap();
    wait_until("the first mount starts", || !children_with(run.id(), "mount").is_empty());
    disturbance(run.id());
    wait_until("loadgen ends", || run.has_ended());
    let log = std::fs::read_to_string(log.path()).unwrap();
    assert!(log.contains(reason), "{log}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "{log}");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_daemon_that_dies_ends_the_run_although_its_mount_waits() {
    let kill_ranks = |run| children_with(run, "mds").into_iter().for_each(|it| kill_process(it, Signal::KILL).unwrap());
    disturb(kill_ranks, "a daemon has ended");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn ctrl_c_reaches_neither_daemons_nor_mounts() {
    let interrupt = |run: u32| {
        let group = Pid::from_raw(run as i32).unwrap();
        assert!(children_with(run, "daemon").into_iter().all(|daemon| getpgid(Some(daemon)).unwrap() != group));
        kill_process_group(group, Signal::INT).unwrap();
    };
    disturb(interrupt, "interrupted");
}
