//! Options for several ranks, and the commands that measure them.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{ArgAction, Args, Subcommand};
use pando_grammar::duration::{self, DAY, MICROSECOND, MILLISECOND, MINUTE, SECOND};
use pando_local_cluster::MAX_MDS;
use parking_lot::Mutex;

use super::inline_limit::InlineLimitArgs;
use super::{ClusterArgs, OutputArgs, ReplayArgs, TargetArgs, TargetName};
use crate::ranks::chaos::Kind;
use crate::ranks::cluster::{Cluster, Plan};
use crate::ranks::driver::Setup;
use crate::ranks::run::{self, Balancer};
use crate::ranks::{failover, migrate, multi_mds, rename};
use crate::replay;
use crate::report::counted;
use crate::trace::{self, PhaseName, Trace};

/// Options for several metadata servers, and for disturbances during the run.
#[derive(Args)]
#[command(next_help_heading = "Ranks (Pando only)")]
pub(super) struct RanksArgs {
    /// Number of metadata servers of the cluster in this process [default: 1].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_MDS)))]
    ranks: Option<u32>,
    /// Runs each metadata server as a separate process, without a limit for its CPU. `--chaos kill` sends SIGKILL then.
    #[arg(long)]
    processes: bool,
    /// Runs each metadata server as a separate process with this share of one CPU, by cgroups.
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(1..=100))]
    rank_cpu: Option<u32>,
    /// Makes the tree of each client a subtree before the run, and distributes these subtrees over the ranks.
    #[arg(long)]
    spread: bool,
    /// Gives each client a cache under leases, as a mount has. Changes return before they are durable, and each phase ends
    /// with a sync.
    #[arg(long, conflicts_with = "record_acks")]
    cache: bool,
    /// Mode of the balancer [default: `auto` for a cluster in this process; a running cluster keeps its mode].
    #[arg(long, value_enum)]
    balancer: Option<Balancer>,
    /// Moves, splits and merges subtrees during the run, or kills ranks. Only ranks of a cluster in this process can be
    /// killed: its threads, or with --processes or --rank-cpu its processes.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub(super) chaos: Vec<Kind>,
    /// Writes the report as a web page. The page needs no network.
    #[arg(long, value_name = "FILE", value_parser = pando_grammar::path::parser())]
    html: Option<PathBuf>,
}

impl RanksArgs {
    pub(super) fn plan(&self) -> Plan {
        Plan { ranks: self.ranks.unwrap_or(1), processes: self.processes, cpu_percent: self.rank_cpu }
    }

    fn options(&self) -> run::Options {
        run::Options {
            spread: self.spread,
            rotate: None,
            balancer: self.balancer,
            cache: self.cache,
            chaos: self.chaos.clone(),
            html: self.html.clone(),
        }
    }

    /// Returns an error for options that the target does not support.
    pub(super) fn check(&self, target: &TargetName) -> anyhow::Result<()> {
        let own = self.ranks.is_some() || self.processes || self.rank_cpu.is_some();
        let any = own
            || self.cache
            || self.spread
            || self.balancer.is_some()
            || !self.chaos.is_empty()
            || self.html.is_some();
        match target {
            TargetName::Embedded => {}
            TargetName::Pando(_) => anyhow::ensure!(
                !own && !self.chaos.contains(&Kind::Kill),
                "a running cluster has its own ranks: --ranks, --processes, --rank-cpu and --chaos kill are for one in this \
                 process"
            ),
            TargetName::Posix(_) => anyhow::ensure!(!any, "a directory has no ranks: leave their options away"),
        }
        Ok(())
    }
}

/// Runs a replay on the chosen target.
pub(super) fn replay(args: &ReplayArgs, trace: &Trace, options: &replay::Options) -> anyhow::Result<ExitCode> {
    let (target, ranks) = (&args.target, &args.ranks);
    let extra = ranks.options();
    let (mut report, _) = match &target.target {
        TargetName::Posix(_) => return target.run(&super::ReplayJob { trace, options }),
        TargetName::Pando(mons) => run::replay(mons, None, &target.pando(mons), trace, options, &extra)?,
        TargetName::Embedded => {
            let plan = ranks.plan();
            let label = label(target, plan);
            let cluster = Cluster::start(target.cluster.options(), plan)?;
            let mons = cluster.mons();
            let pando = target.pando(&mons).called(label);
            let cluster = Arc::new(Mutex::new(cluster));
            run::replay(&mons, Some(&cluster), &pando, trace, options, &extra)?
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
    /// Replays the same trace with growing numbers of ranks, each with the same share of a CPU.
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
    MultiMds(MultiMdsArgs),
    /// Which files should be kept with their inodes, and what that costs the cache of inodes.
    ///
    /// Runs each workload with every inline limit and every cache budget, each time on a new cluster.
    InlineLimit(InlineLimitArgs),
}

impl ExperimentCommand {
    pub(super) fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::MultiMds(args) => args.run(),
            Self::InlineLimit(args) => args.run(),
        }
    }
}

#[derive(Args)]
#[command(mut_arg("osds", |arg| arg.default_value("1")), mut_arg("replicas", |arg| arg.default_value("1")))]
pub(super) struct MultiMdsArgs {
    /// `small`, `medium` or a file.
    #[arg(long, default_value = "kernel-medium")]
    trace: trace::Source,
    /// Phases to replay, in order.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = PhaseName::ALL)]
    pub(super) phases: Vec<PhaseName>,
    /// Numbers of ranks to measure.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 2, 3], value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_MDS)))]
    ranks: Vec<u32>,
    /// Numbers of clients to measure.
    #[arg(long, value_delimiter = ',', default_values_t = [8, 16], value_parser = clap::value_parser!(u32).range(1..=65536))]
    clients: Vec<u32>,
    /// Share of one CPU for each rank, by cgroups. With 0, the ranks are threads of this process without a limit.
    #[arg(long, value_name = "PERCENT", default_value_t = 10, value_parser = clap::value_parser!(u32).range(0..=100))]
    rank_cpu: u32,
    /// Time that each client computes after each operation. Clients sleep in portions of 2 ms or more, and latencies do
    /// not include that time.
    #[arg(long, value_name = "MICROSECONDS", default_value = "2500")]
    #[arg(value_parser = duration::within(MICROSECOND, Duration::ZERO..=MINUTE))]
    think_us: Duration,
    /// Makes the tree of each client a subtree before the run, and distributes these subtrees over the ranks. Otherwise
    /// all trees begin at one rank.
    #[arg(long, value_name = "BOOL", default_value_t = true, action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub(super) spread: bool,
    /// If the trees cannot be distributed evenly, one of them moves to the next rank after each such time. So each rank
    /// has the largest number of trees for the same time. 0: no tree moves.
    #[arg(long, value_name = "SECONDS", default_value = "10")]
    #[arg(value_parser = duration::within(SECOND, Duration::ZERO..=DAY))]
    pub(super) rotate: Duration,
    /// Gives each client a cache under leases, as a mount has. A rank then needs far less CPU time for a build, so choose
    /// a smaller --rank-cpu and --think-us.
    #[arg(long)]
    cache: bool,
    /// Mode of the balancer [default: `off` if the trees are distributed, else `auto`].
    #[arg(long, value_enum)]
    balancer: Option<Balancer>,
    /// Longest time for a call of a client, with all retries, in seconds.
    #[arg(long, default_value = "300", value_parser = duration::within(SECOND, MILLISECOND..=DAY))]
    deadline: Duration,
    /// Seed of the file contents.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Writes the report as a web page. The page needs no network.
    #[arg(long, value_name = "FILE", value_parser = pando_grammar::path::parser())]
    html: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl MultiMdsArgs {
    fn run(self) -> anyhow::Result<ExitCode> {
        let trace = trace::load(&self.trace)?;
        let balancer = self.balancer.unwrap_or(if self.spread { Balancer::Off } else { Balancer::Auto });
        let options = multi_mds::Options {
            ranks: self.ranks,
            clients: self.clients.into_iter().map(|clients| clients as usize).collect(),
            rank_cpu: (self.rank_cpu > 0).then_some(self.rank_cpu),
            deadline: self.deadline,
            replay: replay::Options {
                threads: self.output.client_threads.into(),
                phases: self.phases,
                seed: self.seed,
                trace_name: self.trace.to_string(),
                think: self.think_us,
                ..replay::Options::default()
            },
            run: run::Options {
                spread: self.spread,
                rotate: Some(self.rotate).filter(|time| !time.is_zero()),
                balancer: Some(balancer),
                cache: self.cache,
                ..run::Options::default()
            },
            cluster: self.cluster.options(),
            label: self.cluster.label(),
        };
        let (report, page) = multi_mds::run(&options, &trace)?;
        self.output.finish_with(&report, &page, self.html.as_deref())
    }
}

/// Options of the experiments with a steady load.
#[derive(Args)]
struct SteadyArgs {
    /// Number of clients. Each has one request in flight.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=65536))]
    clients: u32,
    /// Runs each rank as a separate process with this share of one CPU, by cgroups.
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(1..=100))]
    rank_cpu: Option<u32>,
    /// Seed of the file contents.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Writes the report as a web page. The page needs no network.
    #[arg(long, value_name = "FILE", value_parser = pando_grammar::path::parser())]
    html: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl SteadyArgs {
    fn setup(&self, ranks: u32, processes: bool) -> Setup {
        Setup {
            clients: self.clients as usize,
            threads: self.output.client_threads.into(),
            cluster: self.cluster.options(),
            plan: Plan { ranks, processes, cpu_percent: self.rank_cpu },
        }
    }
}

#[derive(Args)]
pub(super) struct MigrateArgs {
    /// Number of files in the subtree. The source has all of them cached.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    inodes: u64,
    /// Number of moves.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    moves: u32,
    /// Runs each rank as a separate process.
    #[arg(long)]
    processes: bool,
    #[command(flatten)]
    steady: SteadyArgs,
}

impl MigrateArgs {
    pub(super) fn run(self) -> anyhow::Result<ExitCode> {
        let steady = self.steady;
        let report = migrate::run(&migrate::Options {
            inodes: self.inodes,
            moves: self.moves as usize,
            seed: steady.seed,
            setup: steady.setup(2, self.processes),
        })?;
        steady.output.finish_with(&report, &migrate::page(&report), steady.html.as_deref())
    }
}

#[derive(Args)]
pub(super) struct FailoverArgs {
    /// Number of metadata servers, each a separate process.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(2..=i64::from(MAX_MDS)))]
    ranks: u32,
    /// Number of the rank to kill.
    #[arg(long, default_value_t = 1)]
    victim: u32,
    #[command(flatten)]
    steady: SteadyArgs,
}

impl FailoverArgs {
    pub(super) fn run(self) -> anyhow::Result<ExitCode> {
        let steady = self.steady;
        let report = failover::run(&failover::Options {
            victim: self.victim,
            seed: steady.seed,
            setup: steady.setup(self.ranks, true),
        })?;
        steady.output.finish_with(&report, &failover::page(&report), steady.html.as_deref())
    }
}

#[derive(Args)]
pub(super) struct RenameArgs {
    /// Number of files and directories below the big directory.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(2..=100_000_000))]
    pub(super) entries: u64,
    /// Number of these files in one directory. The other directories have 1000 files each.
    #[arg(long, default_value_t = 100_000)]
    pub(super) flat: u64,
    /// Number of renames of each of the two directories, in each of the two cases.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    renames: u32,
    /// Number of files whose attributes are read before the first rename of the big directory, so that the rank has
    /// them cached.
    #[arg(long, default_value_t = 50_000)]
    pub(super) warm: u64,
    /// Number of clients that create the files.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=65536))]
    clients: u32,
    /// Runs each rank as a separate process.
    #[arg(long)]
    processes: bool,
    /// Writes the report as a web page. The page needs no network.
    #[arg(long, value_name = "FILE", value_parser = pando_grammar::path::parser())]
    html: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl RenameArgs {
    pub(super) fn run(self) -> anyhow::Result<ExitCode> {
        let report = rename::run(&rename::Options {
            entries: self.entries,
            flat: self.flat,
            renames: self.renames as usize,
            warm: self.warm,
            setup: Setup {
                clients: self.clients as usize,
                threads: self.output.client_threads.into(),
                cluster: self.cluster.options(),
                plan: Plan { ranks: 2, processes: self.processes, cpu_percent: None },
            },
        })?;
        self.output.finish_with(&report, &rename::page(&report), self.html.as_deref())
    }
}
