//! Experiment with several metadata servers: the same replay with growing numbers of ranks. Each rank has the same
//! share of a CPU, so that a small machine shows how the work scales.
//!
//! The share must be small enough to leave CPU time for clients, OSDs and the mon at the largest number of ranks. The
//! columns "of share %" and "machine %" show whether that was the case.

use std::sync::Arc;
use std::time::Duration;

use pando_local_cluster::Options as ClusterOptions;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::cluster::{Cluster, Plan};
use super::html;
use super::observe::Observed;
use super::run;
use crate::measure::Bucket;
use crate::replay;
use crate::report::chart;
use crate::report::page::Page;
use crate::report::{PhaseReport, Report, counted};
use crate::target::pando::Pando;
use crate::trace::Trace;

/// Options of the experiment.
#[derive(Clone, Debug)]
pub struct Options {
    /// Numbers of ranks to measure.
    pub ranks: Vec<u32>,
    /// Numbers of clients to measure.
    pub clients: Vec<usize>,
    /// CPU limit of each rank, in percent of one CPU. Without a limit, the ranks are threads of this process.
    pub rank_cpu: Option<u32>,
    /// Deadline for a call of a client. Some calls wait long if the CPU limit is small.
    pub deadline: Duration,
    /// Options of each replay, except the number of clients.
    pub replay: replay::Options,
    /// Disturbances of each run. The page describes the whole experiment instead of one run.
    pub run: run::Options,
    /// The cluster.
    pub cluster: ClusterOptions,
    /// Description of the cluster for the report.
    pub label: String,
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
    #[serde(default)]
    pub share_used_percent: Option<f64>,
    /// CPU time of this process: clients, OSDs and mons.
    #[serde(default)]
    pub other_cpu_seconds: f64,
    /// Load of all processors, by all processes.
    #[serde(default)]
    pub machine_busy_percent: Option<f64>,
    /// Sum of the times in which the clients computed.
    #[serde(default)]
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
    fn heading(&self) -> String {
        format!("{}, {}", counted(self.clients, "client"), counted(self.ranks, "rank"))
    }
}

/// Results of one run, with the observations.
struct Run {
    row: Row,
    observed: Observed,
    distribution: Vec<Bucket>,
}

/// Runs all combinations one after the other, each on a new cluster. `page` is the file for the charts.
///
/// # Errors
/// A run could not start.
pub fn run(options: &Options, trace: &Trace) -> anyhow::Result<(Report, Page)> {
    anyhow::ensure!(!options.ranks.is_empty() && !options.clients.is_empty(), "name ranks and clients");
    let most = options.clients.iter().copied().max().unwrap_or_default();
    let mut report = Report::new("multi-mds", describe(options), most);
    let mut runs: Vec<Run> = Vec::new();
    for clients in &options.clients {
        for ranks in &options.ranks {
            let (one, observed) = one(options, trace, *clients, *ranks)?;
            let row = row(&one, &observed, *ranks, options.rank_cpu, &runs);
            pando_rpc::complain!("{}: {:.1} s", row.heading(), row.seconds);
            let distribution = html::distribution(&one);
            report.phases.push(PhaseReport::new(row.heading(), one.seconds, one.operations));
            report.mismatches += one.mismatches;
            report.first_mismatches.extend(one.first_mismatches);
            report.interrupted |= one.interrupted;
            report.bytes_verified += one.bytes_verified;
            report.bytes_written += one.bytes_written;
            runs.push(Run { row, observed, distribution });
        }
    }
    report.sum_up();
    report.first_mismatches.truncate(replay::DESCRIBED);
    let rows: Vec<&Row> = runs.iter().map(|run| &run.row).collect();
    report.extra.insert("experiment".into(), "multi-mds".into());
    report.extra.insert("rows".into(), serde_json::to_value(rows)?);
    report.extra.insert("trace".into(), options.replay.trace_name.clone().into());
    report.extra.insert("rank_cpu_percent".into(), options.rank_cpu.into());
    report.extra.insert("think_us".into(), (options.replay.think.as_micros() as u64).into());
    report.extra.insert("cache".into(), options.run.cache.into());
    report.extra.insert("spread".into(), options.run.spread.into());
    report.extra.insert("rotate_seconds".into(), options.run.rotate.map(|every| every.as_secs()).into());
    let page = drawn(&report, &runs);
    Ok((report, page))
}

/// Describes everything that influences the results.
fn describe(options: &Options) -> String {
    let share = match options.rank_cpu {
        Some(percent) => format!("ranks with {percent} % of a CPU each"),
        None => "ranks are threads".to_owned(),
    };
    let dealt = match (options.run.spread, options.run.rotate) {
        (false, _) => "all at one rank at first".to_owned(),
        (true, None) => "dealt over the ranks at first".to_owned(),
        (true, Some(every)) => format!("dealt over the ranks, what is over moving on every {} s", every.as_secs()),
    };
    let (label, think) = (options.label.trim_end_matches(')'), options.replay.think.as_micros());
    let clients = if options.run.cache { "clients with caches" } else { "clients" };
    format!("{label}, {share}; trees {dealt}; {clients} compute {think} us after each operation)")
}

fn one(options: &Options, trace: &Trace, clients: usize, ranks: u32) -> anyhow::Result<(Report, Observed)> {
    let plan = Plan { ranks, processes: false, cpu_percent: options.rank_cpu };
    let cluster = Cluster::start(options.cluster.clone(), plan)?;
    let mons = cluster.mons();
    let target = Pando::new(&mons).with_deadline(options.deadline);
    let replayed = replay::Options { clients, keep_roots: true, ..options.replay.clone() };
    let cluster = Arc::new(Mutex::new(cluster));
    run::replay(&mons, Some(&cluster), &target, trace, &replayed, &options.run)
}

fn row(report: &Report, observed: &Observed, ranks: u32, share: Option<u32>, before: &[Run]) -> Row {
    let number = |name: &str| report.extra.get(name).and_then(Value::as_f64).unwrap_or_default();
    let cpu = report.extra.get("rank_cpu_seconds").and_then(Value::as_object);
    let mut row = Row {
        clients: report.clients,
        ranks,
        seconds: report.seconds,
        client_latency_sum_seconds: number("client_latency_sum_seconds"),
        longest_stall_ms: number("longest_stall_ms"),
        rank_cpu_seconds: cpu.into_iter().flatten().filter_map(|(_, cpu)| cpu.as_f64()).sum(),
        share_used_percent: None,
        other_cpu_seconds: number("own_cpu_seconds"),
        machine_busy_percent: report.extra.get("machine_busy_percent").and_then(Value::as_f64),
        think_sum_seconds: number("think_sum_seconds"),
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
    let trace = report.extra.get("trace").and_then(Value::as_str).unwrap_or_default();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_to_the_first_ranks_of_as_many_clients() {
        let report = |clients, seconds, sum: f64| {
            let mut report = Report::new("replay", String::new(), clients);
            report.seconds = seconds;
            report.extra.insert("client_latency_sum_seconds".into(), sum.into());
            report.extra.insert("rank_cpu_seconds".into(), serde_json::json!({"0": 1.5, "1": 2.0}));
            report
        };
        let mut runs: Vec<Run> = Vec::new();
        for (clients, ranks, seconds, sum) in [(8, 1, 10.0, 80.0), (8, 2, 6.0, 40.0), (16, 1, 20.0, 300.0)] {
            let observed = Observed::default();
            let row = row(&report(clients, seconds, sum), &observed, ranks, Some(20), &runs);
            runs.push(Run { row, observed, distribution: Vec::new() });
        }
        let ratios: Vec<_> = runs.iter().map(|run| (run.row.time_ratio, run.row.latency_ratio)).collect();
        assert_eq!(ratios, [(1.0, 1.0), (0.6, 0.5), (1.0, 1.0)]);
        assert_eq!([runs[0].row.heading(), runs[1].row.heading()], ["8 clients, 1 rank", "8 clients, 2 ranks"]);
        assert_eq!(runs[0].row.rank_cpu_seconds, 3.5);
        let shares: Vec<_> = runs.iter().map(|run| run.row.share_used_percent.unwrap().round()).collect();
        assert_eq!(shares, [175.0, 146.0, 88.0], "3.5 s of 20 % of 10 s, of twice 6 s, of 20 s");
    }
}
