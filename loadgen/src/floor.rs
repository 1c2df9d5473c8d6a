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
use pando_proto::checksum::crc32c_append;
use tokio::sync::Barrier;

use crate::clients;
use crate::content::{generated, mix};
use crate::measure::{Recorder, rate};
use crate::mismatches::Mismatches;
use crate::report::page::Page;
use crate::report::{PhaseReport, Report};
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
    latencies: Recorder,
}

/// The requests of one client in one turn, and the time that they took.
type Counted = anyhow::Result<(Recorder, Duration)>;

impl Figure {
    fn rate(&self) -> f64 {
        rate(self.operations, self.seconds)
    }

    /// Adds a turn of clients that have worked side by side.
    fn add(&mut self, clients: Vec<Counted>) -> anyhow::Result<()> {
        let mut longest = Duration::ZERO;
        for client in clients {
            let (latencies, took) = client?;
            self.operations += latencies.total();
            self.latencies.merge(latencies);
            longest = longest.max(took);
        }
        self.seconds += longest.as_secs_f64();
        Ok(())
    }

    /// Runs a turn with all clients. Each prepares itself, and then calls [`Turn::repeat`].
    fn run(&mut self, options: &Options, client: impl AsyncFn(usize, &Turn) -> Counted + Sync) -> anyhow::Result<()> {
        let turn = Turn::new(options);
        self.add(clients::run(options.clients, options.threads, |number| client(number, &turn))?)
    }
}

/// One turn of a measurement, with all clients.
pub(crate) struct Turn {
    barrier: Barrier,
    limit: Duration,
}

impl Turn {
    fn new(options: &Options) -> Self {
        let limit = Duration::from_secs_f64(options.seconds / f64::from(TURNS));
        Self { barrier: Barrier::new(options.clients), limit }
    }

    /// Waits for the other clients, and makes numbered requests until the time is over.
    async fn repeat(&self, mut request: impl AsyncFnMut(u64, &mut Recorder) -> anyhow::Result<()>) -> Counted {
        self.barrier.wait().await;
        let mut recorder = Recorder::default();
        let start = Instant::now();
        for number in 0.. {
            request(number, &mut recorder).await?;
            if start.elapsed() >= self.limit {
                break;
            }
        }
        Ok((recorder, start.elapsed()))
    }
}

/// Runs all measurements.
pub fn run(options: &Options) -> anyhow::Result<Report> {
    anyhow::ensure!(options.clients > 0, "at least one client is needed");
    anyhow::ensure!(options.seconds > 0.0 && options.seconds <= 3600.0, "seconds: more than 0, at most 3600");
    let cluster = Embedded::start(ClusterOptions { osds: 1, replicas: 1, ..options.cluster.clone() })?;
    let mons = cluster.mons();
    let target = Pando::new(&mons);
    let [mut echo, mut read, mut commit, mut create, mut grouped]: [Figure; 5] = Default::default();
    let mut syncs = 0;
    prepare(&target, options)?;
    let files = Files { target, options, mismatches: Mismatches::default(), bytes_verified: AtomicU64::new(0) };
    let store = engine::Store::open(options)?;
    for number in 0..TURNS {
        echo.run(options, async |client, turn| echo::measure(&mons, client, turn).await)?;
        read.run(options, async |client, turn| reads(&files, client, turn).await)?;
        let (created, synced) = (create.operations, cluster.syncs());
        create.run(options, async |client, turn| creates(&files, number, client, turn).await)?;
        let (created, synced) = (create.operations - created, cluster.syncs() - synced);
        syncs += synced;
        // Rounded up, so that the limit is rather too high than too low.
        store.measure_batches(options, number, created.div_ceil(synced.max(1)), &mut commit)?;
        store.measure_grouped(options, number, &mut grouped)?;
    }
    store.close();
    let mut report = Report::new("floor", "pando (embedded, 1 replica)".into(), options.clients);
    for (name, figure) in [
        ("echo", &echo),
        ("inline read", &read),
        ("durable create", &create),
        ("synced commit", &commit),
        ("grouped commit", &grouped),
    ] {
        report.phases.push(PhaseReport::new(name, figure.seconds, figure.operations));
        report.latencies_us.extend(figure.latencies.latencies());
    }
    report.sum_up();
    report.bytes_verified = files.bytes_verified.into_inner();
    report.bytes_written = create.operations * SIZE as u64;
    files.mismatches.report(&mut report);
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
        report.set(name, value);
    }
    Ok(report)
}

/// Returns the result for people.
pub fn page(report: &Report) -> Page {
    let number = |name: &str| report.get::<f64>(name);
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

/// The files of the clients, and the results of their checks.
struct Files<'o> {
    target: Pando,
    options: &'o Options,
    mismatches: Mismatches,
    bytes_verified: AtomicU64,
}

async fn reads(files: &Files<'_>, client: usize, turn: &Turn) -> Counted {
    let session = files.target.connect(client).await?;
    let warm: Vec<_> =
        (0..WARM_FILES).map(|file| (warm_path(client, file), body(files.options, client, file))).collect();
    // The first read opens the stream, so it is not measured.
    session.read(&warm[0].0).await?;
    let reading = turn.repeat(async |number, recorder| {
        let (path, expected) = &warm[(number % WARM_FILES) as usize];
        let began = Instant::now();
        let got = session.read(path).await?;
        recorder.ended("inline_read", began);
        files.bytes_verified.fetch_add(got.len() as u64, Ordering::Relaxed);
        if got != *expected {
            let got = format!("{} other bytes", got.len());
            files.mismatches.of(client).wrong(format!("read {path}"), "the content written", got);
        }
        Ok(())
    });
    let counted = reading.await?;
    session.close().await?;
    Ok(counted)
}

async fn creates(files: &Files<'_>, number: u32, client: usize, turn: &Turn) -> Counted {
    let session = files.target.connect(client).await?;
    let data = body(files.options, client, u64::from(number));
    session.create_dir(format!("/client-{client}/new-{number}")).await?;
    let creating = turn.repeat(async |file, recorder| {
        let path = format!("/client-{client}/new-{number}/{file}");
        let began = Instant::now();
        session.write_bytes(&path, data.clone()).await?;
        recorder.ended("durable_create", began);
        Ok(())
    });
    let counted = creating.await?;
    session.close().await?;
    Ok(counted)
}

/// Measures CRC32C over blocks of 1 MiB in one thread, in MiB/s.
fn checksum_rate() -> f64 {
    let block = generated(1, 0, 1 << 20);
    let start = Instant::now();
    let mut blocks = 0;
    let mut sum = 0;
    while start.elapsed() < CHECKSUM_TIME {
        sum = std::hint::black_box(crc32c_append(sum, &block));
        blocks += 1;
    }
    rate(blocks, start.elapsed().as_secs_f64())
}
