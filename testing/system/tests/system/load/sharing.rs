//! The experiments in which clients meet each other, with loadgen as a separate process.

use std::path::Path;

use loadgen::report::Report;
use loadgen::target::embedded::Embedded;
use pando_local_cluster::Options as ClusterOptions;

use crate::load::ranks::loadgen;

/// Runs a command, and returns the names and values of its figures.
fn figures(words: &str, dir: &Path) -> Vec<(String, f64)> {
    let output = loadgen(&format!("{words} --seconds 0.05 --json report.json"), dir);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let report = Report::read(&dir.join("report.json")).unwrap();
    let figures = report.extra["figures"].as_array().unwrap().iter();
    figures.map(|it| (it["name"].as_str().unwrap().to_owned(), it["value"].as_f64().unwrap())).collect()
}

#[test]
fn two_mounts_runs_each_row_and_leaves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("mount")).unwrap();
    let figures = figures("two-mounts mount mount --loader-files 20 --large-files 50", dir.path());
    for row in ["one directory", "poll", "loader", "50 files"] {
        assert!(figures.iter().any(|(name, _)| name.contains(row)), "{row}: {figures:?}");
    }
    assert_eq!(std::fs::read_dir(dir.path().join("mount")).unwrap().count(), 0);
}

#[test]
fn two_mounts_refuses_directories_that_are_not_the_same() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["a", "b"] {
        std::fs::create_dir(dir.path().join(name)).unwrap();
    }
    let output = loadgen("two-mounts a b", dir.path());
    assert!(!output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("name the same directory on two mounts"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn many_clients_measures_beside_a_flood_and_beside_idle_sessions() {
    let cluster =
        Embedded::start(ClusterOptions { osds: 1, replicas: 1, ..ClusterOptions::default().memory() }).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let words = format!("many-clients --target pando:{} --sessions 2,20 --starts 3", cluster.mons());
    let figures = figures(&words, dir.path());
    for name in ["stat: the flood", "write beside a flood, median", "start and end beside 20 sessions"] {
        assert!(figures.iter().any(|figure| figure.0 == name && figure.1 > 0.0), "{name}: {figures:?}");
    }
}
