//! The experiment with generated workloads: its options, and the order of its runs.

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum as _;
use pando_grammar::duration::{self, DAY, MILLISECOND, SECOND};

use super::figures::{Case, Figures, Placement};
use super::measurement::measure;
use super::workload::Workload;
use super::{Options, output};
use crate::report::page::Page;
use crate::report::{Report, chart, counted};

/// Options that apply only to generated workloads.
#[derive(clap::Args)]
#[command(next_help_heading = "Generated workloads")]
pub(crate) struct GeneratedArgs {
    /// Runs these workloads for a fixed time, instead of the replay. Without a value, runs all of them.
    ///
    /// The defaults then are --ranks 1,6 --rank-cpu 3 --engine memory, and 24 clients (16 for `jobs`).
    #[arg(long, value_enum, value_delimiter = ',', num_args = 0..=1)]
    #[arg(conflicts_with_all = ["trace", "phases", "think_us", "spread", "rotate"])]
    pub workloads: Option<Vec<Workload>>,
    /// Ways to spread the directories over several ranks.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "hand,balancer", requires = "workloads")]
    placement: Vec<Placement>,
    /// Duration of each run, in seconds.
    #[arg(long, default_value = "42", requires = "workloads")]
    #[arg(value_parser = duration::within(SECOND, MILLISECOND..=DAY))]
    pub(super) seconds: Duration,
    /// Longest duration of a run by hand, whose rate is steady from the start.
    #[arg(long, value_name = "SECONDS", default_value = "18", requires = "workloads")]
    #[arg(value_parser = duration::within(SECOND, MILLISECOND..=DAY))]
    pub(super) hand_seconds: Duration,
    /// Repeats the runs of each workload in turns, and reports medians.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100), requires = "workloads")]
    rounds: u32,
    /// Prints the balancer's decisions after each run.
    #[arg(long, requires = "workloads")]
    timeline: bool,
    /// Writes the chart of the rate against the number of ranks as SVG.
    #[arg(long, value_name = "FILE", value_parser = pando_grammar::path::parser(), requires = "workloads")]
    chart: Option<PathBuf>,
}

/// Returns the runs of one workload. The references come first, so that each row has its ratios when it is printed.
fn cases(options: &Options, workload: Workload) -> Vec<Case> {
    let mut client_counts: Vec<usize> = options.clients.iter().map(|clients| *clients as usize).collect();
    if client_counts.is_empty() {
        client_counts.push(workload.default_clients());
    }
    // A job has no cache under leases, and its base no parts that an administrator could place.
    let (caches, placements) = match workload {
        Workload::Jobs => (&[false][..], &[Placement::Balancer][..]),
        _ => (&options.cache[..], &options.generated.placement[..]),
    };
    let mut clusters = Vec::new();
    for &ranks in &options.ranks {
        let placements = if ranks == 1 { &[Placement::Balancer] } else { placements };
        clusters.extend(placements.iter().map(|placement| (ranks, *placement)));
    }
    clusters.sort_unstable();
    let mut cases = Vec::new();
    for &cache in caches {
        for &clients in &client_counts {
            let round = clusters.iter().map(|&(ranks, placement)| Case { workload, cache, clients, ranks, placement });
            cases.extend(round.cycle().take(clusters.len() * options.generated.rounds as usize));
        }
    }
    cases
}

/// Runs the workloads, or all if none is named. Each run has a new cluster.
pub(super) fn run(options: &Options, workloads: &[Workload]) -> anyhow::Result<(Report, Page)> {
    let GeneratedArgs { seconds, rounds, timeline, .. } = options.generated;
    let workloads = if workloads.is_empty() { Workload::value_variants() } else { workloads };
    let cases: Vec<Case> = workloads.iter().flat_map(|workload| cases(options, *workload)).collect();
    let target =
        format!("{}; {} of {} s)", options.describe_cluster(), counted(rounds, "round"), seconds.as_secs_f64());
    let mut report = Report::new("multi-mds", target, cases.iter().map(|case| case.clients).max().unwrap_or_default());
    let mut runs = Vec::new();
    output::print_head();
    for case in cases {
        let mut run = measure(options, case, &mut report)?;
        run.compare_with(&runs);
        output::print_run(&run, timeline);
        runs.push(run);
    }
    let rows = Figures::medians(&runs);
    let picture = output::chart(&rows);
    if let Some(file) = &options.generated.chart {
        chart::write(&picture, file)?;
    }
    report.sum_up();
    report.set("experiment", "multi-mds");
    report.set("rank_cpu_percent", options.cpu_percent());
    report.set("runs", runs);
    report.set("rows", &rows);
    let page = output::page(&report, &rows, &picture);
    Ok((report, page))
}
