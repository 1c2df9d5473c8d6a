//! The workloads with large files, with loadgen as a separate process.

use loadgen::report::Report;

use crate::load::ranks::loadgen;
use pando_test_support::disk::SmallDisk;

fn run(words: &str) -> Report {
    let dir = tempfile::tempdir().unwrap();
    let output = loadgen(&format!("{words} --json report.json --html report.html"), dir.path());
    assert!(output.status.success(), "{words}: {output:?}");
    assert!(std::fs::read_to_string(dir.path().join("report.html")).unwrap().contains("<svg"));
    let report = Report::read(&dir.path().join("report.json")).unwrap();
    assert_eq!(report.mismatches, 0, "{:?}", report.first_mismatches);
    report
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn stream_checks_all_bytes_and_finds_them_on_the_osds() {
    let report = run("stream --clients 3 --file-mib 9 --block-kib 700 --osds 2 --replicas 2");
    assert_eq!((report.bytes_written, report.bytes_verified), (27 << 20, 27 << 20));
    assert_eq!(report.extra["osds"].as_array().unwrap().len(), 2);
    assert!(report.extra["write_mib_per_s"].as_f64().unwrap() > 0.0);
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn random_write_has_a_row_for_each_engine() {
    let report = run("random-write --clients 4 --file-mib 1 --seconds 1 --osds 1 --replicas 1 --engines fjall,file");
    assert_eq!(report.bytes_verified, 2 * (4 << 20));
    let rows = report.extra["rows"].as_array().unwrap();
    assert!(rows.len() == 2 && rows.iter().all(|row| row["writes_per_s"].as_f64().unwrap() > 0.0), "{rows:?}");
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn i9_a_cluster_that_was_full_takes_as_much_again() {
    let Some(disk) = SmallDisk::mount(400) else { return };
    let report = run(&format!("fill --osds 1 --replicas 1 --patience-seconds 10 --data {}", disk.path().display()));
    let stored = |round: usize| report.extra["rounds"][round]["stored_bytes"].as_u64().unwrap();
    assert!(stored(0) > 250 << 20 && stored(1) > 250 << 20, "{} and {}", stored(0), stored(1));
    assert_eq!(report.bytes_verified, stored(0) + stored(1));
}
