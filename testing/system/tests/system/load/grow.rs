//! A small form of `loadgen grow`.

use loadgen::report::Report;

use crate::load::ranks::loadgen;

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn a_tree_of_ten_times_the_caches_survives_each_restart_and_is_measured() {
    let dir = tempfile::tempdir().unwrap();
    let words = "grow --files 10000 --osds 3 --mds-cache-mib 1 --osd-cache-mib 1 --data . --json report.json";
    let output = loadgen(words, dir.path());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let report = Report::read(&dir.path().join("report.json")).unwrap();
    assert!(report.bytes_written > 10_000 * 1900 && report.bytes_verified == report.bytes_written);
    let size = &report.extra["sizes"][0];
    assert_eq!(size["files"], 10_000);
    for figure in ["failover_seconds", "quick_fsck_seconds", "remove_files_per_s", "osd_3_memory_mib"] {
        assert!(size[figure].as_f64().unwrap() > 0.0, "{figure}: {size}");
    }
}
