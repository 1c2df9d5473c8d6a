//! Rank as a separate process.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use pando_local_cluster::process::START;

use super::quota::Quota;
use crate::leftovers::Program;

/// Running rank, killed when it is dropped. The rank stops by itself if this process is killed.
pub(super) struct RankProcess {
    program: Program,
}

impl RankProcess {
    /// Starts a rank, and waits until it serves. The limit for its CPU applies from the start.
    pub(super) fn start(
        program: &Path,
        rank: u32,
        mons: &str,
        cache_bytes: u64,
        quota: Option<&Quota>,
    ) -> anyhow::Result<Self> {
        let mut command = Command::new(program);
        command.args(["--mons", mons, "--rank", &rank.to_string(), "--cache-bytes", &cache_bytes.to_string()]);
        command.arg("--stop-with-stdin");
        if std::env::var_os("RUST_LOG").is_none() {
            command.env("RUST_LOG", "warn");
        }
        let program = Program::start(&mut command).with_context(|| format!("cannot start {}", program.display()))?;
        if let Some(quota) = quota {
            quota.add(program.process().id())?;
        }
        let serves = |line: &str| line.contains("listens on").then_some(());
        program.process().wait_for_line(START, serves).with_context(|| format!("rank {rank}"))?;
        Ok(Self { program })
    }

    /// Returns the CPU time of all its threads.
    pub(super) fn cpu(&self) -> Duration {
        super::usage::cpu_of(self.program.process().id())
    }

    /// Kills the rank by SIGKILL. Returns the CPU time that it has used.
    pub(super) fn kill(self) -> Duration {
        self.cpu()
    }
}
