//! The experiment about the inline limit: how small must a file be to be kept with its inode, and what does that cost
//! the cache of inodes?
//!
//! Each workload runs with every inline limit and every cache budget, each time on a new cluster.
//!
//! | file | content |
//! |---|---|
//! | `cell` | one workload with one limit and one budget |
//! | `steps` | what the clients do |
//! | `files`, `random` | generated trees with the file sizes of real ones |
//! | `counters` | CPU time, bytes written, hits in the cache |
//! | `page` | the result as a page with charts |

mod cell;
mod counters;
mod files;
mod page;
mod steps;

use pando_local_cluster::Options as ClusterOptions;

pub use cell::{Row, Workload};

use crate::report::page::Page;
use crate::report::{PhaseReport, Report, counted};
use crate::trace::Trace;

/// Cells and scale of an experiment.
#[derive(Clone, Debug)]
pub struct Options {
    /// Workloads.
    pub workloads: Vec<Workload>,
    /// Cache budgets of the rank in MiB.
    pub budgets_mib: Vec<u64>,
    /// Inline limits in KiB.
    pub limits_kib: Vec<u64>,
    /// Clients of all workloads except the kernel trace.
    pub clients: usize,
    /// Threads that carry the clients.
    pub threads: usize,
    /// Factor for the number of files, and of replays of the kernel trace.
    pub scale: f64,
    /// Sizes, contents and orders follow from it.
    pub seed: u64,
    /// Trace of the workload `kernel`.
    pub trace: Trace,
    /// The cluster, apart from inline limit and cache budget.
    pub cluster: ClusterOptions,
    /// Description of the cluster for the report.
    pub label: String,
}

/// Runs all cells. Writes the page, if a file is given.
///
/// Errors: a cluster does not start, or does not answer; the page cannot be written.
pub fn run(options: &Options) -> anyhow::Result<(Report, Page)> {
    let mut report = Report::new("inline-limit", options.label.clone(), options.clients);
    let mut rows: Vec<Row> = Vec::new();
    for workload in &options.workloads {
        let first = rows.len();
        for budget in &options.budgets_mib {
            for limit in &options.limits_kib {
                let row = cell::run(options, (*workload, *budget, *limit), &mut report)?;
                let seconds = row.write_seconds + row.use_seconds;
                pando_rpc::complain!("{workload}, cache of {budget} MiB, inline limit of {limit} KiB: {seconds:.1} s");
                rows.push(row);
            }
        }
        let seconds = rows[first..].iter().map(|row| row.write_seconds + row.use_seconds).sum();
        let operations = rows[first..].iter().map(|row| row.operations).sum();
        report.phases.push(PhaseReport::new(workload.as_str(), seconds, operations));
    }
    report.sum_up();
    report.extra.insert("experiment".into(), "inline-limit".into());
    report.extra.insert("scale".into(), options.scale.into());
    report.extra.insert("seed".into(), options.seed.into());
    report.extra.insert("rows".into(), serde_json::to_value(&rows)?);
    let page = page::page(&report, &rows);
    Ok((report, page))
}

const HEAD: [&str; 14] = [
    "workload",
    "cache MiB",
    "limit KiB",
    "write s",
    "use s",
    "CPU s",
    "machine %",
    "inode hits %",
    "name hits %",
    "body hits %",
    "inodes evicted",
    "bodies evicted",
    "files MiB",
    "disk MiB",
];

fn cells(row: &Row) -> Vec<String> {
    let percent = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |value| format!("{value:.1}"));
    let mib = |bytes: u64| format!("{:.1}", bytes as f64 / f64::from(1 << 20));
    vec![
        row.workload.to_string(),
        row.budget_mib.to_string(),
        row.limit_kib.to_string(),
        format!("{:.2}", row.write_seconds),
        format!("{:.2}", row.use_seconds),
        format!("{:.2}", row.cpu_seconds),
        row.machine_busy_percent.map_or_else(|| "-".to_owned(), |value| format!("{value:.0}")),
        percent(row.inode_hit_percent),
        percent(row.name_hit_percent),
        percent(row.body_hit_percent),
        row.evicted_inodes.to_string(),
        row.evicted_bodies.to_string(),
        mib(row.file_bytes_written),
        row.disk_bytes_written.map_or_else(|| "-".to_owned(), mib),
    ]
}

/// Machine, build and settings in one line.
fn place(report: &Report) -> String {
    let environment = &report.environment;
    let (cores, clients) = (counted(environment.cores, "core"), counted(report.clients, "client"));
    format!("{}; {cores}, {} build, {clients}; mismatches: {}.", report.target, environment.build, report.mismatches)
}
