//! Arguments of `loadgen cold` and `loadgen delay`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum as _, value_parser};
use pando_grammar::duration::{self, MILLISECOND, SECOND};
use pando_local_cluster::process::program;

use crate::cold::{self, Row};
use crate::delay::FarNetwork;

#[derive(Args)]
pub(super) struct ColdArgs {
    /// The work to measure [default: all; `import` only with --venv].
    #[arg(long, value_enum, value_delimiter = ',')]
    rows: Vec<Row>,
    /// Delay between the mounts and the cluster, in each direction.
    #[arg(long, default_value = "2ms", value_parser = duration::within(MILLISECOND, Duration::ZERO..=SECOND / 5))]
    delay: Duration,
    /// The program for the daemons and the mounts, such as that of another release [default: the one beside loadgen].
    #[arg(long, value_name = "FILE", value_parser = pando_grammar::path::parser())]
    pando: Option<PathBuf>,
    /// A Python environment with numpy and requests: `python3 -m venv DIR; DIR/bin/pip install numpy requests`.
    #[arg(long, value_name = "DIR", value_parser = pando_grammar::path::parser())]
    venv: Option<PathBuf>,
    /// Number of files in the dataset for random reads.
    #[arg(long, default_value_t = 200_000, value_parser = value_parser!(u64).range(100..=100_000_000))]
    random_files: u64,
    /// Number of files in the dataset that is read twice.
    #[arg(long, default_value_t = 80_000, value_parser = value_parser!(u64).range(1..=100_000_000))]
    pass_files: u64,
    /// Directory for the data of the cluster. They are in a subdirectory, which is removed at the end [default: the
    /// system's temporary directory].
    #[arg(long, value_name = "DIR", value_parser = pando_grammar::path::parser())]
    data: Option<PathBuf>,
    /// Writes the report as JSON at the end of the run.
    #[arg(long, value_name = "FILE", value_parser = pando_grammar::path::parser())]
    json: Option<PathBuf>,
}

impl ColdArgs {
    pub(super) fn run(self) -> anyhow::Result<ExitCode> {
        let Self { mut rows, delay, pando, venv, random_files, pass_files, data, json } = self;
        if let Some(venv) = &venv {
            let shown = venv.display();
            anyhow::ensure!(
                venv.join("bin/python").exists(),
                "{shown} is no Python environment: run `python3 -m venv {shown}`"
            );
        } else {
            anyhow::ensure!(
                !rows.contains(&Row::Import),
                "the row `import` needs a Python environment: add --venv DIR"
            );
        }
        // Each row runs once, because it creates its files.
        let is_chosen =
            |row: &Row| if rows.is_empty() { *row != Row::Import || venv.is_some() } else { rows.contains(row) };
        rows = Row::value_variants().iter().copied().filter(is_chosen).collect();
        let pando = std::path::absolute(pando.map_or_else(|| program("pando"), Ok)?)?;
        anyhow::ensure!(pando.is_file(), "{} is no program: name the file `pando` with --pando", pando.display());
        let data = data.map(std::path::absolute).transpose()?;
        let (report, page) = cold::run(&cold::Options { pando, rows, delay, venv, random_files, pass_files, data })?;
        pando_rpc::say!("{}", page.plain().trim_end());
        super::publish(&report, json.as_deref())
    }
}

#[derive(Args)]
pub(super) struct DelayArgs {
    /// The servers that the clients reach, as IP:PORT.
    #[arg(required = true)]
    servers: Vec<SocketAddr>,
    /// Delay in each direction.
    #[arg(long, default_value = "1ms", value_parser = duration::within(MILLISECOND, Duration::ZERO..=SECOND))]
    delay: Duration,
}

impl DelayArgs {
    pub(super) fn run(self) -> anyhow::Result<ExitCode> {
        let network = FarNetwork::start()?;
        network.set_delay(self.delay);
        for server in self.servers {
            network.forward(server, false)?;
        }
        pando_rpc::say!("{}", network.namespace().display());
        // A signal ends the process.
        loop {
            std::thread::park();
        }
    }
}
