//! Experiment with several metadata servers: the same replay with growing numbers of ranks. Each rank has the same
//! share of a CPU, so that a small machine shows how the work scales.
//!
//! The share must be small enough to leave CPU time for clients, OSDs and the mon at the largest number of ranks. The
//! columns "of share %" and "machine %" show whether that was the case.
//!
//! With `--workloads`, generated workloads run for a fixed time instead:
//!
//! | file | content |
//! |---|---|
//! | `generated` | the options, and the order of the runs |
//! | `workload` | the workloads, their trees, and their placement by hand |
//! | `measurement`, `load` | one run, and the state that its clients share |
//! | `client`, `jobs` | the calls of the clients |
//! | `figures`, `output` | the results, their table and their chart |

mod client;
pub mod figures;
mod generated;
mod jobs;
mod load;
mod measurement;
mod output;
pub mod workload;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clap::builder::ArgPredicate::IsPresent;
use pando_grammar::duration::{self, DAY, MICROSECOND, MILLISECOND, MINUTE, SECOND};
use pando_local_cluster::MAX_MDS;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use self::generated::GeneratedArgs;
use super::cluster::{Cluster, Plan};
use super::html;
use super::observe::Observed;
use super::run::{self, Balancer};
use crate::cli::ExperimentArgs;
use crate::measure::Bucket;
use crate::replay;
use crate::report::chart;
use crate::report::page::Page;
use crate::report::{PhaseReport, Report, counted};
use crate::target::pando::Pando;
use crate::trace::{self, PhaseName, Trace};

/// Options of the experiment.
#[derive(clap::Args)]
#[command(mut_arg("osds", |arg| arg.default_value("1")), mut_arg("replicas", |arg| arg.default_value("1")))]
#[command(mut_arg("engine", |arg| arg.default_value_if("workloads", IsPresent, "memory")))]
pub struct Options {
    /// `small`, `medium` or a file.
    #[arg(long, default_value = "kernel-medium")]
    trace: trace::Source,
    /// Phases to replay, in order.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = PhaseName::ALL)]
    pub(crate) phases: Vec<PhaseName>,
    /// Numbers of ranks to measure.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 2, 3], value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_MDS)))]
    #[arg(default_value_if("workloads", IsPresent, "1,6"))]
    ranks: Vec<u32>,
    /// Numbers of clients to measure.
    #[arg(long, value_delimiter = ',', default_values_t = [8, 16], value_parser = clap::value_parser!(u32).range(1..=65536))]
    #[arg(default_value_if("workloads", IsPresent, None))]
    clients: Vec<u32>,
    /// Share of one CPU per rank, enforced by cgroups. With 0, ranks are threads of this process, without a limit.
    #[arg(long, value_name = "PERCENT", default_value_t = 10, value_parser = clap::value_parser!(u32).range(0..=100))]
    #[arg(default_value_if("workloads", IsPresent, "3"))]
    rank_cpu: u32,
    /// Simulated compute time after each operation. Clients sleep at least 2 ms at a time, and latencies exclude it.
    #[arg(long, value_name = "MICROSECONDS", default_value = "2500")]
    #[arg(value_parser = duration::within(MICROSECOND, Duration::ZERO..=MINUTE))]
    think_us: Duration,
    /// Makes each client's tree a subtree before the run, and spreads these over the ranks. Otherwise all trees start
    /// on one rank.
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    pub(crate) spread: bool,
    /// If the trees cannot be spread evenly, moves one to the next rank at this interval, so that all ranks carry the
    /// extra trees equally long. 0 disables this.
    #[arg(long, value_name = "SECONDS", default_value = "10")]
    #[arg(value_parser = duration::within(SECOND, Duration::ZERO..=DAY))]
    pub(crate) rotate: Duration,
    /// Gives each client a lease-based cache, like a mount. A build then needs far less of a rank's CPU, so lower
    /// --rank-cpu and --think-us. With --workloads, `false,true` measures both kinds of clients.
    #[arg(long, value_name = "BOOL", value_delimiter = ',', num_args = 0..=1)]
    #[arg(default_value = "false", default_missing_value = "true")]
    pub(crate) cache: Vec<bool>,
    /// Mode of the balancer [default: `off` with --spread, `manual` with --placement hand, else `auto`].
    #[arg(long, value_enum)]
    balancer: Option<Balancer>,
    /// Timeout for a client's call, including retries, in seconds.
    #[arg(long, default_value = "300", value_parser = duration::within(SECOND, MILLISECOND..=DAY))]
    deadline: Duration,
    /// Seed of the file contents.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    pub(crate) common: ExperimentArgs,
    #[command(flatten)]
    pub(crate) generated: GeneratedArgs,
}

impl Options {
    /// Returns true if the clients of the replay have caches.
    fn has_caches(&self) -> bool {
        self.cache.contains(&true)
    }

    /// Describes the cluster and its ranks. The caller adds further conditions, and closes the parenthesis.
    fn describe_cluster(&self) -> String {
        let share = match self.cpu_percent() {
            Some(percent) => format!("ranks with {percent} % of a CPU each"),
            None => "ranks are threads".to_owned(),
        };
        format!("{}, {share}", self.common.cluster.label().trim_end_matches(')'))
    }

    fn cpu_percent(&self) -> Option<u32> {
        (self.rank_cpu > 0).then_some(self.rank_cpu)
    }

    fn rotation(&self) -> Option<Duration> {
        (!self.rotate.is_zero()).then_some(self.rotate)
    }
}

/// Results of one run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Row {
    /// Number of clients.
    pub clients: usize,
    /// Number of ranks.
    pub ranks: u32,
    /// Duration of all phases.
    pub seconds: f64,
    /// Sum of the times that all clients have waited.
    pub client_latency_sum_seconds: f64,
    /// Duration of the slowest operation.
    pub longest_stall_ms: f64,
    /// CPU time of all ranks.
    pub rank_cpu_seconds: f64,
    /// Used part of the allowed CPU time. Near 100, the ranks were the bottleneck.
    pub share_used_percent: Option<f64>,
    /// CPU time of this process: clients, OSDs and mons.
    pub other_cpu_seconds: f64,
    /// Load of all processors, by all processes.
    pub machine_busy_percent: Option<f64>,
    /// Sum of the times in which the clients computed.
    pub think_sum_seconds: f64,
    /// Number of subtrees that changed their owner during the run.
    #[serde(rename = "migrations")]
    pub owner_changes: usize,
    /// Duration relative to the first run with as many clients.
    pub time_ratio: f64,
    /// Sum of latencies relative to the first run with as many clients.
    pub latency_ratio: f64,
    /// Number of wrong results.
    pub mismatches: u64,
}

impl Row {
    /// Returns the numbers of clients and ranks as text.
    pub fn heading(&self) -> String {
        format!("{}, {}", counted(self.clients, "client"), counted(self.ranks, "rank"))
    }
}

/// Results of one run, with the observations.
#[allow(missing_docs, reason = "public only for tests")]
pub struct Run {
    pub row: Row,
    pub observed: Observed,
    pub distribution: Vec<Bucket>,
}

/// Runs all combinations one after the other, each on a new cluster.
///
/// # Errors
/// A run could not start.
pub fn run(options: &Options) -> anyhow::Result<(Report, Page)> {
    if let Some(workloads) = &options.generated.workloads {
        return generated::run(options, workloads);
    }
    let trace = trace::load(&options.trace)?;
    let most = options.clients.iter().copied().max().unwrap_or_default();
    let mut report = Report::new("multi-mds", describe(options), most as usize);
    let mut runs: Vec<Run> = Vec::new();
    for clients in &options.clients {
        for ranks in &options.ranks {
            let (one, observed) = one(options, &trace, *clients as usize, *ranks)?;
            let row = row(&one, &observed, *ranks, options.cpu_percent(), &runs);
            pando_rpc::complain!("{}: {:.1} s", row.heading(), row.seconds);
            let distribution = one.get("latency_distribution");
            report.phases.push(PhaseReport::new(row.heading(), one.seconds, one.operations));
            report.add_counts(&one);
            runs.push(Run { row, observed, distribution });
        }
    }
    report.sum_up();
    let rows: Vec<&Row> = runs.iter().map(|run| &run.row).collect();
    report.set("experiment", "multi-mds");
    report.set("rows", rows);
    report.set("trace", options.trace.to_string());
    report.set("rank_cpu_percent", options.cpu_percent());
    report.set("think_us", options.think_us.as_micros() as u64);
    report.set("cache", options.has_caches());
    report.set("spread", options.spread);
    report.set("rotate_seconds", options.rotation().map(|every| every.as_secs()));
    let page = drawn(&report, &runs);
    Ok((report, page))
}

/// Describes everything that influences the results.
fn describe(options: &Options) -> String {
    let dealt = match (options.spread, options.rotation()) {
        (false, _) => "all at one rank at first".to_owned(),
        (true, None) => "spread over the ranks at first".to_owned(),
        (true, Some(every)) => format!("spread over the ranks, with the surplus rotating every {} s", every.as_secs()),
    };
    let cluster = options.describe_cluster();
    let think = options.think_us.as_micros();
    let clients = if options.has_caches() { "clients with caches" } else { "clients" };
    format!("{cluster}; trees {dealt}; {clients} compute {think} us after each operation)")
}

fn one(options: &Options, trace: &Trace, clients: usize, ranks: u32) -> anyhow::Result<(Report, Observed)> {
    let plan = Plan { ranks, processes: false, cpu_percent: options.cpu_percent() };
    let cluster = Cluster::start(options.common.cluster.options(), plan)?;
    let mons = cluster.mons();
    let target = Pando::new(&mons).with_deadline(options.deadline);
    let replayed = replay::Options {
        clients,
        threads: options.common.threads(),
        phases: options.phases.clone(),
        seed: options.seed,
        trace_name: options.trace.to_string(),
        think: options.think_us,
        keep_roots: true,
        ..replay::Options::default()
    };
    let spread = options.spread;
    let cache = options.has_caches();
    let balancer = Some(options.balancer.unwrap_or(if spread { Balancer::Off } else { Balancer::Auto }));
    let disturbances = run::Options { spread, rotate: options.rotation(), balancer, cache, ..run::Options::default() };
    let cluster = Arc::new(Mutex::new(cluster));
    run::replay(&mons, Some(&cluster), &target, trace, &replayed, &disturbances)
}

/// Returns the row of a run. Its ratios refer to the first run in `before` with as many clients.
pub fn row(report: &Report, observed: &Observed, ranks: u32, share: Option<u32>, before: &[Run]) -> Row {
    let mut row = Row {
        clients: report.clients,
        ranks,
        seconds: report.seconds,
        client_latency_sum_seconds: report.get("client_latency_sum_seconds"),
        longest_stall_ms: report.get("longest_stall_ms"),
        rank_cpu_seconds: report.get::<BTreeMap<String, f64>>("rank_cpu_seconds").values().sum(),
        share_used_percent: None,
        other_cpu_seconds: report.get("own_cpu_seconds"),
        machine_busy_percent: report.get("machine_busy_percent"),
        think_sum_seconds: report.get("think_sum_seconds"),
        owner_changes: observed.owner_changes.len(),
        time_ratio: 1.0,
        latency_ratio: 1.0,
        mismatches: report.mismatches,
    };
    let allowed =
        share.map(|percent| f64::from(ranks * percent) / 100.0 * row.seconds).filter(|allowed| *allowed > 0.0);
    row.share_used_percent = allowed.map(|allowed| 100.0 * row.rank_cpu_seconds / allowed);
    if let Some(first) = before.iter().find(|run| run.row.clients == row.clients) {
        row.time_ratio = row.seconds / first.row.seconds;
        row.latency_ratio = row.client_latency_sum_seconds / first.row.client_latency_sum_seconds;
    }
    row
}

const HEAD: [&str; 12] = [
    "clients",
    "ranks",
    "seconds",
    "ratio",
    "latency sum s",
    "ratio",
    "longest ms",
    "rank CPU s",
    "of share %",
    "other CPU s",
    "machine %",
    "owner changes",
];

fn cells(row: &Row) -> Vec<String> {
    let percent = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |value| format!("{value:.0}"));
    vec![
        row.clients.to_string(),
        row.ranks.to_string(),
        format!("{:.2}", row.seconds),
        format!("{:.3}", row.time_ratio),
        format!("{:.1}", row.client_latency_sum_seconds),
        format!("{:.3}", row.latency_ratio),
        format!("{:.1}", row.longest_stall_ms),
        format!("{:.2}", row.rank_cpu_seconds),
        percent(row.share_used_percent),
        format!("{:.2}", row.other_cpu_seconds),
        percent(row.machine_busy_percent),
        row.owner_changes.to_string(),
    ]
}

fn drawn(report: &Report, runs: &[Run]) -> Page {
    let mut page = Page::new("Many metadata servers");
    let trace: String = report.get("trace");
    let (target, environment) = (&report.target, &report.environment);
    let (cores, build) = (counted(environment.cores, "core"), &environment.build);
    page.line(&format!(
        "multi-mds on {target}; trace {trace}; {cores}, {build} build; mismatches: {}.",
        report.mismatches
    ));
    page.text(
        "Ratios are to the first number of ranks with as many clients. \"of share %\": CPU of the ranks to what they were \
         allowed (near 100 they were the bottleneck); \"other CPU\": clients, OSDs and mons; \"machine %\": how busy all \
         processors were.",
    );
    page.table(&HEAD, &runs.iter().map(|run| cells(&run.row)).collect::<Vec<_>>());
    for Run { row, observed, distribution } in runs {
        page.heading(&format!("{}: throughput of each rank", row.heading()));
        html::about_marks(&mut page, observed);
        let lines = html::of_ranks(observed, |sample| sample.ops_per_s);
        page.picture(&chart::curves(&lines, &html::marks(observed), "operations per second"));
        page.heading(&format!("{}: latency of operations", row.heading()));
        page.picture(&html::latency_bars(distribution));
    }
    page
}
