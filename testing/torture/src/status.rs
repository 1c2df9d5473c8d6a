//! Answers of the `pando` command, as an operator gets them.

use std::path::Path;
use std::process::Command;

use anyhow::Context as _;
use serde::Deserialize;

use super::cluster::mon_addresses;
use super::sandbox::child_command;

/// Longest wait of `pando status` for the mons, in seconds.
const STATUS_TIMEOUT_SECONDS: &str = "5";

/// Parts of the output of `pando --json status`.
#[derive(Debug, Deserialize)]
pub struct Status {
    osds_up: u32,
    osds_total: u32,
    ranks_up: u32,
    ranks_total: u32,
    pgs_degraded: u32,
    pgs_down: u32,
    warnings: Vec<String>,
    /// Older programs have no verdict.
    health: Option<Health>,
}

#[derive(Debug, Deserialize)]
struct Health {
    is_healthy: bool,
    verdict: String,
    problems: Vec<String>,
}

/// Returns the command `pando` for the cluster of the run.
pub fn admin_command(pando: &Path) -> Command {
    let mut command = child_command(pando, None);
    command.args(["--mons", &mon_addresses()]);
    command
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

    /// Returns true if all daemons are up, and all placement groups have all copies.
    pub fn is_complete(&self) -> bool {
        let are_all_up = self.osds_up == self.osds_total && self.ranks_up == self.ranks_total;
        are_all_up && self.pgs_degraded == 0 && self.pgs_down == 0
    }

    /// Returns true if the answer says that something is wrong, and what.
    pub fn names_problem(&self) -> bool {
        match &self.health {
            Some(health) => !health.is_healthy && !health.problems.is_empty(),
            None => !self.is_complete() || !self.warnings.is_empty(),
        }
    }

    /// Returns the answer in one line.
    pub fn summary(&self) -> String {
        let Self { osds_up, ranks_up, pgs_degraded, pgs_down, .. } = self;
        let mut parts =
            vec![format!("{osds_up} OSDs and {ranks_up} ranks up, {pgs_degraded} pgs degraded, {pgs_down} down")];
        match &self.health {
            Some(health) => {
                parts.push(health.verdict.clone());
                parts.extend_from_slice(&health.problems);
            }
            None => parts.extend_from_slice(&self.warnings),
        }
        parts.join("; ")
    }
}
