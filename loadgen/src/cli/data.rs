//! Arguments of the workloads with large files.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, value_parser};
use pando_grammar::duration::{self, DAY, MILLISECOND, SECOND};
use pando_grammar::size::{self, KIB, MIB};
use pando_local_cluster::EngineKind;

use super::{ClusterArgs, TargetArgs, Workload};
use crate::data::{Clients, fill, random_write, stream};
use crate::report::Report;
use crate::report::page::Page;
use crate::target::Target;

#[derive(Args)]
pub(super) struct CommonArgs {
    /// Seed of the file contents.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Writes the report as a web page. The page needs no network.
    #[arg(long, value_name = "FILE", value_parser = pando_grammar::path::parser())]
    html: Option<PathBuf>,
    #[command(flatten)]
    pub(super) target: TargetArgs,
}

impl CommonArgs {
    fn clients(&self, count: u32) -> Clients {
        Clients { count: count as usize, threads: self.target.threads(), seed: self.seed, share_connection: false }
    }

    fn run(&self, workload: &impl Workload, page: fn(&Report) -> Page) -> anyhow::Result<ExitCode> {
        self.finish(&self.target.measure(workload, &self.target.cluster)?, page)
    }

    fn finish(&self, report: &Report, page: fn(&Report) -> Page) -> anyhow::Result<ExitCode> {
        self.target.output.finish_with(report, &page(report), self.html.as_deref())
    }
}

#[derive(Args)]
pub(super) struct StreamArgs {
    /// Number of clients. Each has one write in flight.
    #[arg(long, default_value_t = 8, value_parser = value_parser!(u32).range(1..=1024))]
    clients: u32,
    /// Size of each client's file.
    #[arg(long, default_value_t = 128, value_parser = size::within(MIB, 1..=1 << 30))]
    file_mib: u64,
    /// Size of one write.
    #[arg(long, default_value_t = 1024, value_parser = size::within(KIB, 1..=64 << 10))]
    block_kib: u64,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

impl StreamArgs {
    pub(super) fn run(self) -> anyhow::Result<ExitCode> {
        self.common.run(&self, stream::page)
    }
}

impl Workload for StreamArgs {
    fn run<T: Target>(&self, target: &T) -> anyhow::Result<Report> {
        let clients = self.common.clients(self.clients);
        stream::run(
            target,
            &stream::Options { clients, file_bytes: self.file_mib << 20, block_bytes: self.block_kib << 10 },
        )
    }
}

#[derive(Args)]
pub(super) struct RandomWriteArgs {
    /// Number of writes in flight. They share one connection, and each has its own file.
    #[arg(long, default_value_t = 64, value_parser = value_parser!(u32).range(1..=1024))]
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
    engines: Vec<EngineKind>,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

impl RandomWriteArgs {
    pub(super) fn run(self) -> anyhow::Result<ExitCode> {
        let target = &self.common.target;
        let measure =
            |engine: &EngineKind| target.measure(&self, &ClusterArgs { engine: *engine, ..target.cluster.clone() });
        match self
            .engines
            .iter()
            .map(measure)
            .collect::<anyhow::Result<Vec<_>>>()?
            .into_iter()
            .reduce(random_write::join)
        {
            Some(report) => self.common.finish(&report, random_write::page),
            None => self.common.run(&self, random_write::page),
        }
    }
}

impl Workload for RandomWriteArgs {
    fn run<T: Target>(&self, target: &T) -> anyhow::Result<Report> {
        let options = random_write::Options {
            clients: Clients { share_connection: true, ..self.common.clients(self.clients) },
            file_bytes: self.file_mib << 20,
            block_bytes: self.block_kib << 10,
            duration: self.seconds,
        };
        random_write::run(target, &options)
    }
}

#[derive(Args)]
pub(super) struct FillArgs {
    /// Number of clients. Each has one write in flight.
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u32).range(1..=1024))]
    clients: u32,
    /// Size of the files.
    #[arg(long, default_value_t = 8, value_parser = size::within(MIB, 1..=1 << 16))]
    file_mib: u64,
    /// The target counts as full when it has refused all files of a client for this time.
    #[arg(long, default_value = "10", value_parser = duration::within(SECOND, Duration::ZERO..=DAY))]
    patience_seconds: Duration,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

impl FillArgs {
    pub(super) fn run(self) -> anyhow::Result<ExitCode> {
        self.common.run(&self, fill::page)
    }
}

impl Workload for FillArgs {
    fn run<T: Target>(&self, target: &T) -> anyhow::Result<Report> {
        let clients = self.common.clients(self.clients);
        fill::run(target, &fill::Options { clients, file_bytes: self.file_mib << 20, patience: self.patience_seconds })
    }
}
