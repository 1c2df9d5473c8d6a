//! Workloads with large files, and what they have in common. Each runs in phases; a phase begins when all clients have
//! ended the one before.

pub mod fill;
pub mod random_write;
pub mod stream;
mod usage;
mod worker;

use std::path::PathBuf;
use std::time::Instant;

use anyhow::Context as _;

use self::worker::Worker;
use crate::cli::TargetArgs;
use crate::clients;
use crate::measure::{Recorder, Span};
use crate::mismatches::Mismatches;
use crate::report::{PhaseReport, Report};
use crate::target::{Outcome, Session as _, Target};

const MIB: f64 = 1_048_576.0;

/// Options that the workloads have in common.
#[derive(clap::Args)]
pub struct DataArgs {
    /// Seed of the file contents.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Writes the report as a self-contained web page.
    #[arg(long, value_name = "FILE", value_parser = pando_grammar::path::parser())]
    pub(crate) html: Option<PathBuf>,
    /// Size of the files' objects, in bytes [default: the cluster's setting].
    #[arg(long, value_parser = pando_grammar::size::parse)]
    pub(crate) object_size: Option<u64>,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

impl DataArgs {
    fn clients(&self, count: u32) -> Clients {
        Clients { count: count as usize, threads: self.target.threads(), seed: self.seed, share_connection: false }
    }
}

/// The clients of a workload.
#[derive(Clone, Copy, Debug)]
struct Clients {
    /// Number of clients.
    count: usize,
    /// Threads for the clients of a target whose calls do not block.
    threads: usize,
    /// Seed of the file contents.
    seed: u64,
    /// The clients share one connection and one thread, as the writes of one program do.
    share_connection: bool,
}

/// The measurements of one phase.
struct Phase<R> {
    /// The result of each client.
    results: Vec<R>,
    seconds: f64,
    latencies: Recorder,
    /// The end of each write in seconds since the start of the phase, with its bytes, in order.
    writes: Vec<(f64, u64)>,
}

/// A workload that is under way.
struct Run<'t, T> {
    target: &'t T,
    clients: Clients,
    mismatches: Mismatches,
    report: Report,
}

impl<'t, T: Target> Run<'t, T> {
    /// Creates the directories of the clients.
    fn begin(workload: &str, target: &'t T, clients: Clients) -> anyhow::Result<Self> {
        let report = Report::new(workload, target.describe(), clients.count);
        let run = Self { target, clients, mismatches: Mismatches::default(), report };
        let advice = "cannot create the directories client-N: the target has to exist, without those of an earlier run";
        run.on_all_clients(async |worker| worker.session.make_root().await).context(advice)?;
        Ok(run)
    }

    fn on_all_clients<R: Send>(
        &self,
        work: impl AsyncFn(&mut Worker<'_, T::Session>) -> Outcome<R> + Sync,
    ) -> anyhow::Result<Vec<R>> {
        let Clients { count, threads, seed, share_connection } = self.clients;
        let threads = if share_connection { 1 } else { threads };
        let connected = tokio::sync::Barrier::new(count);
        let client = async |number: usize| {
            let session = if share_connection {
                self.target.shared_session(number).await
            } else {
                self.target.session(number).await
            };
            connected.wait().await;
            let mut worker = Worker::new(session?, number, seed, &self.mismatches);
            let result = work(&mut worker).await?;
            worker.session.end().await.map(|()| result)
        };
        let results = clients::run(count, if self.target.blocks() { count } else { threads }, client)?;
        Ok(results.into_iter().collect::<Outcome<_>>()?)
    }

    /// Runs a phase on all clients, and adds it to the report.
    fn phase<R: Send>(
        &mut self,
        name: &str,
        work: impl AsyncFn(&mut Worker<'_, T::Session>) -> Outcome<R> + Sync,
    ) -> anyhow::Result<Phase<R>> {
        let span = Span::default();
        let ended = self.on_all_clients(async |worker| {
            let began = Instant::now();
            let result = work(worker).await?;
            span.add(began);
            Ok((result, began, std::mem::take(&mut worker.tally)))
        });
        let ended = ended.with_context(|| format!("the phase `{name}` has failed"))?;
        let began = ended.iter().map(|(_, began, _)| *began).min().unwrap_or_else(Instant::now);
        let mut phase =
            Phase { results: Vec::new(), seconds: span.seconds(), latencies: Recorder::default(), writes: Vec::new() };
        for (result, _, tally) in ended {
            phase.results.push(result);
            phase.latencies.merge(tally.latencies);
            phase
                .writes
                .extend(tally.writes.iter().map(|(at, bytes)| (at.duration_since(began).as_secs_f64(), *bytes)));
            self.report.bytes_verified += tally.bytes_verified;
        }
        phase.writes.sort_by(|left, right| left.0.total_cmp(&right.0));
        self.report.bytes_written += phase.bytes();
        self.report.latencies_us.extend(phase.latencies.latencies());
        self.report.phases.push(PhaseReport::new(name, phase.seconds, phase.latencies.total()));
        Ok(phase)
    }

    /// Removes the files and the directories of the clients. Returns the report.
    fn end(mut self, figures: impl serde::Serialize) -> anyhow::Result<Report> {
        self.on_all_clients(async |worker| {
            worker.remove_files().await?;
            worker.session.remove_root().await
        })?;
        self.report.sum_up();
        self.mismatches.report(&mut self.report);
        if let serde_json::Value::Object(fields) = serde_json::to_value(figures)? {
            self.report.extra.extend(fields);
        }
        Ok(self.report)
    }
}

impl<R> Phase<R> {
    fn bytes(&self) -> u64 {
        self.writes.iter().map(|(_, bytes)| bytes).sum()
    }
}
