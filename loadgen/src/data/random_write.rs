//! Workload `random-write`: each client overwrites random blocks of its file, and syncs after each one.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::usage::{self, DiskCounter, ratio_text};
use super::worker::{PIECE_BYTES, Worker};
use super::{Clients, Run, figures_of};
use crate::measure::rate;
use crate::random::Random;
use crate::report::Report;
use crate::report::chart::{self, Series};
use crate::report::page::{Page, time_text};
use crate::target::{Outcome, Session, Target};
use crate::trace::OpenFlags;

const FILE: &str = "random";
const OPERATION: &str = "durable write";
const PERCENTILES: [f64; 6] = [50.0, 90.0, 99.0, 99.9, 99.99, 100.0];
const PERCENTILE_NAMES: [&str; 6] = ["p50", "p90", "p99", "p99.9", "p99.99", "max"];

/// Sizes of a run.
pub struct Options {
    /// The clients.
    pub clients: Clients,
    /// Size of each client's file.
    pub file_bytes: u64,
    /// Size of one write.
    pub block_bytes: u64,
    /// Duration of the random writes.
    pub duration: Duration,
}

/// The result on one target.
#[derive(Serialize, Deserialize)]
struct Row {
    target: String,
    writes_per_s: f64,
    /// The latencies at [`PERCENTILES`].
    percentiles_us: [f64; 6],
    disk_bytes_per_byte: Option<f64>,
}

#[derive(Default, Serialize, Deserialize)]
struct Figures {
    rows: Vec<Row>,
}

/// Overwrites blocks. Returns the seed of the last content of each.
async fn overwrite<S: Session>(worker: &mut Worker<'_, S>, options: &Options) -> Outcome<HashMap<u64, u64>> {
    let mut file = worker.open(FILE, OpenFlags::WRITE).await?;
    let mut random = Random::new(worker.seed_of(u64::MAX));
    let mut seeds = HashMap::new();
    let end = Instant::now() + options.duration;
    for number in (1..).take_while(|_| Instant::now() < end) {
        let block = random.below(options.file_bytes / options.block_bytes);
        let seed = worker.seed_of(number);
        let began = Instant::now();
        worker.write(&mut file, seed, block * options.block_bytes..(block + 1) * options.block_bytes).await?;
        worker.session.sync(&mut file).await?;
        worker.tally.latencies.ended(OPERATION, began);
        seeds.insert(block, seed);
    }
    worker.session.close(file).await?;
    Ok(seeds)
}

/// Writes the files, overwrites blocks of them, and checks and removes them.
///
/// # Errors
/// A call of the target has failed.
pub fn run<T: Target>(target: &T, options: &Options) -> anyhow::Result<Report> {
    let Options { clients, file_bytes, block_bytes, .. } = *options;
    let mut run = Run::begin("random-write", target, clients)?;
    run.phase("prepare", async |worker| worker.write_file(FILE, worker.seed_of(0), file_bytes, PIECE_BYTES).await)?;
    usage::settle(target)?;
    let disks = DiskCounter::now();
    let written = run.phase("overwrite", async |worker| overwrite(worker, options).await)?;
    usage::settle(target)?;
    let row = Row {
        target: target.describe(),
        writes_per_s: rate(written.latencies.total(), written.seconds),
        percentiles_us: PERCENTILES.map(|percent| written.latencies.percentile_us(OPERATION, percent)),
        disk_bytes_per_byte: disks.amplification(written.bytes()),
    };
    run.phase("read", async |worker| {
        let first = worker.seed_of(0);
        let seeds = &written.results[worker.number];
        worker.verify(FILE, file_bytes, block_bytes, |block| seeds.get(&block).copied().unwrap_or(first)).await
    })?;
    run.end(Figures { rows: vec![row] })
}

/// Adds the run on another target to a report. The latencies of the report stay those of the first run.
pub fn join(mut report: Report, other: Report) -> Report {
    let rows = [&report, &other].into_iter().flat_map(|run| figures_of::<Figures>(run).rows).collect::<Vec<_>>();
    report.extra.insert("rows".to_owned(), serde_json::json!(rows));
    report.mismatches += other.mismatches;
    report.first_mismatches.extend(other.first_mismatches);
    report.bytes_written += other.bytes_written;
    report.bytes_verified += other.bytes_verified;
    report.phases.extend(other.phases);
    report.sum_up();
    report
}

/// Returns the result for people.
pub fn page(report: &Report) -> Page {
    let Figures { rows } = figures_of(report);
    let cells = |row: &Row| {
        let start = [row.target.clone(), format!("{:.0}", row.writes_per_s)];
        start
            .into_iter()
            .chain(row.percentiles_us.map(time_text))
            .chain([ratio_text(row.disk_bytes_per_byte)])
            .collect()
    };
    let head = [&["target", "writes/s"][..], &PERCENTILE_NAMES, &["disk bytes per byte"]].concat();
    let mut page = Page::new(&report.heading());
    page.table(&head, &rows.iter().map(cells).collect::<Vec<_>>());
    let series = |row: &Row| Series {
        name: row.target.clone(),
        values: row.percentiles_us.map(|micros| Some(micros / 1e3)).into(),
    };
    let series: Vec<Series> = rows.iter().map(series).collect();
    page.heading("Latency of a durable write");
    page.pictures(&[chart::panel("milliseconds", "percentile", &PERCENTILE_NAMES.map(str::to_owned), &series)]);
    page
}
