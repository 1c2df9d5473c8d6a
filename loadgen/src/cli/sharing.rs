//! Arguments of the experiments in which clients meet each other.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, value_parser};
use pando_grammar::duration::{self, DAY, MILLISECOND, SECOND};

use super::{TargetName, publish};
use crate::two_mounts::Row;
use crate::{many_clients, two_mounts};

#[derive(Args)]
pub(super) struct TwoMountsArgs {
    /// A directory on one mount. The work is in a new directory below it, which is removed at the end.
    #[arg(value_parser = pando_grammar::path::parser())]
    first: PathBuf,
    /// That directory on another mount.
    #[arg(value_parser = pando_grammar::path::parser())]
    second: PathBuf,
    /// The work to measure.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Row::Shared, Row::Polled, Row::Loader, Row::Large])]
    rows: Vec<Row>,
    /// Duration of each measurement of a rate.
    #[arg(long, default_value = "4", value_parser = duration::within(SECOND, MILLISECOND..=DAY))]
    seconds: Duration,
    /// Number of files that the loader reads.
    #[arg(long, default_value_t = 31_000, value_parser = value_parser!(u64).range(1..=100_000_000))]
    loader_files: u64,
    /// Number of files in the large directory. The small one has a tenth of them.
    #[arg(long, default_value_t = 200_000, value_parser = value_parser!(u64).range(10..=100_000_000))]
    large_files: u64,
    /// Writes the report as JSON at the end of the run.
    #[arg(long, value_name = "FILE", value_parser = pando_grammar::path::parser())]
    json: Option<PathBuf>,
}

impl TwoMountsArgs {
    pub(super) fn run(self) -> anyhow::Result<ExitCode> {
        let Self { first, second, rows, seconds, loader_files, large_files, json } = self;
        let options =
            two_mounts::Options { mounts: [first, second], rows, duration: seconds, loader_files, large_files };
        let (report, page) = two_mounts::run(&options)?;
        pando_rpc::say!("{}", page.plain().trim_end());
        publish(&report, json.as_deref())
    }
}

#[derive(Args)]
pub(super) struct ManyClientsArgs {
    /// A running cluster: `pando:HOST:PORT[,HOST:PORT]`
    #[arg(long)]
    target: TargetName,
    /// Process id of the leading mon, to report its CPU time.
    #[arg(long)]
    mon_pid: Option<u32>,
    /// Numbers of idle sessions. The mons accept 4,000 from one address, unless they run on this machine's loopback address.
    #[arg(long, value_delimiter = ',', default_values_t = [500, 5000], value_parser = value_parser!(u32).range(0..=20_000))]
    sessions: Vec<u32>,
    /// Number of clients that start and end beside each number of sessions.
    #[arg(long, default_value_t = 300, value_parser = value_parser!(u32).range(1..=1_000_000))]
    starts: u32,
    /// Duration of each measurement of the latency.
    #[arg(long, default_value = "2", value_parser = duration::within(SECOND, MILLISECOND..=DAY))]
    seconds: Duration,
    /// Writes the report as JSON at the end of the run.
    #[arg(long, value_name = "FILE", value_parser = pando_grammar::path::parser())]
    json: Option<PathBuf>,
}

impl ManyClientsArgs {
    pub(super) fn run(self) -> anyhow::Result<ExitCode> {
        let TargetName::Pando(mons) = self.target else {
            anyhow::bail!("the experiment needs a running cluster: name it with --target pando:HOST:PORT");
        };
        if let Some(pid) = self.mon_pid.filter(|pid| !PathBuf::from(format!("/proc/{pid}")).exists()) {
            anyhow::bail!("this machine has no process {pid}: name that of the mon, or leave --mon-pid away");
        }
        let mut sessions: Vec<usize> = self.sessions.into_iter().map(|count| count as usize).collect();
        sessions.sort_unstable();
        let options = many_clients::Options {
            mons,
            mon_pid: self.mon_pid,
            sessions,
            starts: self.starts,
            duration: self.seconds,
        };
        let (report, page) = many_clients::run(&options)?;
        pando_rpc::say!("{}", page.plain().trim_end());
        publish(&report, self.json.as_deref())
    }
}
