//! Options of `experiment inline-limit`.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use pando_grammar::size::{self, KIB, MIB};

use super::{ClusterArgs, OutputArgs};
use crate::inline_limit::{self, Workload};
use crate::trace;

/// Limits in KiB, budgets in MiB, and the scale of a full run.
const FULL: (&[u64], &[u64], f64) = (&[0, 1, 4, 16, 64, 128, 256], &[4, 16, 64], 1.0);
/// Limits in KiB, budgets in MiB, and the scale of a run with `--quick`.
const QUICK: (&[u64], &[u64], f64) = (&[0, 4, 64, 256], &[4, 64], 0.5);

#[derive(Args)]
#[command(
    mut_arg("osds", |arg| arg.default_value("1")),
    mut_arg("replicas", |arg| arg.default_value("1")),
    mut_arg("mds_cache_mib", |arg| arg.hide(true)),
    mut_arg("inline_limit", |arg| arg.hide(true))
)]
pub(super) struct InlineLimitArgs {
    /// Largest files that are kept with their inodes, in KiB [default: 0,1,4,16,64,128,256].
    #[arg(long, value_name = "KIB", value_delimiter = ',', value_parser = size::within(KIB, 0..=256))]
    limits: Vec<u64>,
    /// Cache budgets of the rank, in MiB [default: 4,16,64].
    #[arg(long, value_name = "MIB", value_delimiter = ',', value_parser = size::within(MIB, 1..=1 << 20))]
    budgets: Vec<u64>,
    /// Workloads of the clients.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Workload::ALL)]
    workloads: Vec<Workload>,
    /// Factor for the number of files [default: 1].
    #[arg(long)]
    pub(super) scale: Option<f64>,
    /// Takes about 3 minutes: limits 0,4,64,256, budgets 4,64, and scale 0.5, where they are not given.
    #[arg(long)]
    quick: bool,
    /// Clients of all workloads except the kernel trace.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=65536))]
    clients: u32,
    /// Trace of the workload `kernel`: `kernel-small`, `kernel-medium` or a file.
    #[arg(long, default_value = "kernel-small")]
    trace: trace::Source,
    /// Sizes, contents and orders follow from it.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Writes the result as a page with charts that opens without a network.
    #[arg(long, value_name = "FILE", value_parser = pando_grammar::path::parser())]
    html: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The given numbers in order, or the default ones.
fn numbers(mut given: Vec<u64>, default: &[u64]) -> Vec<u64> {
    given.sort_unstable();
    given.dedup();
    if given.is_empty() { default.to_vec() } else { given }
}

impl InlineLimitArgs {
    pub(super) fn run(mut self) -> anyhow::Result<ExitCode> {
        let (limits, budgets, scale) = if self.quick { QUICK } else { FULL };
        self.workloads.sort_unstable();
        self.workloads.dedup();
        let options = inline_limit::Options {
            workloads: self.workloads,
            budgets_mib: numbers(self.budgets, budgets),
            limits_kib: numbers(self.limits, limits),
            clients: self.clients as usize,
            threads: self.output.client_threads.into(),
            scale: self.scale.unwrap_or(scale),
            seed: self.seed,
            trace: trace::load(&self.trace)?,
            cluster: self.cluster.options(),
            label: self.cluster.label(),
        };
        let (report, page) = inline_limit::run(&options)?;
        self.output.finish_with(&report, &page, self.html.as_deref())
    }
}
