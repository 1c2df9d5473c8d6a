//! Answers of the `pando` command, as an operator gets them.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use loadgen_harness::leftovers::run_tool;
use serde::Deserialize;

use super::cluster::mon_addresses;
use super::sandbox::child_command;

/// Longest wait of `pando status` for the mons, in seconds.
const STATUS_TIMEOUT_SECONDS: &str = "5";
/// Longest time until a killed OSD counts as down.
const DOWN_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Parts of the output of `pando --json status`.
#[derive(Debug, Deserialize)]
pub struct Status {
    osds_up: u32,
    osds_total: u32,
    ranks_up: u32,
    ranks_total: u32,
    pgs_degraded: u32,
    pgs_down: u32,
    misplaced_copies: u32,
    pub saved_bytes: u64,
    health: Health,
}

#[derive(Debug, Deserialize)]
struct Health {
    is_healthy: bool,
    verdict: String,
    problems: Vec<String>,
}

/// Parts of a line of `pando --json osd ls`.
#[derive(Deserialize)]
struct Osd {
    id: u32,
    address: String,
    state: String,
}

/// Returns the command `pando` for the cluster of the run.
pub fn admin_command(pando: &Path) -> Command {
    let mut command = child_command(pando, None);
    command.args(["--mons", &mon_addresses()]);
    command
}

/// Runs `pando osd rm` for the killed OSD with this address, as soon as the mons know that it is down.
pub fn remove_osd(pando: &Path, address: &str) -> anyhow::Result<()> {
    let deadline = Instant::now() + DOWN_TIMEOUT;
    loop {
        let listing = admin_command(pando).args(["--json", "osd", "ls"]).output()?;
        let mut osds = serde_json::Deserializer::from_slice(&listing.stdout).into_iter::<Osd>().map_while(Result::ok);
        if let Some(osd) = osds.find(|osd| osd.address == address && osd.state == "down") {
            return Ok(run_tool(admin_command(pando).args(["osd", "rm", &osd.id.to_string()]))?);
        }
        anyhow::ensure!(Instant::now() < deadline, "`pando osd ls` does not show it as down");
        std::thread::sleep(POLL_INTERVAL);
    }
}

impl Status {
    /// Runs `pando status`.
    ///
    /// # Errors
    /// No mon answers, or the output is not understood.
    pub fn ask(pando: &Path) -> anyhow::Result<Self> {
        let output = admin_command(pando).args(["--json", "--timeout", STATUS_TIMEOUT_SECONDS, "status"]).output()?;
        anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        serde_json::from_slice(&output.stdout).context("the output of `pando --json status` is not understood")
    }

    /// Returns true if all daemons are up, and all placement groups have all copies on the right kind of disk.
    pub fn is_complete(&self) -> bool {
        let are_all_up = self.osds_up == self.osds_total && self.ranks_up == self.ranks_total;
        are_all_up && self.pgs_degraded == 0 && self.pgs_down == 0 && self.misplaced_copies == 0
    }

    /// Returns true if the answer says that something is wrong, and what.
    pub fn names_problem(&self) -> bool {
        // The run itself restarts OSDs that often. The warning stays for minutes, and explains no wait.
        // A round of the mirror that has met a full disk shows as stopped until the next one.
        let expected = ["restarts again and again", "has stopped, and needs a person"];
        let counts = |problem: &String| !expected.iter().any(|text| problem.contains(text));
        !self.health.is_healthy && self.health.problems.iter().any(counts)
    }

    /// Returns the answer in one line.
    pub fn summary(&self) -> String {
        let Self { osds_up, ranks_up, pgs_degraded, pgs_down, .. } = self;
        let mut parts =
            vec![format!("{osds_up} OSDs and {ranks_up} ranks up, {pgs_degraded} pgs degraded, {pgs_down} down")];
        parts.push(self.health.verdict.clone());
        parts.extend_from_slice(&self.health.problems);
        parts.join("; ")
    }
}
