//! Comparison of Pando with the limits of this machine. All measurements take turns in one run.
//!
//! | figure | measured work |
//! |---|---|
//! | echo | 1 KiB there and back over the stream of metadata operations, no work at the server |
//! | inline read | open + read + close of warm files of 1 KiB with the client library, same server thread |
//! | durable create | create + write + close of new files of 1 KiB with the client library, 1 replica |
//! | synced commits | the records of durable creates, handed to the engine alone, as many in each sync as the durable creates of the same turn had |
//! | grouped commits | the same from as many submitters as clients, none of whom has anything else to do between two commits |
//!
//! Every figure has the same number of clients, each with one request in flight.

mod echo;
mod engine;
pub mod fuse;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use pando_local_cluster::Options as ClusterOptions;
use tokio::sync::Barrier;

use crate::clients;
use crate::content::{generated, mix};
use crate::measure::{Recorder, rate};
use crate::replay::Mismatches;
use crate::report::page::Page;
use crate::report::{Mismatch, PhaseReport, Report};
use crate::target::embedded::Embedded;
use crate::target::pando::Pando;

/// Bytes of an echo, and of a file.
pub const SIZE: usize = 1024;
/// Warm files of each client.
const WARM_FILES: u64 = 64;
/// Number of turns. The measurements take turns, so that other load on the machine affects all of them.
const TURNS: u32 = 3;
const CHECKSUM_TIME: Duration = Duration::from_millis(500);

/// Options of the measurement.
#[derive(Clone, Debug)]
pub struct Options {
    /// Number of clients. Each has one request in flight.
    pub clients: usize,
    /// Number of threads for the clients.
    pub threads: usize,
    /// Duration of each measurement, in seconds.
    pub seconds: f64,
    /// Seed of the file contents.
    pub seed: u64,
    /// The cluster. The number of replicas is always 1.
    pub cluster: ClusterOptions,
}

/// Result of one measurement over all turns.
#[derive(Default)]
pub(crate) struct Figure {
    operations: u64,
    seconds: f64,
}

impl Figure {
    fn rate(&self) -> f64 {
        rate(self.operations, self.seconds)
    }
}

/// One turn of a measurement, with all clients.
pub(crate) struct Turn<'a> {
    options: &'a Options,
    barrier: Barrier,
    limit: Duration,
}

impl<'a> Turn<'a> {
    fn new(options: &'a Options) -> Self {
        let limit = Duration::from_secs_f64(options.seconds / f64::from(TURNS));
        Self { options, barrier: Barrier::new(options.clients), limit }
    }

    /// Runs all clients. Each prepares itself, waits for the others, and counts its requests until the time is over.
    fn run<F, Fut>(&self, figure: &mut Figure, recorder: &mut Recorder, client: F) -> anyhow::Result<()>
    where
        F: Fn(usize) -> Fut + Sync,
        Fut: Future<Output = anyhow::Result<(Recorder, Duration)>>,
    {
        let mut seconds: f64 = 0.0;
        for outcome in clients::run(self.options.clients, self.options.threads, client)? {
            let (one, took) = outcome?;
            figure.operations += one.total();
            recorder.merge(one);
            seconds = seconds.max(took.as_secs_f64());
        }
        figure.seconds += seconds;
        Ok(())
    }
}

/// Runs all measurements.
pub fn run(options: &Options) -> anyhow::Result<Report> {
    anyhow::ensure!(options.clients > 0, "at least one client is needed");
    anyhow::ensure!(options.seconds > 0.0 && options.seconds <= 3600.0, "seconds: more than 0, at most 3600");
    let cluster = Embedded::start(ClusterOptions { osds: 1, replicas: 1, ..options.cluster.clone() })?;
    let target = Pando::new(cluster.mons());
    let mismatches = Mismatches::default();
    let mut recorder = Recorder::default();
    let (mut echo, mut read, mut commit, mut create) =
        (Figure::default(), Figure::default(), Figure::default(), Figure::default());
    let (mut grouped, mut syncs) = (Figure::default(), 0);
    let bytes_verified = AtomicU64::new(0);
    prepare(&target, options)?;
    let store = engine::Store::open(options)?;
    for turn in 0..TURNS {
        echo::measure(&cluster.mons(), options, &mut echo, &mut recorder)?;
        reads(&target, options, &mut read, &mut recorder, &mismatches, &bytes_verified)?;
        let (created, synced) = (create.operations, cluster.syncs());
        creates(&target, options, turn, &mut create, &mut recorder)?;
        let (created, synced) = (create.operations - created, cluster.syncs() - synced);
        syncs += synced;
        // Rounded up, so that the limit is rather too high than too low.
        store.measure_batches(options, turn, created.div_ceil(synced.max(1)), &mut commit, &mut recorder)?;
        store.measure_grouped(options, turn, &mut grouped, &mut recorder)?;
    }
    store.close();
    let mut report = Report::new("floor", "pando (embedded, 1 replica)".into(), options.clients);
    report.latencies_us = recorder.latencies();
    for (name, figure) in [
        ("echo", &echo),
        ("inline read", &read),
        ("durable create", &create),
        ("synced commit", &commit),
        ("grouped commit", &grouped),
    ] {
        report.phases.push(PhaseReport::new(name, figure.seconds, figure.operations));
    }
    report.sum_up();
    report.bytes_verified = bytes_verified.into_inner();
    report.bytes_written = create.operations * SIZE as u64;
    mismatches.report(&mut report);
    let ratio = |a: &Figure, b: &Figure| if b.rate() > 0.0 { a.rate() / b.rate() } else { 0.0 };
    for (name, value) in [
        ("echo_ops_per_s", echo.rate()),
        ("inline_read_ops_per_s", read.rate()),
        ("synced_commits_per_s", commit.rate()),
        ("durable_create_ops_per_s", create.rate()),
        ("inline_read_ratio", ratio(&read, &echo)),
        ("grouped_commits_per_s", grouped.rate()),
        ("creates_per_sync", create.operations as f64 / syncs.max(1) as f64),
        ("durable_create_ratio", ratio(&create, &commit)),
        ("durable_create_to_grouped_ratio", ratio(&create, &grouped)),
        ("checksum_mib_per_s", checksum_rate()),
    ] {
        report.extra.insert(name.into(), value.into());
    }
    Ok(report)
}

/// Returns the result for people.
pub fn page(report: &Report) -> Page {
    let number = |name: &str| report.extra.get(name).and_then(serde_json::Value::as_f64).unwrap_or_default();
    let percent = |name: &str| format!("{:.0} %", 100.0 * number(name));
    let row = |what: &str, rate: &str, remark: String| vec![what.to_owned(), format!("{:.0}", number(rate)), remark];
    let of_commits = format!(
        "{} of the synced commits, {} of the grouped ones",
        percent("durable_create_ratio"),
        percent("durable_create_to_grouped_ratio")
    );
    let rows = [
        row("echo", "echo_ops_per_s", String::new()),
        row("inline read", "inline_read_ops_per_s", format!("{} of the echo rate", percent("inline_read_ratio"))),
        row(
            "synced commits",
            "synced_commits_per_s",
            format!("{:.1} creates a sync, as the durable creates had", number("creates_per_sync")),
        ),
        row("grouped commits", "grouped_commits_per_s", "from submitters without any other work".to_owned()),
        row("durable create", "durable_create_ops_per_s", of_commits),
        row("MiB of checksums", "checksum_mib_per_s", String::new()),
    ];
    let mut page = Page::new("The limits of this machine");
    page.table(&["work", "per second", "remark"], &rows);
    page
}

fn warm_path(client: usize, file: u64) -> String {
    format!("/client-{client}/warm-{file}")
}

fn body(options: &Options, client: usize, file: u64) -> Bytes {
    generated(mix(mix(options.seed, client as u64), file), 0, SIZE).into()
}

/// Writes the files that are read later.
fn prepare(target: &Pando, options: &Options) -> anyhow::Result<()> {
    let outcomes = clients::run(options.clients, options.threads, |client| async move {
        let session = target.connect(client).await?;
        session.create_dir(format!("/client-{client}")).await?;
        for file in 0..WARM_FILES {
            session.write_bytes(warm_path(client, file), body(options, client, file)).await?;
        }
        session.close().await?;
        anyhow::Ok(())
    })?;
    outcomes.into_iter().collect()
}

fn reads(
    target: &Pando,
    options: &Options,
    figure: &mut Figure,
    recorder: &mut Recorder,
    mismatches: &Mismatches,
    verified: &AtomicU64,
) -> anyhow::Result<()> {
    let turn = Turn::new(options);
    let one = &turn;
    turn.run(figure, recorder, |client| async move {
        let session = target.connect(client).await?;
        let files: Vec<(String, Bytes)> =
            (0..WARM_FILES).map(|file| (warm_path(client, file), body(options, client, file))).collect();
        // The first read opens the stream, so it is not measured.
        session.read(&files[0].0).await?;
        one.barrier.wait().await;
        let mut recorder = Recorder::default();
        let start = Instant::now();
        for (path, expected) in files.iter().cycle() {
            let began = Instant::now();
            let got = session.read(path).await?;
            recorder.ended("inline_read", began);
            verified.fetch_add(got.len() as u64, Ordering::Relaxed);
            if got != *expected {
                let (expected, got) = ("the content written".to_owned(), format!("{} other bytes", got.len()));
                mismatches.add(Mismatch { client, line: 0, operation: format!("read {path}"), expected, got });
            }
            if start.elapsed() >= one.limit {
                break;
            }
        }
        let took = start.elapsed();
        session.close().await?;
        Ok((recorder, took))
    })
}

fn creates(
    target: &Pando,
    options: &Options,
    number: u32,
    figure: &mut Figure,
    recorder: &mut Recorder,
) -> anyhow::Result<()> {
    let turn = Turn::new(options);
    let one = &turn;
    turn.run(figure, recorder, |client| async move {
        let session = target.connect(client).await?;
        let data = body(options, client, u64::from(number));
        session.create_dir(format!("/client-{client}/new-{number}")).await?;
        one.barrier.wait().await;
        let mut recorder = Recorder::default();
        let start = Instant::now();
        for file in 0_u64.. {
            let path = format!("/client-{client}/new-{number}/{file}");
            let began = Instant::now();
            session.write_bytes(&path, data.clone()).await?;
            recorder.ended("durable_create", began);
            if start.elapsed() >= one.limit {
                break;
            }
        }
        let took = start.elapsed();
        session.close().await?;
        Ok((recorder, took))
    })
}

/// Measures CRC32C over blocks of 1 MiB in one thread, in MiB/s.
fn checksum_rate() -> f64 {
    let block = generated(1, 0, 1 << 20);
    let start = Instant::now();
    let mut blocks = 0;
    let mut sum = 0;
    while start.elapsed() < CHECKSUM_TIME {
        sum = std::hint::black_box(crc32c::crc32c_append(sum, &block));
        blocks += 1;
    }
    rate(blocks, start.elapsed().as_secs_f64())
}
