//! Workload `random-write`: each client overwrites random blocks of its file, and syncs after each one.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use pando_grammar::duration::{self, DAY, MILLISECOND, SECOND};
use pando_grammar::size::{self, KIB, MIB};
use pando_local_cluster::EngineKind;
use serde::{Deserialize, Serialize};

use super::usage::{self, DiskCounter, ratio_text};
use super::worker::{PIECE_BYTES, Worker};
use super::{Clients, DataArgs, Run};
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
pub(crate) const PERCENTILE_NAMES: [&str; 6] = ["p50", "p90", "p99", "p99.9", "p99.99", "max"];

/// Sizes of a run.
#[derive(clap::Args)]
pub struct Options {
    /// Number of writes in flight. They share one connection, and each has its own file.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=1024))]
    clients: u32,
    /// Size of each client's file.
    #[arg(long, default_value_t = 16, value_parser = size::within(MIB, 1..=1 << 16))]
    file_mib: u64,
    /// Size of one write.
    #[arg(long, default_value_t = 4, value_parser = size::within(KIB, 1..=1024))]
    block_kib: u64,
    /// Duration of the random writes.
    #[arg(long, default_value = "20", value_parser = duration::within(SECOND, MILLISECOND..=DAY))]
    seconds: Duration,
    /// Runs once with each of these engines, on a cluster in this process.
    #[arg(long, value_delimiter = ',', conflicts_with = "engine")]
    pub(crate) engines: Vec<EngineKind>,
}

/// The result on one target.
#[derive(Serialize, Deserialize)]
pub(crate) struct Row {
    target: String,
    pub writes_per_s: f64,
    /// The latencies at [`PERCENTILES`].
    pub percentiles_us: [f64; 6],
    pub disk_bytes_per_byte: Option<f64>,
}

/// Overwrites blocks. Returns the seed of the last content of each.
async fn overwrite<S: Session>(worker: &mut Worker<'_, S>, options: &Options) -> Outcome<HashMap<u64, u64>> {
    let mut file = worker.open(FILE, OpenFlags::WRITE).await?;
    let mut random = Random::new(worker.seed_of(u64::MAX));
    let mut seeds = HashMap::new();
    let block_bytes = options.block_kib << 10;
    let end = Instant::now() + options.seconds;
    for number in (1..).take_while(|_| Instant::now() < end) {
        let block = random.below((options.file_mib << 20) / block_bytes);
        let seed = worker.seed_of(number);
        let began = Instant::now();
        worker.write(&mut file, seed, block * block_bytes..(block + 1) * block_bytes).await?;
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
pub fn run<T: Target>(target: &T, options: &Options, common: &DataArgs) -> anyhow::Result<Report> {
    let file_bytes = options.file_mib << 20;
    let block_bytes = options.block_kib << 10;
    let clients = Clients { share_connection: true, ..common.clients(options.clients) };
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
    run.end(serde_json::json!({"rows": [row]}))
}

/// Adds the run on another target to a report. The latencies of the report stay those of the first run.
pub fn join(mut report: Report, other: Report) -> Report {
    let rows = [&report, &other].into_iter().flat_map(|run| run.get::<Vec<Row>>("rows")).collect::<Vec<_>>();
    report.set("rows", rows);
    report.add_counts(&other);
    report.phases.extend(other.phases);
    report.sum_up();
    report
}

/// Returns the result for people.
pub fn page(report: &Report) -> Page {
    let rows: Vec<Row> = report.get("rows");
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
