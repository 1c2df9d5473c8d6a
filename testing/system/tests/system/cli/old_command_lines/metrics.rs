//! Names, types and labels of the metrics of the commits ffe3315 and 5e152c7b, on which dashboards and alerts rely.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use pando_test_support::wait::DEADLINE;
use serde_json::Value;

use super::data_lines;
use crate::cli::mount::{Mounted, can_mount};
use crate::cli::{Up, pando, stdout, up_command};

const METRICS: &str =
    concat!(include_str!("../../../data/ffe3315/metrics.txt"), include_str!("../../../data/5e152c7b/metrics.txt"));
const MOUNT_PREFIX: &str = "pando_mount_";

/// Returns the body of a page. An answer in HTTP/1.0 has no chunks.
fn get_page(address: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer.split_once("\r\n\r\n").expect("a head and a body").1.to_owned()
}

/// Returns the metrics of a page as the lines of `metrics.txt`. The label `le` of histograms is left out.
fn list_metrics(page: &str) -> BTreeSet<String> {
    let mut metrics = BTreeSet::new();
    let mut name_and_type = "";
    for line in page.lines() {
        if let Some(declared) = line.strip_prefix("# TYPE ") {
            name_and_type = declared;
        } else if !line.starts_with('#') {
            let labels = line.split(['{', ',']).filter_map(|pair| Some(pair.split_once('=')?.0));
            let labels: BTreeSet<&str> = labels.filter(|label| *label != "le").collect();
            metrics.insert(labels.iter().fold(name_and_type.to_owned(), |words, label| format!("{words} {label}")));
        }
    }
    metrics
}

/// Reads pages until they have all expected metrics. Some metrics appear only after a heartbeat.
fn wait_for_metrics(is_expected: impl Fn(&str) -> bool, read_pages: impl Fn() -> String) {
    let start = Instant::now();
    loop {
        let found = list_metrics(&read_pages());
        let missing: Vec<&str> =
            data_lines(METRICS).filter(|line| is_expected(line) && !found.contains(*line)).collect();
        if missing.is_empty() {
            return;
        }
        assert!(start.elapsed() < DEADLINE, "removed or changed: {missing:#?}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Returns the pages `/metrics` of a mon, and of the daemons that the mon lists.
fn read_daemon_pages(mon: &str) -> String {
    let mut pages = get_page(mon, "/metrics");
    // The mon answers with a text instead of a list while it does not lead.
    let groups: Vec<Value> = serde_json::from_str(&get_page(mon, "/targets")).unwrap_or_default();
    for group in groups {
        pages += &get_page(group["targets"][0].as_str().unwrap(), "/metrics");
    }
    pages
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn metrics_of_the_releases_keep_their_names_types_and_labels() {
    let dir = tempfile::tempdir().unwrap();
    let up = Up::run(up_command(&dir.path().join("data"), &["--http", "127.0.0.1:0"]));
    let run = |args: &[&str]| stdout(&pando(&up.mons, args));
    let large = dir.path().join("large");
    std::fs::write(&large, "x".repeat(300_000)).unwrap();
    run(&["put", large.to_str().unwrap(), "/large"]);
    run(&["mkdir", "/team"]);
    run(&["quota", "set", "/team", "--bytes", "1G", "--files", "1k"]);
    run(&["trash", "on", "/team"]);
    run(&["cp", "/large", "/team/deleted"]);
    run(&["snapshot", "create", "/team"]);
    run(&["rm", "/team/deleted"]);
    run(&["scrub", "start", "--wait"]);
    let url = run(&["console"]);
    let mon = url.split('/').nth(2).unwrap();
    wait_for_metrics(|line| !line.starts_with(MOUNT_PREFIX), || read_daemon_pages(mon));

    if can_mount() {
        // No outgoing connection has this source address, so the port stays free until the mount takes it.
        let address = TcpListener::bind("127.0.0.2:0").unwrap().local_addr().unwrap().to_string();
        let mount = Mounted::at(&up.mons, &format!("http={address}"));
        assert_eq!(std::fs::read(mount.dir.join("large")).unwrap().len(), 300_000);
        wait_for_metrics(|line| line.starts_with(MOUNT_PREFIX), || get_page(&address, "/metrics"));
    }
}
