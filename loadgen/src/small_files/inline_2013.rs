//! The experiment of 2013: a new client reads small files, with inline bodies and with bodies in objects. The files are
//! read one after the other as in 2013, and also in batches, as a client with a library for small files does. All reads
//! of a batch run at the same time. So objects are read in parallel too.
//!
//! Each measurement has a new client without connection, map and cache, and includes the time to connect. The servers
//! keep their caches, which are the same for both columns. With `cold_mds`, the metadata server is killed and started
//! again before each measurement.

use std::time::Instant;

use anyhow::Context as _;
use loadgen_harness::runtime::Runtime;
use pando_local_cluster::Options as ClusterOptions;
use serde::Serialize;

use crate::content::mix;
use crate::mismatches::Mismatches;
use crate::report::page::Page;
use crate::report::{PhaseReport, Report};
use crate::target::embedded::Embedded;
use crate::target::pando::Pando;
use crate::target::{Body, Session, Target};

/// Numbers of files, as in 2013.
pub const FILES: [usize; 3] = [1000, 2000, 3000];
const SIZE: u64 = 1024;
/// Number of repetitions. The fastest one counts, because other processes use the machine too.
const READINGS: usize = 3;
pub(crate) const INLINE_LIMIT: u64 = 4096;
/// Number of files in one call of `read_many`.
const BATCH: usize = 64;

/// Row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Row {
    /// Number of files.
    pub files: usize,
    /// Seconds with bodies in objects.
    pub without_seconds: f64,
    /// Seconds with inline bodies.
    pub with_seconds: f64,
    /// Seconds with bodies in objects, in batches of 64.
    pub batched_without_seconds: f64,
    /// Seconds with inline bodies, in batches of 64.
    pub batched_with_seconds: f64,
}

impl Row {
    fn new(files: usize, without: Timing, with: Timing) -> Self {
        Self {
            files,
            without_seconds: without.sequential,
            with_seconds: with.sequential,
            batched_without_seconds: without.batched,
            batched_with_seconds: with.batched,
        }
    }

    fn phases(&self) -> [PhaseReport; 4] {
        let files = self.files;
        let phase = |name: String, seconds| PhaseReport::new(name, seconds, files as u64);
        [
            phase(format!("read {files} without"), self.without_seconds),
            phase(format!("read {files} with"), self.with_seconds),
            phase(format!("read_many {files} without"), self.batched_without_seconds),
            phase(format!("read_many {files} with"), self.batched_with_seconds),
        ]
    }
}

/// Seconds to read a number of files, one after the other and in batches.
#[derive(Clone, Copy, Debug)]
struct Timing {
    sequential: f64,
    batched: f64,
}

/// Way to read files.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Manner {
    OneByOne,
    Batched,
}

/// Runs the experiment on two new clusters.
pub fn run(cluster: &ClusterOptions, seed: u64, cold_mds: bool) -> anyhow::Result<Report> {
    run_with(cluster, seed, cold_mds, &FILES)
}

/// Runs the experiment with other numbers of files.
pub fn run_with(cluster: &ClusterOptions, seed: u64, cold_mds: bool, counts: &[usize]) -> anyhow::Result<Report> {
    let mismatches = Mismatches::default();
    let mut report = Report::new("small-files", "pando (embedded)".into(), 1);
    let experiment = Experiment { seed, cold_mds, counts, mismatches: &mismatches };
    let (without, bytes) = experiment.column(cluster, 0)?;
    report.bytes_verified += bytes;
    let (with, bytes) = experiment.column(cluster, INLINE_LIMIT)?;
    report.bytes_verified += bytes;
    let columns = without.into_iter().zip(with);
    let rows: Vec<Row> =
        counts.iter().zip(columns).map(|(files, (without, with))| Row::new(*files, without, with)).collect();
    report.phases.extend(rows.iter().flat_map(Row::phases));
    report.sum_up();
    mismatches.report(&mut report);
    report.set("experiment", "inline-2013");
    report.set("cold", if cold_mds { "client and mds" } else { "client" });
    report.set("rows", &rows);
    Ok(report)
}

/// Returns the result for people.
pub fn page(report: &Report) -> Page {
    let cold: String = report.get("cold");
    let cells = |row: &serde_json::Value| {
        let number = |name: &str| row.get(name).and_then(serde_json::Value::as_f64).unwrap_or_default();
        let mut cells = vec![number("files").to_string()];
        for prefix in ["", "batched_"] {
            let [without, with] = ["without", "with"].map(|way| number(&format!("{prefix}{way}_seconds")));
            cells.extend([format!("{without:.3}"), format!("{with:.3}"), format!("{:.2}", without / with)]);
        }
        cells
    };
    let rows: Vec<_> = report.get::<Vec<serde_json::Value>>("rows").iter().map(cells).collect();
    let mut page = Page::new("Small files with and without inline bodies");
    page.line(&format!("seconds to read files of 1 KB, one after the other and {BATCH} in a call (cold: {cold})"));
    page.table(&["files", "without inline", "with inline", "ratio", "batched without", "batched with", "ratio"], &rows);
    page
}

struct Experiment<'a> {
    seed: u64,
    cold_mds: bool,
    counts: &'a [usize],
    mismatches: &'a Mismatches,
}

impl Experiment<'_> {
    /// Returns the seconds for each number of files, and the number of compared bytes.
    fn column(&self, cluster: &ClusterOptions, inline_limit: u64) -> anyhow::Result<(Vec<Timing>, u64)> {
        // Each column has its own cluster.
        let options = ClusterOptions { inline_limit: Some(inline_limit), ..cluster.clone() };
        let mut cluster = Embedded::start(options)?;
        let target = Pando::new(cluster.mons());
        let runtime = Runtime::new()?;
        let mut timings = Vec::new();
        let mut bytes = 0;
        runtime.block_on(write(&target, self.seed, self.counts)).context("cannot write the files")?;
        for files in self.counts.iter().copied() {
            let mut best = |manner| -> anyhow::Result<f64> {
                let mut best = f64::INFINITY;
                for _ in 0..READINGS {
                    if self.cold_mds {
                        cluster.restart_mds()?;
                    }
                    let start = Instant::now();
                    bytes += runtime.block_on(read(&target, self.seed, files, manner, self.mismatches))?;
                    best = best.min(start.elapsed().as_secs_f64());
                }
                Ok(best)
            };
            timings.push(Timing { sequential: best(Manner::OneByOne)?, batched: best(Manner::Batched)? });
        }
        Ok((timings, bytes))
    }
}

/// Creates a directory for each number of files.
pub(crate) async fn write(target: &Pando, seed: u64, counts: &[usize]) -> anyhow::Result<()> {
    let mut session = target.session(0).await?;
    session.make_root().await?;
    for files in counts.iter().copied() {
        session.mkdir(&format!("files-{files}"), 0o755).await?;
        let all: Vec<_> = (0..files).map(|file| (path(files, file), body(seed, files, file))).collect();
        for outcome in session.create_many(&all, 0o644).await {
            outcome?;
        }
    }
    Ok(session.end().await?)
}

/// Lets a new client read one of these directories. Returns the number of compared bytes.
pub(crate) async fn read(
    target: &impl Target,
    seed: u64,
    files: usize,
    manner: Manner,
    mismatches: &Mismatches,
) -> anyhow::Result<u64> {
    let mut session = target.session(0).await?;
    let checks = mismatches.of(0);
    let mut bytes = 0;
    match manner {
        Manner::OneByOne => {
            for file in 0..files {
                let path = path(files, file);
                bytes += checks.read(&path, body(seed, files, file), Ok(session.read_file(&path).await?))?;
            }
        }
        Manner::Batched => {
            for first in (0..files).step_by(BATCH) {
                let range = first..files.min(first + BATCH);
                let paths: Vec<String> = range.clone().map(|file| path(files, file)).collect();
                for ((file, path), got) in range.zip(&paths).zip(session.read_many(&paths).await) {
                    bytes += checks.read(path, body(seed, files, file), Ok(got?))?;
                }
            }
        }
    }
    Ok(bytes)
}

fn path(files: usize, file: usize) -> String {
    format!("files-{files}/{file}")
}

fn body(seed: u64, files: usize, file: usize) -> Body {
    Body { seed: mix(mix(seed, files as u64), file as u64), size: SIZE }
}
