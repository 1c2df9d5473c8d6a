//! `pando top`, `pando slow`, `pando console` and the HTTP port. `.ci/steps/console` tests them with a browser and Prometheus.

use pando_test_support::wait::wait_until;

use crate::cli::{Up, failure, http_get, objects, pando, stdout, up_command};

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_request_appears_with_its_waits_in_the_commands_and_the_metrics() {
    let dir = tempfile::tempdir().unwrap();
    let up = Up::start(&dir.path().join("data"));
    let run = |args: &[&str]| stdout(&pando(&up.mons, args));
    let mut count = 0;
    wait_until("a rank reports a mkdir", || {
        count += 1;
        run(&["mkdir", &format!("/{count}\x1b[2J")]);
        run(&["slow"]).contains(r"\u{1b}[2J")
    });
    let slow = objects(&run(&["slow", "--json"]));
    let mkdir = slow.iter().find(|request| request["operation"] == "mkdir").unwrap();
    let waits = mkdir["waits"].as_object().unwrap();
    assert!(waits["commit_micros"] != 0 && waits["recall_micros"] == 0, "{mkdir}");
    assert_eq!(mkdir["total_micros"], waits.values().map(|micros| micros.as_u64().unwrap()).sum::<u64>());

    let updates = objects(&run(&["top", "--json", "-n", "2", "--interval", "100ms"]));
    assert_eq!(updates[1]["subtrees"][0]["path"], "/");
    let rank = updates[1]["ranks"][0]["http_address"].as_str().unwrap();
    let metrics = http_get(rank, "localhost", "/metrics");
    assert!(metrics.contains("pando_mds_request_duration_seconds_count{operation=\"mkdir\"}"), "{metrics}");
    assert!(!metrics.contains("{cause=\"fetch\"} 0\n"), "a new rank fetches the root");

    run(&["put", "Cargo.toml", "/small"]);
    wait_until("the reads of ended clients appear", || {
        let copy = tempfile::tempdir().unwrap();
        run(&["get", "-r", "/", copy.path().join("all").to_str().unwrap()]);
        let first = &objects(&run(&["top", "--json"]))[0]["clients"][0];
        first["id"] == 0 && first["host"] == "127.0.0.1" && first["traffic"]["read_bytes_per_s"] != 0.0
    });

    let url = run(&["console"]);
    let console = url.split('/').nth(2).unwrap();
    assert!(http_get(console, console, "/").contains("<title>Pando</title>"));
    for address in [rank, console] {
        assert!(http_get(address, "foreign.example", "/metrics").starts_with("HTTP/1.1 403"));
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn the_background_jobs_appear_in_the_status_and_the_metrics() {
    let dir = tempfile::tempdir().unwrap();
    let up = Up::start(&dir.path().join("data"));
    let run = |args: &[&str]| stdout(&pando(&up.mons, args));
    let job = |name: &str| {
        let status = objects(&run(&["status", "--json"])).remove(0);
        status["jobs"].as_array().unwrap().iter().find(|job| job["name"] == name).cloned()
    };
    assert_eq!(job("trash_sweep"), None, "the cluster has no trash");
    run(&["mkdir", "/d"]);
    run(&["trash", "on", "/d"]);
    run(&["snapshot", "schedule", "/d", "--every", "1000d", "--keep", "1000d"]);
    let url = run(&["console"]);
    let console = url.split('/').nth(2).unwrap();
    for name in ["trash_sweep", "snapshot_sweep", "schedules"] {
        wait_until(name, || job(name).is_some_and(|job| job["last_pass"].is_i64() && job["overdue"] == false));
        wait_until("its line", || run(&["status"]).contains(&format!("{name}: last whole pass at ")));
        let metric = format!("pando_cluster_job_overdue{{name=\"{name}\"}} 0\n");
        wait_until("its metric", || http_get(console, console, "/metrics").contains(&metric));
    }
}

#[test]
fn a_cluster_without_a_console_names_the_flag() {
    let dir = tempfile::tempdir().unwrap();
    let up = Up::run(up_command(&dir.path().join("data"), &["--http", "off"]));
    let (code, message) = failure(&pando(&up.mons, &["console"]));
    assert!(code == 1 && message.contains("start one with --http"), "{message}");
    assert!(stdout(&pando(&up.mons, &["top"])).contains("osd.1"));
}
