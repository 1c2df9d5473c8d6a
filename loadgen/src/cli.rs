//! Command line of `loadgen`.

mod check;
mod delay;
mod ranks;
mod torture;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand, ValueEnum};
use pando_grammar::duration::{self, DAY, MICROSECOND, MILLISECOND, SECOND};
use pando_grammar::size::{self, MIB};
use pando_local_cluster::{EngineKind, Options as ClusterOptions};

use self::ranks::ExperimentCommand;
use crate::data::{DataArgs, fill, random_write, stream};
use crate::ranks::{failover, migrate, multi_mds, rename};
use crate::replay::acks::Acks;
use crate::report::page::Page;
use crate::report::{Report, counted, rss_bytes};
use crate::small_files::{self, Directories, inline_2013, shared_dir};
use crate::target::embedded::Embedded;
use crate::target::pando::Pando;
use crate::target::posix::Posix;
use crate::trace;
use crate::{cold, compare, floor, grow, inline_limit, many_clients, posts, replay, two_mounts};

/// Generates load on Pando or any mounted file system, and verifies every result and byte.
#[derive(Parser)]
#[command(name = "loadgen", version)]
pub struct Cli {
    /// Credential file for a secured --target cluster [default: $PANDO_CREDENTIAL].
    #[arg(long, global = true, value_name = "FILE")]
    credential: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Replays a recorded kernel build from many clients.
    Replay(ReplayArgs),
    /// Checks that every change acknowledged during `replay --record-acks` survived a crash and restart.
    VerifyAcks(VerifyArgs),
    /// Creates, stats, reads, overwrites, renames, lists and unlinks many small files.
    SmallFiles(SmallFilesArgs),
    /// Measures workloads on two mounts that share directories.
    TwoMounts(WithJson<two_mounts::Options>),
    /// Counts the round trips of everyday programs on fresh mounts with high latency to their cluster.
    ///
    /// Needs root, /dev/fuse, and the packages util-linux and iproute2.
    Cold(WithJson<cold::Options>),
    /// Adds latency between clients and any servers on this machine, until interrupted.
    ///
    /// Prints a file name. Start the clients with `nsenter --net=FILE`. Needs root.
    Delay(delay::DelayArgs),
    /// Measures a client while another floods its rank, and client startup with thousands of open sessions.
    ManyClients(WithJson<many_clients::Options>),
    /// Writes one large file per client, and shows throughput over time and the bytes on each OSD.
    Stream(WithData<stream::Options>),
    /// Overwrites random blocks durably, and shows latency percentiles and the bytes that reach the disk.
    RandomWrite(WithData<random_write::Options>),
    /// Fills the target, deletes everything, and fills it again. Shows throughput by fill level.
    Fill(WithData<fill::Options>),
    /// Repeatedly grows a tree of small files tenfold, on real daemons, and measures the cost at each size.
    Grow(WithJson<grow::Options>),
    /// Measures the limits of this machine, and how close Pando comes to them.
    Floor(FloorArgs),
    /// Runs a fixed experiment, and prints its table.
    #[command(subcommand)]
    Experiment(ExperimentCommand),
    /// Measures how long clients wait while their subtree moves between two ranks.
    Migrate(migrate::Options),
    /// Measures how long paths are unavailable after their rank is killed.
    Failover(failover::Options),
    /// Measures renaming a very large and an empty directory to another rank.
    Rename(rename::Options),
    /// Runs real daemons, mounts and clients under random faults, and checks bytes, stalls and `pando status`.
    ///
    /// Needs root, /dev/fuse, loop devices, and the packages util-linux, mount, e2fsprogs, iproute2 and nftables.
    Torture(WithJson<torture::TortureArgs>),
    /// Runs the clients of `torture` (internal).
    #[command(hide = true)]
    TortureClients,
    /// Prints the ratios of two reports.
    Compare {
        /// The baseline report.
        a: PathBuf,
        /// The report to compare.
        b: PathBuf,
    },
}

/// File system on which a workload runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TargetName {
    /// A cluster in this process.
    Embedded,
    /// A running cluster, with the addresses of its mons.
    Pando(String),
    /// A directory.
    Posix(PathBuf),
}

impl FromStr for TargetName {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once(':') {
            None if text == "pando" => Ok(Self::Embedded),
            Some(("pando", mons)) => Ok(Self::Pando(pando_grammar::address::parse_mons(&[mons])?.join(","))),
            Some(("posix", dir)) if !dir.is_empty() => Ok(Self::Posix(pando_grammar::path::expand_home(dir.as_ref())?)),
            _ => Err("a target is `pando` (a cluster in this process), `pando:HOST:PORT[,HOST:PORT]` or `posix:DIR`"
                .to_owned()),
        }
    }
}

/// Options of the cluster in this process. Other targets ignore them.
#[derive(Args, Clone)]
#[command(next_help_heading = "Cluster in this process")]
pub(crate) struct ClusterArgs {
    /// Number of mons: 1, 3 or 5.
    #[arg(long, default_value_t = 1)]
    mons: u32,
    /// Number of OSDs.
    #[arg(long, default_value_t = 3)]
    osds: u32,
    /// Number of replicas, 1 to 3.
    #[arg(long, default_value_t = 3)]
    replicas: u32,
    /// `fjall`, `file` or `memory`
    #[arg(long, default_value = "fjall")]
    engine: EngineKind,
    /// Cache size of the metadata server, in MiB.
    #[arg(long, default_value_t = 256, value_parser = size::within(MIB, 1..=1 << 30))]
    mds_cache_mib: u64,
    /// Largest file stored with its inode, in bytes [default: the cluster's setting].
    #[arg(long, value_parser = size::parse)]
    inline_limit: Option<u64>,
    /// Only the workloads for large files have this option.
    #[arg(skip)]
    object_size: Option<u64>,
    /// Directory for the cluster's data, in a subdirectory that is deleted afterwards [default: the system's temporary
    /// directory].
    #[arg(long, value_parser = pando_grammar::path::parser())]
    data: Option<PathBuf>,
}

impl ClusterArgs {
    /// Returns the name of the cluster for reports.
    pub(crate) fn label(&self) -> String {
        let counts = [(self.mons, "mon"), (self.osds, "osd"), (self.replicas, "replica")];
        let [mons, osds, replicas] = counts.map(|(number, what)| counted(number, what));
        format!("pando (embedded: {mons}, {osds}, {replicas}, {})", self.engine)
    }

    pub(crate) fn options(&self) -> ClusterOptions {
        ClusterOptions {
            data: self.data.clone(),
            mons: self.mons,
            osds: self.osds,
            replicas: self.replicas,
            engine: self.engine,
            mds_cache_bytes: self.mds_cache_mib << 20,
            inline_limit: self.inline_limit,
            data_pgs: ClusterOptions::suitable_data_pgs(self.osds, self.replicas),
            ..ClusterOptions::default()
        }
    }
}

#[derive(Args)]
struct OutputArgs {
    /// Number of threads for the clients of a Pando target.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    client_threads: u16,
    /// Writes the report as JSON at the end of the run.
    #[arg(long, value_name = "FILE", value_parser = pando_grammar::path::parser())]
    json: Option<PathBuf>,
}

impl OutputArgs {
    fn finish(&self, report: &Report) -> anyhow::Result<ExitCode> {
        publish(report, self.json.as_deref())
    }

    fn finish_with(&self, report: &Report, page: &Page, html: Option<&Path>) -> anyhow::Result<ExitCode> {
        publish_with(report, page, html, self.json.as_deref())
    }
}

/// Options of the experiments that start their own clusters in this process.
#[derive(Args)]
pub(crate) struct ExperimentArgs {
    /// Writes the report as a self-contained web page.
    #[arg(long, value_name = "FILE", value_parser = pando_grammar::path::parser())]
    html: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

impl ExperimentArgs {
    pub(crate) fn threads(&self) -> usize {
        self.output.client_threads.into()
    }

    fn finish(&self, (report, page): (Report, Page)) -> anyhow::Result<ExitCode> {
        self.output.finish_with(&report, &page, self.html.as_deref())
    }
}

/// Arguments of an experiment that has no web page.
#[derive(Args)]
struct WithJson<T: Args> {
    #[command(flatten)]
    options: T,
    /// Writes the report as JSON at the end of the run.
    #[arg(long, value_name = "FILE", value_parser = pando_grammar::path::parser())]
    json: Option<PathBuf>,
}

impl<T: Args> WithJson<T> {
    fn run(&self, experiment: fn(&T) -> anyhow::Result<(Report, Page)>) -> anyhow::Result<ExitCode> {
        let (report, page) = experiment(&self.options)?;
        publish_with(&report, &page, None, self.json.as_deref())
    }
}

/// Arguments of a workload with large files.
#[derive(Args)]
struct WithData<T: Args> {
    #[command(flatten)]
    options: T,
    #[command(flatten)]
    common: DataArgs,
}

impl DataArgs {
    fn finish(&self, report: &Report, page: fn(&Report) -> Page) -> anyhow::Result<ExitCode> {
        self.target.output.finish_with(report, &page(report), self.html.as_deref())
    }
}

/// Publishes a report after the tables of its experiment. The web page is written if a file is named.
fn publish_with(report: &Report, page: &Page, html: Option<&Path>, json: Option<&Path>) -> anyhow::Result<ExitCode> {
    pando_rpc::say!("{}", page.plain().trim_end());
    if let Some(file) = html {
        page.write(file)?;
    }
    publish(report, json)
}

/// Prints a report, and writes its JSON form if a file is named. Returns the exit code of the run.
fn publish(report: &Report, json: Option<&Path>) -> anyhow::Result<ExitCode> {
    report.print();
    if let Some(file) = json {
        report.write(file)?;
    }
    let clean = report.mismatches == 0 && !report.interrupted;
    Ok(if clean { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

#[derive(Args)]
pub(crate) struct TargetArgs {
    /// `pando` (a cluster in this process), `pando:HOST:PORT[,HOST:PORT]` or `posix:DIR`
    #[arg(long, default_value = "pando")]
    target: TargetName,
    /// Process id of the metadata server, to report its memory (`pando:` only).
    #[arg(long)]
    mds_pid: Option<u32>,
    /// Timeout for a Pando client's call, including retries, in seconds.
    #[arg(long, default_value = "60", value_parser = duration::within(SECOND, MILLISECOND..=DAY))]
    deadline: Duration,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Runs a workload on the target that `$args` names, and returns its report. A cluster in this process gets the options
/// `$cluster`. No closure can take both types of targets, so this is a macro.
macro_rules! measure {
    ($args:expr, $cluster:expr, |$target:ident| $workload:expr) => {{
        let args = &$args;
        let cluster = &$cluster;
        let on_directory = |$target: &Posix| $workload;
        let on_pando = |$target: &Pando| $workload;
        let report = match &args.target {
            TargetName::Posix(dir) => on_directory(&Posix::new(dir))?,
            TargetName::Pando(mons) => on_pando(&args.pando(mons))?,
            TargetName::Embedded => {
                let embedded = Embedded::start(cluster.options())?;
                if let Some(bytes) = cluster.object_size {
                    embedded.set("object_size", bytes)?;
                }
                on_pando(&args.pando(embedded.mons()).called(cluster.label()))?
            }
        };
        Report { mds_rss_bytes: args.mds_rss(), ..report }
    }};
    ($args:expr, |$target:ident| $workload:expr) => {
        measure!($args, $args.cluster, |$target| $workload)
    };
}

impl TargetArgs {
    pub(crate) fn threads(&self) -> usize {
        self.output.client_threads.into()
    }

    fn pando(&self, mons: impl Into<String>) -> Pando {
        Pando::new(mons).with_deadline(self.deadline)
    }

    fn mds_rss(&self) -> Option<u64> {
        self.mds_pid.and_then(|pid| rss_bytes(&pid.to_string()))
    }
}

#[derive(Args)]
struct ReplayArgs {
    /// `small`, `medium` or a file.
    #[arg(long, default_value = "medium")]
    trace: trace::Source,
    #[command(flatten)]
    options: replay::Options,
    #[command(flatten)]
    ranks: ranks::RanksArgs,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Args)]
struct VerifyArgs {
    /// The file written by `replay --record-acks`.
    file: PathBuf,
    #[command(flatten)]
    target: TargetArgs,
}

impl Cli {
    /// Reads the command line. Prints help and syntax errors, and ends the process then.
    ///
    /// # Errors
    /// Options contradict each other, or a file could not be written at the end of the run.
    pub fn read() -> anyhow::Result<Self> {
        let matches = Self::command().get_matches();
        let cli = Self::from_arg_matches(&matches).unwrap_or_else(|error| error.format(&mut Self::command()).exit());
        check::check(&cli.command, &matches)?;
        Ok(cli)
    }

    /// Returns true if a stop signal is the normal end of the command, and no interruption.
    pub fn handles_signals(&self) -> bool {
        matches!(self.command, Command::Floor(FloorArgs { fuse: Some(_), .. }))
    }

    /// Runs the command. The exit code is 1 if a result was wrong.
    pub fn run(self) -> anyhow::Result<ExitCode> {
        let credential = pando_grammar::path::choose_credential(self.credential.as_deref());
        crate::network::use_credential(credential.map_err(anyhow::Error::msg)?.as_deref())?;
        match self.command {
            Command::Replay(args) => args.run(),
            Command::VerifyAcks(args) => args.run(),
            Command::SmallFiles(args) => args.run(),
            Command::TwoMounts(args) => args.run(two_mounts::run),
            Command::ManyClients(args) => args.run(many_clients::run),
            Command::Stream(WithData { options, common }) => {
                common.finish(&write_streams(&options, &common)?, stream::page)
            }
            Command::RandomWrite(WithData { options, common }) => {
                common.finish(&write_on_each_engine(&options, &common)?, random_write::page)
            }
            Command::Fill(WithData { options, common }) => common.finish(
                &measure!(common.target, common.cluster(), |target| fill::run(target, &options, &common)),
                fill::page,
            ),
            Command::Grow(args) => args.run(grow::run),
            Command::Cold(args) => args.run(cold::run),
            Command::Delay(args) => args.run(),
            Command::Floor(args) => args.run(),
            Command::Experiment(ExperimentCommand::All(args)) => {
                let (report, page, failure) = posts::run(&args, measure_part)?;
                let code = publish_with(&report, &page, Some(&args.html), args.json.as_deref())?;
                failure.map_or(Ok(code), Err)
            }
            Command::Experiment(ExperimentCommand::MultiMds(args)) => args.common.finish(multi_mds::run(&args)?),
            Command::Experiment(ExperimentCommand::InlineLimit(args)) => args.common.finish(inline_limit::run(&args)?),
            Command::Migrate(args) => args.steady.common.finish(migrate::run(&args)?),
            Command::Failover(args) => args.steady.common.finish(failover::run(&args)?),
            Command::Rename(args) => args.common.finish(rename::run(&args)?),
            Command::Torture(args) => publish(&args.options.run()?, args.json.as_deref()),
            Command::TortureClients => pando_torture::clients::serve().map(|()| ExitCode::SUCCESS),
            Command::Compare { a, b } => {
                pando_rpc::say!("{}", compare::compare(&Report::read(&a)?, &Report::read(&b)?).trim_end());
                Ok(ExitCode::SUCCESS)
            }
        }
    }
}

/// Runs a command line that is a part of `experiment all`.
fn measure_part(words: &[OsString]) -> anyhow::Result<(Report, Page)> {
    let (report, page): (_, fn(&Report) -> Page) = match Cli::try_parse_from(words)?.command {
        Command::Stream(WithData { options, common }) => (write_streams(&options, &common)?, stream::page),
        Command::RandomWrite(WithData { options, common }) => {
            (write_on_each_engine(&options, &common)?, random_write::page)
        }
        Command::Experiment(ExperimentCommand::MultiMds(args)) => return multi_mds::run(&args),
        Command::Experiment(ExperimentCommand::InlineLimit(args)) => return inline_limit::run(&args),
        _ => anyhow::bail!("no post needs this command"),
    };
    let page = page(&report);
    Ok((report, page))
}

impl DataArgs {
    fn cluster(&self) -> ClusterArgs {
        ClusterArgs { object_size: self.object_size, ..self.target.cluster.clone() }
    }
}

fn write_streams(options: &stream::Options, common: &DataArgs) -> anyhow::Result<Report> {
    Ok(measure!(common.target, common.cluster(), |target| stream::run(target, options, common)))
}

fn write_on_each_engine(options: &random_write::Options, common: &DataArgs) -> anyhow::Result<Report> {
    let run = |engine| {
        let cluster = ClusterArgs { engine, ..common.cluster() };
        anyhow::Ok(measure!(common.target, cluster, |target| random_write::run(target, options, common)))
    };
    let mut report = run(options.engines.first().copied().unwrap_or(common.target.cluster.engine))?;
    for engine in options.engines.iter().skip(1) {
        report = random_write::join(report, run(*engine)?);
    }
    Ok(report)
}

impl ReplayArgs {
    fn run(self) -> anyhow::Result<ExitCode> {
        let trace = trace::load(&self.trace)?;
        let threads = self.target.threads();
        let options = replay::Options { threads, trace_name: self.trace.to_string(), ..self.options.clone() };
        ranks::replay(&self, &trace, &options)
    }
}

impl VerifyArgs {
    fn run(self) -> anyhow::Result<ExitCode> {
        anyhow::ensure!(
            self.target.target != TargetName::Embedded,
            "a cluster in this process holds nothing to verify: name a running one with --target pando:HOST:PORT"
        );
        let acks = Acks::read(&self.file)?;
        let trace = trace::load(&acks.header.trace.parse::<trace::Source>()?)?;
        let threads = self.target.threads();
        self.target.output.finish(&measure!(self.target, |target| replay::verify::run(target, &trace, &acks, threads)))
    }
}

/// Options that an experiment sets itself.
const FIXED: [&str; 10] = [
    "files",
    "shared_dir",
    "size",
    "clients",
    "phases",
    "batch",
    "client_threads",
    "deadline",
    "mds_pid",
    "inline_limit",
];

#[derive(Args)]
struct SmallFilesArgs {
    /// Number of files.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    files: u32,
    /// Size of each file, in bytes [default: 1024; with --shared-dir 3901].
    #[arg(long, value_parser = size::within(1, 0..=64 << 20))]
    size: Option<u64>,
    /// Runs the phases twice, with a directory per client and then one shared directory, and compares the rates.
    #[arg(long)]
    shared_dir: bool,
    /// Number of clients. Each works on its share of the files.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=65536))]
    clients: u32,
    /// Phases to run, in order. Without `create` they need the files of an earlier run with the same numbers and seed.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = small_files::Phase::ALL)]
    phases: Vec<small_files::Phase>,
    /// Number of files per create, stat or read call.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    batch: u32,
    /// Seed of the file contents.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Runs a fixed experiment instead, on clusters in this process.
    #[arg(long, value_enum, conflicts_with_all = FIXED)]
    experiment: Option<Experiment>,
    /// Restarts the metadata server before each measurement of the experiment, so that its cache is empty.
    #[arg(long, requires = "experiment")]
    cold_mds: bool,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Experiment {
    /// 1000, 2000 and 3000 files of 1 KB, read by a new client, with and without inline bodies.
    #[value(name = "inline-2013")]
    Inline2013,
}

impl SmallFilesArgs {
    fn run(self) -> anyhow::Result<ExitCode> {
        if self.experiment == Some(Experiment::Inline2013) {
            anyhow::ensure!(
                self.target.target == TargetName::Embedded,
                "the experiment sets up clusters of its own: leave --target out"
            );
            let cluster = self.target.cluster.options();
            let report = inline_2013::run(&cluster, self.seed, self.cold_mds)?;
            return self.target.output.finish_with(&report, &inline_2013::page(&report), None);
        }
        let options = small_files::Options {
            files: self.files as usize,
            size: self.size.unwrap_or(if self.shared_dir { shared_dir::FILE_BYTES } else { 1024 }),
            clients: self.clients as usize,
            threads: self.target.threads(),
            phases: self.phases,
            batch: self.batch as usize,
            seed: self.seed,
            directories: Directories::Small,
        };
        if self.shared_dir {
            let report = measure!(self.target, |target| shared_dir::run(target, &options));
            return self.target.output.finish_with(&report, &shared_dir::page(&report), None);
        }
        self.target.output.finish(&measure!(self.target, |target| small_files::run(target, &options)))
    }
}

#[derive(Args)]
struct FloorArgs {
    /// Instead of measuring, mounts the baseline, an in-memory FUSE file system, on this directory until Ctrl-C or
    /// umount.
    #[arg(long, value_name = "DIR", exclusive = true, value_parser = pando_grammar::path::parser())]
    fuse: Option<PathBuf>,
    /// Number of clients. Each has one request in flight.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=65536))]
    clients: u32,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value = "5", value_parser = duration::within(SECOND, MICROSECOND..=DAY))]
    seconds: Duration,
    /// Seed of the file contents.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl FloorArgs {
    fn run(self) -> anyhow::Result<ExitCode> {
        if let Some(dir) = &self.fuse {
            return floor::fuse::serve(dir).map(|()| ExitCode::SUCCESS);
        }
        let report = floor::run(&floor::Options {
            clients: self.clients as usize,
            threads: self.output.client_threads.into(),
            seconds: self.seconds.as_secs_f64(),
            seed: self.seed,
            cluster: self.cluster.options(),
        })?;
        self.output.finish_with(&report, &floor::page(&report), None)
    }
}
