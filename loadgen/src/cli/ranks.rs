//! Options for several ranks, and the commands that measure them.

use std::process::ExitCode;
use std::sync::Arc;

use clap::{Args, Subcommand};
use pando_local_cluster::MAX_MDS;
use parking_lot::Mutex;

use super::{ReplayArgs, TargetArgs, TargetName};
use crate::ranks::chaos::Kind;
use crate::ranks::cluster::{Cluster, Plan};
use crate::ranks::multi_mds;
use crate::ranks::run;
use crate::report::counted;
use crate::target::posix::Posix;
use crate::trace::Trace;
use crate::{inline_limit, posts, replay};

/// Options for several metadata servers, and for disturbances during the run.
#[derive(Args)]
#[command(next_help_heading = "Ranks (Pando only)")]
pub(super) struct RanksArgs {
    /// Number of ranks in the in-process cluster [default: 1].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_MDS)))]
    ranks: Option<u32>,
    /// Runs each rank as a separate process without a CPU limit. `--chaos kill` then sends SIGKILL.
    #[arg(long)]
    processes: bool,
    /// Runs each rank as a separate process, limited by cgroups to this share of one CPU.
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(1..=100))]
    rank_cpu: Option<u32>,
    #[command(flatten)]
    pub(super) run: run::Options,
}

impl RanksArgs {
    pub(super) fn plan(&self) -> Plan {
        Plan { ranks: self.ranks.unwrap_or(1), processes: self.processes, cpu_percent: self.rank_cpu }
    }

    /// Returns an error for options that the target does not support.
    pub(super) fn check(&self, target: &TargetName) -> anyhow::Result<()> {
        let own = self.ranks.is_some() || self.processes || self.rank_cpu.is_some();
        let run::Options { cache, spread, balancer, ref chaos, ref html, .. } = self.run;
        let any = own || cache || spread || balancer.is_some() || !chaos.is_empty() || html.is_some();
        match target {
            TargetName::Embedded => {}
            TargetName::Pando(_) => anyhow::ensure!(
                !own && !chaos.contains(&Kind::Kill),
                "a running cluster has its own ranks: --ranks, --processes, --rank-cpu and --chaos kill are for one in this \
                 process"
            ),
            TargetName::Posix(_) => anyhow::ensure!(!any, "a directory has no ranks: leave their options out"),
        }
        Ok(())
    }
}

/// Runs a replay on the chosen target.
pub(super) fn replay(args: &ReplayArgs, trace: &Trace, options: &replay::Options) -> anyhow::Result<ExitCode> {
    let (target, ranks) = (&args.target, &args.ranks);
    let mut report = match &target.target {
        TargetName::Posix(dir) => replay::run(&Posix::new(dir), trace, options)?,
        TargetName::Pando(mons) => run::replay(mons, None, &target.pando(mons), trace, options, &ranks.run)?.0,
        TargetName::Embedded => {
            let plan = ranks.plan();
            let label = label(target, plan);
            let cluster = Cluster::start(target.cluster.options(), plan)?;
            let mons = cluster.mons();
            let pando = target.pando(&mons).called(label);
            let cluster = Arc::new(Mutex::new(cluster));
            run::replay(&mons, Some(&cluster), &pando, trace, options, &ranks.run)?.0
        }
    };
    report.mds_rss_bytes = target.mds_rss();
    target.output.finish(&report)
}

fn label(target: &TargetArgs, plan: Plan) -> String {
    let each = if plan.ranks == 1 { "" } else { " each" };
    let share = match plan.cpu_percent {
        Some(percent) => format!(" with {percent} % of a CPU{each}"),
        None if plan.processes => format!(" as {}", if plan.ranks == 1 { "a process" } else { "processes" }),
        None => String::new(),
    };
    let cluster = target.cluster.label();
    format!("{}, {}{share})", cluster.trim_end_matches(')'), counted(plan.ranks, "rank"))
}

#[derive(Subcommand)]
pub(super) enum ExperimentCommand {
    /// Repeats the four Ceph experiments that shaped Pando, and writes one report. Takes about 25 minutes.
    ///
    /// Needs root, /dev/fuse, cgroups, 20 GB of disk, and the packages util-linux and iproute2. The programs `pando`
    /// and `pando-mds` must be beside `loadgen`.
    All(posts::Options),
    /// Runs the same load on growing numbers of ranks, each with the same share of a CPU.
    ///
    /// The model is an experiment on CephFS: each client builds a kernel in its own tree, and each metadata server has
    /// one core. There, every daemon has its own machine, and the clients compile between their calls.
    ///
    /// Here, all share one machine. So each rank gets a small share of a CPU (--rank-cpu): small enough that one rank
    /// is the bottleneck, and that three ranks leave CPU time for clients, OSDs and the mon. The column "machine %"
    /// shows the load of the machine, and "of share %" whether the ranks were the bottleneck. One OSD stores one
    /// durable copy of the data, because more copies take CPU time from the ranks.
    ///
    /// Traces contain no times, so --think-us stands for the compiler. With 0, each client always waits for an answer,
    /// and the sum of latencies is the number of clients times the duration. The default is four to five times the
    /// duration of an operation at a rank with that share: 16 clients saturate one rank, and hardly wait if there are
    /// enough ranks.
    ///
    /// With --workloads, generated workloads replace the replay, and the table compares the balancer with a placement
    /// by hand and with one rank.
    MultiMds(multi_mds::Options),
    /// Measures which files are worth storing with their inodes, and the cost to the inode cache.
    ///
    /// Runs each workload with every inline limit and cache size, each time on a new cluster.
    InlineLimit(inline_limit::Options),
}
