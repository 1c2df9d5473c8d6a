//! Torture test: real daemons, mounts and SDK clients under one random fault after the other.
//!
//! | module | job |
//! |---|---|
//! | `schedule`, `faults` | choose the faults from the seed, and cause them |
//! | `cluster`, `programs`, `disk`, `sandbox` | start the processes, on their own disks and in their own network |
//! | `clients`, `pace`, `messages` | make the calls in a process of their own, and report each one |
//! | `history`, `journal` | decide whether the bytes of a read are right |
//! | `monitor`, `status` | decide whether a wait, an error and an answer of `pando status` are right |
//! | `teams`, `snapshots`, `admin` | give the load quotas, a trash, snapshots and clones, and check them |
//! | `all_features`, `promotions`, `mirror` | add the other features, and check them after each fault |
//! | `batches` | run jobs on a mount that is away, and check the files of those that succeed |
//! | `gateways` | run S3 clients beside the load, and check their objects |
//!
//! `loadgen torture` runs the test. This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

mod admin;
mod all_features;
mod batches;
pub mod clients;
mod cluster;
mod disk;
mod faults;
mod gateways;
#[allow(missing_docs, reason = "public only for tests")]
mod history;
mod journal;
#[allow(missing_docs, reason = "public only for tests")]
mod messages;
mod mirror;
#[allow(missing_docs, reason = "public only for tests")]
mod monitor;
mod pace;
mod programs;
mod promotions;
mod run;
mod sandbox;
#[allow(missing_docs, reason = "public only for tests")]
mod schedule;
mod snapshots;
mod status;
mod teams;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use loadgen_harness::leftovers::Scratch;
use loadgen_harness::report::Report;

pub use self::cluster::RankLayout;
pub use self::pace::Pace;
pub use self::programs::{ProgramDir, Programs};
pub use self::schedule::FaultKind;

/// The items that `tests/it` needs. Their modules stay private, so that the compiler still finds unused code there.
pub mod for_tests {
    pub use crate::cluster::MAX_ADDED_OSDS;
    pub use crate::history::{
        Effect, History, KEPT_OVERWRITTEN_CHANGES, Observation, Tick, View, Violation, expected_bytes,
    };
    pub use crate::journal::{KILLED_RECORD, check_piece, check_whole, record};
    pub use crate::messages::{Event, Operation, WorkerId};
    pub use crate::monitor::{Impact, Monitor};
    pub use crate::schedule::{Fault, PlannedFault, Schedule};
}

/// Options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The load lasts this long.
    pub duration: Duration,
    /// Faults, calls and contents follow from this seed.
    pub seed: u64,
    /// The faults are of these kinds.
    pub faults: Vec<FaultKind>,
    /// These paces take turns.
    pub paces: Vec<Pace>,
    /// A call may wait this long while enough copies work.
    pub stall_limit: Duration,
    /// The cluster has so many OSDs.
    pub osds: u32,
    /// These processes run the ranks.
    pub ranks: RankLayout,
    /// These programs are tested.
    pub programs: Programs,
    /// This directory gets the disk images, and the logs of a failed run. `None` is the temporary directory.
    pub data: Option<PathBuf>,
    /// All processes have credentials.
    pub is_secured: bool,
    /// ACLs, shared copies, a chain of clones, a schedule, backups, a mirror and `fsck` run beside the load.
    pub has_all_features: bool,
    /// Two S3 gateways and their clients run beside the load.
    pub has_gateways: bool,
    /// Each OSD holds only metadata, or only data.
    pub has_mixed_disks: bool,
    /// The setting `compression` changes between the faults.
    pub switches_compression: bool,
    /// The cluster stays after a failed check, until a signal ends this process.
    pub holds_after_failure: bool,
}

/// Runs the test until its time is over or a check fails. Failed checks are the mismatches of the report.
///
/// The calling thread moves into a new network namespace, and stays there.
///
/// # Errors
/// The machine lacks something, the cluster does not start, or a fault cannot be caused.
pub fn run(options: &Options) -> anyhow::Result<Report> {
    sandbox::check_machine()?;
    let scratch = Scratch::new(options.data.as_deref())?;
    let dir = scratch.path().canonicalize()?;
    let logs = dir.join("logs");
    std::fs::create_dir(&logs)?;
    let mut outcome = run::Run::start(options, &dir, &logs).and_then(run::Run::finish);
    if !outcome.as_ref().is_ok_and(|report| report.mismatches == 0) {
        let kept = keep_logs(&logs, &dir)?;
        eprintln!("loadgen: the logs of all processes are in {}", kept.display());
        if let Ok(report) = &mut outcome {
            report.extra.insert("logs".into(), kept.display().to_string().into());
        }
    }
    outcome
}

/// Moves the logs out of the directory of the run, which is removed.
fn keep_logs(logs: &Path, dir: &Path) -> anyhow::Result<PathBuf> {
    let kept = dir.with_extension("logs");
    std::fs::rename(logs, &kept).with_context(|| format!("cannot keep the logs in {}", kept.display()))?;
    Ok(kept)
}
