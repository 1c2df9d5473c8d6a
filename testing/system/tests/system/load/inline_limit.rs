//! A small run of the experiment about the inline limit.

use loadgen::inline_limit::{Row, Workload};
use loadgen::report::Report;

use crate::load::ranks::loadgen;

fn rows(words: &str) -> (Vec<Row>, Report, String) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("trace"), crate::load::crash::trace_text(20)).unwrap();
    let all = format!(
        "experiment inline-limit --engine memory --trace trace --clients 3 --json report.json --html report.html {words}"
    );
    let output = loadgen(&all, dir.path());
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{words}: {out}\n{err}");
    let report = Report::read(&dir.path().join("report.json")).unwrap();
    assert_eq!(report.mismatches, 0, "{:?}", report.first_mismatches);
    let rows: Vec<Row> = serde_json::from_value(report.extra["rows"].clone()).unwrap();
    assert!(out.lines().count() > rows.len(), "the table has every cell: {out}");
    (rows, report, std::fs::read_to_string(dir.path().join("report.html")).unwrap())
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn every_workload_runs_with_every_limit_and_budget() {
    let (rows, report, html) = rows("--scale 0.01 --limits 64,0 --budgets 4");
    let cells: Vec<_> = rows.iter().map(|row| (row.workload, row.budget_mib, row.limit_kib)).collect();
    let expected = Workload::ALL.into_iter().flat_map(|workload| [0, 64].map(|limit| (workload, 4, limit)));
    assert_eq!(cells, expected.collect::<Vec<_>>());
    for row in &rows {
        assert!(row.operations > 0 && row.use_seconds > 0.0 && row.cpu_seconds > 0.0, "{row:?}");
        assert!(row.inode_hit_percent.is_some_and(|percent| (0.0..=100.0).contains(&percent)), "{row:?}");
    }
    let body_hits = |workload: Workload, limit: u64| {
        let row = rows.iter().find(|row| row.workload == workload && row.limit_kib == limit).unwrap();
        row.body_hit_percent
    };
    assert_eq!(body_hits(Workload::Packages, 0), None, "without inline bodies, none is looked up");
    assert_eq!(body_hits(Workload::Packages, 64), Some(100.0), "all of them fit into the cache");
    assert!(report.bytes_verified > 100_000 && report.bytes_written > 100_000);
    assert_eq!(html.matches("<svg").count(), 4 * 6);
    assert!(!html.contains("http:") && !html.contains("<script"));
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn a_small_cache_evicts_what_a_large_one_keeps() {
    let (rows, ..) = rows("--scale 0.1 --limits 256 --budgets 1,64 --workloads packages");
    let [small, large] = rows.as_slice() else { panic!("{rows:?}") };
    assert!(small.evicted_bodies > 0 && large.evicted_bodies == 0, "{small:?}, {large:?}");
    assert!(small.body_hit_percent < large.body_hit_percent, "{small:?}, {large:?}");
}
