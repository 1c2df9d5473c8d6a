//! Tests of the command as a user runs it, with real processes and data.

mod acls;
mod activity;
mod authorities;
mod backup;
mod bench;
mod buckets;
mod callers;
mod config;
mod copies;
mod csi;
mod disk_kinds;
mod expiry;
mod floods;
mod fsck;
mod full;
mod grpcurl;
mod health;
mod hosts;
mod job_best_effort;
mod job_endings;
mod job_evictions;
mod job_tools;
mod job_turns;
mod joins;
mod limits;
mod local_jobs;
mod mirror;
mod mount;
mod mount_caches;
mod mount_datasets;
mod mount_disk_cache;
mod mount_habits;
mod mount_hand_over;
mod mount_losses;
mod mount_mappings;
mod mount_numbers;
mod mount_paths;
mod mount_points;
mod mount_races;
mod mount_rights;
mod mount_scripts;
mod mount_snapshots;
mod old_command_lines;
mod old_services;
mod quotas;
mod rank_hosts;
mod ranks;
mod repeated_copies;
mod replacements;
mod security;
mod site;
mod small_files;
mod snapshot_commands;
mod snapshots;
mod split;
mod storage;
mod subtrees;
mod team_limits;
mod transfers;
mod trash;
mod trees;
mod typed_input;
mod up;
mod usage;
mod verbs;
mod whole_copies;
mod workspace_steps;
mod workspaces;

pub use mount::can_mount;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use pando_local_cluster::process::Process;
use pando_test_support::ports::reserve_ports;
use pando_test_support::wait::DEADLINE;
use rustix::process::Signal;
use serde_json::Value;

/// Largest number of mons of `pando up`. They have consecutive ports.
const MAX_MONS: u16 = 5;

/// Runs a command as root, whoever runs the tests, unless it names a user.
fn pando(mons: &str, args: &[&str]) -> Output {
    let mut command = split::program_for(mons);
    if !rustix::process::geteuid().is_root() && !args.iter().any(|arg| arg.starts_with("--uid")) {
        command.args(["--uid", "0"]);
    }
    command.args(args).env("PANDO_MONS", mons).env_remove("RUST_LOG").stdin(Stdio::null());
    command.output().expect("the command runs")
}

fn stdout(output: &Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout.clone()).expect("text")
}

/// Requests a page from an HTTP port, and returns the whole answer.
pub(crate) fn http_get(address: &str, host: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

fn failure(output: &Output) -> (i32, String) {
    (output.status.code().expect("an exit code"), String::from_utf8_lossy(&output.stderr).trim().to_owned())
}

fn objects(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

struct Up {
    process: Process,
    mons: String,
}

/// Returns the command `pando up` for a directory.
fn up_command(data: &Path, flags: &[&str]) -> Command {
    let mut command = Command::new(crate::pando_program());
    // A cluster keeps the port of its first start, which has to stay free while the cluster is down.
    let is_new = std::fs::read_dir(data).map_or(true, |mut entries| entries.next().is_none());
    let port = if is_new { reserve_ports(MAX_MONS) } else { 0 };
    command.args(["up", "--json", "--mon-port", &port.to_string(), "--data"]).arg(data).args(flags);
    if !flags.contains(&"--osds") {
        command.args(["--osds", "1"]);
    }
    split::add_ranks(&mut command);
    // The default depends on the machine.
    if command.get_args().all(|word| word != "--mds" && word != "--demo") {
        command.args(["--mds", "1"]);
    }
    command.env_remove("RUST_LOG");
    command
}

impl Up {
    fn start(data: &Path) -> Self {
        Self::run(up_command(data, &[]))
    }

    fn run(mut command: Command) -> Self {
        let process = Process::spawn(&mut command).expect("it starts");
        let up: Value =
            process.wait_for_line(DEADLINE, |line| serde_json::from_str(line).ok()).expect("it serves in time");
        let mons =
            up["mons"].as_array().expect("a list").iter().filter_map(Value::as_str).collect::<Vec<_>>().join(",");
        split::note_cluster(&command, &mons);
        Self { process, mons }
    }

    /// Sends SIGTERM, and returns the exit code.
    fn stop(mut self) -> Option<i32> {
        self.process.end_by(Signal::TERM, DEADLINE).expect("it stops in time").code()
    }
}
