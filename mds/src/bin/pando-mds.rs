//! The `pando-mds` daemon: one rank.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::Parser;
use pando_mds::Config;
use pando_mon_client::{check_mons, is_address};
use pando_proto::Reason;
use pando_rpc::{Env, Shutdown, StopSignals};
use tokio::sync::oneshot::{self, Receiver};

/// A smaller cache cannot hold the records of one operation.
const MIN_CACHE_BYTES: u64 = 1 << 20;
/// Longest time for a clean stop after standard input has ended.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Each request needs many small buffers, which other threads free. glibc's allocator needs much more time for them.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Exit code for wrong usage, as clap uses it.
const USAGE: u8 = 2;

/// Serves one rank of Pando's metadata. Flags win over the file.
///
/// Exit codes: 0 it was asked to stop, 1 it cannot start or go on, 2 wrong usage.
#[derive(Debug, Parser)]
#[command(name = "pando-mds", version)]
struct Flags {
    /// TOML file with the same settings as the flags (`mons`, `listen`, `advertise`, `rank`, `cluster_id`,
    /// `cache_bytes`).
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Addresses of the mons, host:port, separated by commas.
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT")]
    mons: Vec<String>,
    /// Address to listen on; port 0 takes a free port.
    #[arg(long, value_name = "ADDRESS:PORT")]
    listen: Option<SocketAddr>,
    /// Address that clients and other ranks connect to; by default the address it listens on.
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Number of the rank to serve.
    #[arg(long)]
    rank: Option<u32>,
    /// The cluster it belongs to, 32 hexadecimal digits: mons of any other are refused [default: that of the mons].
    #[arg(long, value_name = "ID")]
    cluster_id: Option<String>,
    /// Memory for cached metadata and small files, in bytes.
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(MIN_CACHE_BYTES..))]
    cache_bytes: Option<u64>,
    /// Stop, as by SIGTERM, when standard input ends. A program that starts a rank keeps the other end of the pipe; the
    /// rank then ends with the program, also when the program is killed. Input is ignored. Not a setting of the file.
    #[arg(long)]
    stop_with_stdin: bool,
}

impl Flags {
    fn into_config(self) -> anyhow::Result<Config> {
        let mut config = match &self.config {
            None => Config::default(),
            Some(path) => {
                let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
                toml::from_str(&text).with_context(|| format!("{} is no configuration of pando-mds", path.display()))?
            }
        };
        if !self.mons.is_empty() {
            config.mons = self.mons;
        }
        check_mons("--mons", &config.mons)?;
        config.listen = self.listen.unwrap_or(config.listen);
        config.advertise = self.advertise.unwrap_or(config.advertise);
        let advertise = &config.advertise;
        anyhow::ensure!(
            advertise.is_empty() || is_address(advertise),
            "--advertise takes HOST:PORT: `{}` is none",
            advertise.escape_debug()
        );
        anyhow::ensure!(
            !advertise.is_empty() || !config.listen.ip().is_unspecified(),
            "{} is no address that others can reach: name one with --advertise HOST:PORT",
            config.listen
        );
        config.rank = self.rank.unwrap_or(config.rank);
        anyhow::ensure!(
            self.cluster_id.as_deref() != Some(""),
            "--cluster-id is empty: leave it out, or name the cluster"
        );
        config.cluster_id = self.cluster_id.unwrap_or(config.cluster_id);
        config.cache_bytes = self.cache_bytes.unwrap_or(config.cache_bytes);
        // clap checks only the flags, not the file.
        let bytes = config.cache_bytes;
        anyhow::ensure!(bytes >= MIN_CACHE_BYTES, "cache_bytes is {bytes}: use at least {MIN_CACHE_BYTES}");
        Ok(config)
    }
}

fn main() -> ExitCode {
    pando_rpc::log_to_stderr("info");
    let flags = Flags::parse();
    let watches_stdin = flags.stop_with_stdin;
    let outcome = match flags.into_config() {
        Ok(config) => serve(config, watches_stdin).map_err(|error| (exit_code(&error), error)),
        Err(error) => Err((USAGE, error)),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err((code, error)) => {
            eprintln!("pando-mds: {error:#}");
            ExitCode::from(code)
        }
    }
}

/// Returns the exit code for an error. Settings that the mons refuse as invalid are wrong usage, and so are addresses
/// at which no mon answers as such.
fn exit_code(error: &anyhow::Error) -> u8 {
    let refused = |error: &pando_proto::Error| error.reason == Reason::InvalidRequest;
    if error.downcast_ref().is_some_and(refused) { USAGE } else { 1 }
}

fn serve(config: Config, watches_stdin: bool) -> anyhow::Result<()> {
    let stdin = watches_stdin.then(watch_stdin).transpose().context("cannot watch standard input")?;
    // R27: one thread carries the rank, its connections and its heartbeats.
    // A LocalSet would cost each request another look for network events.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build_local(Default::default())?;
    runtime.block_on(run(config, stdin))
}

async fn run(config: Config, stdin: Option<Receiver<()>>) -> anyhow::Result<()> {
    let env = Env::system();
    let (rank, mons) = (config.rank, config.mons.join(", "));
    let mut stdin = Box::pin(ended(stdin));
    let handle = tokio::select! {
        started = pando_mds::start(config, env.clone()) => {
            started.with_context(|| format!("cannot start rank {rank} with the mons at {mons} (see --mons)"))?
        }
        () = &mut stdin => return Ok(()),
    };
    let signals = StopSignals::watch()?;
    pando_rpc::limit_stop_time(env.shutdown.clone())?;
    println!("pando-mds: rank {rank} listens on {}", handle.address());
    tokio::task::spawn_local(stop_on_signal(env.shutdown, signals, stdin));
    Ok(handle.outcome().await?)
}

async fn stop_on_signal(shutdown: Shutdown, mut signals: StopSignals, stdin: impl Future<Output = ()>) {
    tokio::select! {
        _ = signals.next() => {}
        () = stdin => {}
    }
    tracing::info!("stopping");
    shutdown.stop();
}

/// Returns a receiver that completes when standard input ends. A separate thread reads, because tokio's standard input
/// would keep the runtime from ending.
fn watch_stdin() -> std::io::Result<Receiver<()>> {
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new().name("stdin".to_owned()).spawn(move || {
        // A read error also counts as the end.
        let _ = std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink());
        let _ = sender.send(());
        // The process that started this one has ended, and perhaps the mons too. Nobody would notice a rank that
        // hangs.
        std::thread::sleep(STOP_TIMEOUT);
        eprintln!("pando-mds: the rank did not stop in time after standard input ended: the process exits");
        std::process::exit(1);
    })?;
    Ok(receiver)
}

/// Waits until standard input ends; for ever if it is not watched.
async fn ended(stdin: Option<Receiver<()>>) {
    match stdin {
        Some(stdin) => {
            let _ = stdin.await;
        }
        None => std::future::pending().await,
    }
}
