//! Names, types and labels of the metrics of release 0.6, on which dashboards and alerts rely.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use pando_local_cluster::process::Process;
use pando_test_support::ports::reserve_port;
use pando_test_support::wait::{DEADLINE, wait_until};
use serde_json::Value;

use super::data_lines;
use crate::cli::mount::{Mounted, can_mount};
use crate::cli::{Up, pando, stdout, up_command};

const METRICS: &str = include_str!("../../../data/7d2f19a1/metrics.txt");
const MOUNT_PREFIX: &str = "pando_mount_";
const MIRROR_PREFIX: &str = "pando_mirror_";
const GATEWAY_PREFIX: &str = "pando_s3_";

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

/// Starts a command that serves metrics. Returns its process and their address.
fn start_service(mons: &str, arguments: &str) -> (Process, String) {
    let address = format!("127.0.0.1:{}", reserve_port());
    let mut command = Command::new(crate::pando_program());
    command.args(arguments.split(' ')).args(["--http", &address]).env("PANDO_MONS", mons);
    let process = Process::spawn(&mut command).unwrap();
    wait_until("the command serves its metrics", || TcpStream::connect(&address).is_ok());
    (process, address)
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn metrics_of_0_6_keep_their_names_types_and_labels() {
    let dir = tempfile::tempdir().unwrap();
    let up =
        Up::run(up_command(&dir.path().join("data"), &["--http", "127.0.0.1:0", "--osds", "2", "--replicas", "1"]));
    let run = |args: &[&str]| stdout(&pando(&up.mons, args));
    let large = dir.path().join("large");
    std::fs::write(&large, "x".repeat(300_000)).unwrap();
    // Pools have metrics of their own only if their disks differ.
    run(&["osd", "set", "2", "--holds", "data"]);
    run(&["put", large.to_str().unwrap(), "/large"]);
    run(&["mkdir", "/team"]);
    run(&["quota", "set", "/team", "--bytes", "1G", "--files", "1k"]);
    run(&["trash", "on", "/team"]);
    run(&["cp", "/large", "/team/deleted"]);
    run(&["snapshot", "create", "/team"]);
    run(&["rm", "/team/deleted"]);
    run(&["snapshot", "schedule", "/team", "--every", "1d", "--keep", "7d"]);
    run(&["mkdir", "/source"]);
    let (_mirror, of_mirror) =
        start_service(&up.mons, &format!("mirror run /source pando://{}/target --every 1h", up.mons));
    run(&["scrub", "start", "--wait"]);
    let url = run(&["console"]);
    let mon = url.split('/').nth(2).unwrap();
    let is_of_daemon =
        |line: &str| ![MOUNT_PREFIX, MIRROR_PREFIX, GATEWAY_PREFIX].iter().any(|prefix| line.starts_with(prefix));
    wait_for_metrics(is_of_daemon, || read_daemon_pages(mon));
    wait_for_metrics(|line| line.starts_with(MIRROR_PREFIX), || get_page(&of_mirror, "/metrics"));

    if cfg!(feature = "s3") {
        let listen = format!("127.0.0.1:{}", reserve_port());
        let (_gateway, address) = start_service(&up.mons, &format!("s3 serve /source --listen {listen}"));
        wait_until("the gateway listens", || TcpStream::connect(&listen).is_ok());
        // A refusal counts as a request too.
        assert!(get_page(&listen, "/bucket/key").contains("AccessDenied"));
        wait_for_metrics(|line| line.starts_with(GATEWAY_PREFIX), || get_page(&address, "/metrics"));
    }

    if can_mount() {
        // No outgoing connection has this source address, so the port stays free until the mount takes it.
        let address = TcpListener::bind("127.0.0.2:0").unwrap().local_addr().unwrap().to_string();
        let mount = Mounted::at(&up.mons, &format!("http={address},cache_dir={}", dir.path().join("cache").display()));
        assert_eq!(std::fs::read(mount.dir.join("large")).unwrap().len(), 300_000);
        wait_for_metrics(|line| line.starts_with(MOUNT_PREFIX), || get_page(&address, "/metrics"));
    }
}
