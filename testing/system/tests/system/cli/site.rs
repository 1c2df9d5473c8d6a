//! A cluster of separate processes, for tests that choose the host and the directory of each OSD.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use pando_local_cluster::process::{Launch, Process, create_cluster, open_log, wait_until_serving};
use pando_test_support::ports::reserve_port;
use pando_test_support::wait::{DEADLINE, wait_until};
use serde_json::Value;

use crate::cli::{objects, pando, stdout};

/// One mon, one rank, and the OSDs that the test starts. All have the default engine and timers.
pub struct Site {
    pub mons: String,
    /// The running daemons by their names.
    pub daemons: BTreeMap<String, Process>,
    /// The address at which each daemon has served last.
    addresses: BTreeMap<String, String>,
    dir: tempfile::TempDir,
}

impl Site {
    /// Starts the mon and the rank. The flags describe the pools.
    pub fn start(pool_flags: &str) -> Self {
        let mons = format!("127.0.0.1:{}", reserve_port());
        let dir = tempfile::tempdir().unwrap();
        let mut site = Self { mons, daemons: BTreeMap::new(), addresses: BTreeMap::new(), dir };
        let mon = Launch::mon().option("--listen", &site.mons).option("--data-dir", site.path("mon"));
        let flags = mon.clone().words(pool_flags).args;
        create_cluster(&flags.into_iter().map(|flag| flag.into_string().unwrap()).collect::<Vec<_>>()).unwrap();
        site.run("mon", &mon);
        site.start_rank();
        site
    }

    /// Starts the rank with an empty cache.
    pub fn start_rank(&mut self) {
        self.daemons.remove("rank");
        self.run("rank", &Launch::rank(&self.mons, 0).words("--cache-bytes 4MiB"));
    }

    /// Returns a path in the temporary directory of the cluster.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn osd(&self, host: &str, dir: &Path) -> Launch {
        Launch::osd(&self.mons, host).option("--data-dir", dir)
    }

    /// Starts an OSD whose directory has its name.
    pub fn start_osd(&mut self, name: &str, host: &str) {
        self.run(name, &self.osd(host, &self.path(name)));
    }

    /// Starts a daemon, and waits until it serves.
    pub fn run(&mut self, name: &str, launch: &Launch) {
        let process = self.spawn(name, launch);
        let address =
            wait_until_serving(&process).unwrap_or_else(|error| panic!("{name}: {error}: {}", self.log(name)));
        self.addresses.insert(name.to_owned(), address.to_string());
        self.daemons.insert(name.to_owned(), process);
    }

    /// Starts a daemon that has to fail, and returns its log.
    pub fn refusal(&self, launch: &Launch) -> String {
        let _ = fs::remove_file(self.path("refused.log"));
        assert!(!self.spawn("refused", launch).wait(DEADLINE).unwrap().success());
        self.log("refused")
    }

    fn spawn(&self, name: &str, launch: &Launch) -> Process {
        Process::spawn(launch.command().unwrap().stderr(open_log(self.dir.path(), name).unwrap())).unwrap()
    }

    fn log(&self, name: &str) -> String {
        fs::read_to_string(self.path(&format!("{name}.log"))).unwrap()
    }

    /// Returns a counter of a daemon from /proc/PID/io.
    pub fn io_counter(&self, name: &str, counter: &str) -> usize {
        let counters = fs::read_to_string(format!("/proc/{}/io", self.daemons[name].id())).unwrap();
        counters.lines().find_map(|line| line.strip_prefix(counter)?.strip_prefix(": ")).unwrap().parse().unwrap()
    }

    /// Returns the address at which a daemon has served last.
    pub fn address(&self, name: &str) -> &str {
        &self.addresses[name]
    }

    /// Returns the most bytes of memory that a daemon has had.
    pub fn peak_memory(&self, name: &str) -> usize {
        let status = fs::read_to_string(format!("/proc/{}/status", self.daemons[name].id())).unwrap();
        let kibibytes = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
        kibibytes.expect("the daemon runs").trim().parse::<usize>().unwrap() << 10
    }

    /// Kills OSDs, and waits until the mon knows that.
    pub fn kill_osds(&mut self, names: &[&str]) {
        names.iter().for_each(|name| self.daemons.remove(*name).unwrap().kill());
        let is_killed = |osd: &&Value| names.iter().any(|name| osd["address"] == self.addresses[*name]);
        wait_until("the OSDs are down", || {
            self.list("osd ls").iter().filter(is_killed).filter(|osd| osd["state"] != "up").count() >= names.len()
        });
    }

    /// Runs `pando` with arguments that are separated by spaces.
    pub fn pando(&self, words: &str) -> Output {
        pando(&self.mons, &words.split(' ').collect::<Vec<_>>())
    }

    /// Runs a command that has to succeed, and returns its output.
    pub fn text(&self, words: &str) -> String {
        stdout(&self.pando(words))
    }

    /// Returns the JSON lines of a command.
    pub fn list(&self, words: &str) -> Vec<Value> {
        objects(&self.text(&format!("{words} --json")))
    }

    /// Waits until the output of a command has these words, and returns it.
    pub fn wait_for(&self, command: &str, words: &str) -> String {
        let mut output = String::new();
        wait_until(&format!("`pando {command}` prints `{words}`"), || {
            output = String::from_utf8_lossy(&self.pando(command).stdout).into_owned();
            output.contains(words)
        });
        output
    }

    /// Waits until the cluster has the features of this version, and all copies are in their places.
    pub fn settle(&self) {
        wait_until("the cluster has settled", || {
            let status = self.list("status").remove(0);
            let is_calm = self.list("pg ls").iter().all(|pg| pg["joining"] == Value::Array(Vec::new()));
            status["feature_level"] == pando_cluster_map::FEATURE_LEVEL
                && status["health"]["is_healthy"] == true
                && is_calm
        });
    }

    /// Stores a file with this content.
    pub fn put(&self, path: &str, content: &[u8]) {
        fs::write(self.path("source"), content).unwrap();
        self.text(&format!("put {} {path}", self.path("source").display()));
    }
}
