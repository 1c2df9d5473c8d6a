//! Options of `torture`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum as _};
use pando_grammar::duration::{self, DAY, MILLISECOND, MINUTE, SECOND};
use pando_torture::{FaultKind, Pace, ProgramDir, Programs, RankLayout};

#[derive(Args)]
pub(super) struct TortureArgs {
    /// Duration of the load, excluding cluster startup and the final check.
    #[arg(long, default_value = "3", value_parser = duration::within(MINUTE, MILLISECOND..=7 * DAY))]
    minutes: Duration,
    /// Seed of the faults, the calls and the file contents. The timing differs from run to run.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Kinds of faults.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = FaultKind::value_variants().to_vec())]
    faults: Vec<FaultKind>,
    /// Runs the load without faults.
    #[arg(long, conflicts_with = "faults")]
    no_faults: bool,
    /// Load patterns to alternate between.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Pace::value_variants().to_vec())]
    paces: Vec<Pace>,
    /// Longest that a call may take while enough replicas work. Long faults last 5 s longer.
    #[arg(long, default_value = "20", value_parser = duration::within(SECOND, SECOND..=10 * MINUTE))]
    stall_seconds: Duration,
    /// Initial number of OSDs. Each has its own disk, and every byte has three replicas.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(4..=16))]
    osds: u32,
    /// Runs two processes with this many ranks each, instead of three processes with one.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=16))]
    ranks_per_process: Option<u32>,
    /// Directory with pando, pando-mon, pando-osd and pando-mds [default: loadgen's own]. Prefix it with `mon=`,
    /// `osd=`, `mds=` or `mount=` to apply it to those processes only. Can be repeated.
    #[arg(long, value_name = "[KIND=]DIR")]
    programs: Vec<ProgramDir>,
    /// Directory for the disk images, and for the logs of a failed run [default: the system's temporary directory].
    #[arg(long, value_name = "DIR", value_parser = pando_grammar::path::parser())]
    data: Option<PathBuf>,
    /// Gives all daemons, mounts and clients credentials.
    #[arg(long)]
    secure: bool,
    /// Also uses ACLs, shared copies, clones, promotions, rollbacks, a locked schedule, backups, a mirror and fsck. All
    /// binaries must be up to date.
    #[arg(long)]
    all_features: bool,
    /// Also runs two S3 gateways and their clients. Needs curl, and a `pando` built with the feature `s3`.
    #[arg(long)]
    s3: bool,
    /// Gives each host disks for metadata and for data. The cluster then has at least 6 OSDs.
    #[arg(long)]
    mixed_disks: bool,
    /// Turns the setting `compression` on and off between the faults.
    #[arg(long)]
    compression: bool,
    /// After a failed check, leaves the cluster and the fault as they are until Ctrl-C.
    #[arg(long)]
    hold: bool,
}

impl TortureArgs {
    pub(super) fn run(self) -> anyhow::Result<crate::report::Report> {
        pando_torture::run(&pando_torture::Options {
            duration: self.minutes,
            seed: self.seed,
            faults: if self.no_faults { Vec::new() } else { self.faults },
            paces: self.paces,
            stall_limit: self.stall_seconds,
            osds: if self.mixed_disks { self.osds.max(6) } else { self.osds },
            ranks: self.ranks_per_process.map_or(RankLayout::Separate, RankLayout::Shared),
            has_mixed_disks: self.mixed_disks,
            switches_compression: self.compression,
            programs: Programs::find(&self.programs)?,
            data: self.data,
            is_secured: self.secure,
            has_all_features: self.all_features,
            has_gateways: self.s3,
            holds_after_failure: self.hold,
        })
    }
}
