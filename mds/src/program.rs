//! The program `pando-mds`, which is also `pando daemon mds`: flags, configuration file and exit code.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Error};
use clap::Parser;
use futures_util::future::LocalBoxFuture;
use pando_grammar::http::HttpFlags;
use pando_grammar::{address, config_file, network, path, size};
use pando_proto::access::identity_of_host;
use pando_proto::{Rank, Reason};
use pando_rpc::print::{USAGE, end_daemon};
use pando_rpc::{Env, Shutdown, StopSignals};
use serde::Deserialize;
use tokio::sync::oneshot::{self, Receiver};

use crate::Config;
use crate::host::{self, RankCount, RankThreads};

/// A smaller cache cannot hold the records of one operation.
const MIN_CACHE_BYTES: u64 = 1 << 20;
/// Longest time for a clean stop after standard input has ended.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs Pando ranks (metadata servers).
///
/// Exit codes: 0 stopped on request, 1 cannot start or continue, 2 usage error.
#[derive(Parser, Clone, Debug)]
#[command(name = "pando-mds", version)]
pub struct Flags {
    /// TOML configuration file with the keys `mons`, `listen`, `advertise`, `ranks`, `host`, `rank`, `cluster_id`,
    /// `credential`, `trusted_network`, `cache_bytes`, `http`, `http_name` and `http_cert`. Flags take precedence.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Comma-separated mon addresses [default: $PANDO_MONS, else 127.0.0.1:7100].
    #[arg(long, value_name = "HOST[:PORT],…")]
    mons: Vec<String>,
    /// Address to listen on. Without a port, picks a free one [default: 127.0.0.1].
    #[arg(long, value_name = "HOST[:PORT]")]
    listen: Option<String>,
    /// Address that clients and other ranks connect to [default: the listening address].
    #[arg(long, value_name = "HOST[:PORT]")]
    advertise: Option<String>,
    /// Run this many ranks, each on a thread. `auto` is half of the cores, at most 16. The mons assign the numbers.
    ///
    /// A port in --listen, --advertise or --http is that of the first rank, and the others use the next ports.
    #[arg(long, value_name = "auto|N")]
    ranks: Option<RankCount>,
    /// Name by which the mons recognize the ranks of --ranks after a restart [default: this machine's name].
    #[arg(long, value_name = "NAME")]
    host: Option<String>,
    /// Run a single rank with this number, which must be unique in the cluster [default: 0].
    #[arg(long, conflicts_with_all = ["ranks", "host"])]
    rank: Option<u32>,
    /// Expected cluster ID (32 hexadecimal digits). Mons of other clusters are refused [default: the mons' cluster].
    #[arg(long, value_name = "ID")]
    cluster_id: Option<String>,
    /// Credential file for `mds.HOST` with --ranks, else for `mds.RANK` [default: $PANDO_CREDENTIAL]. Required beyond
    /// loopback.
    ///
    /// `{rank}` in the path expands to that HOST or RANK, so that all processes can share a configuration file.
    #[arg(long, value_name = "FILE")]
    credential: Option<PathBuf>,
    /// Listen beyond loopback without a credential, so that anyone on the network is root on all files
    /// [default: $PANDO_TRUSTED_NETWORK].
    #[arg(long)]
    trusted_network: bool,
    /// Memory for cached metadata and small files, divided equally among the ranks [default: 256M for each].
    #[arg(long, value_name = "SIZE", value_parser = size::within(1, MIN_CACHE_BYTES..=u64::MAX))]
    cache_bytes: Option<u64>,
    /// Stop as on SIGTERM when standard input closes, so that the rank exits with the program that holds the pipe, even
    /// if that is killed. Input is ignored. Not available in the configuration file.
    #[arg(long)]
    stop_with_stdin: bool,
    #[command(flatten)]
    http: HttpFlags,
}

/// The configuration file.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    #[serde(deserialize_with = "config_file::list")]
    mons: Option<String>,
    listen: Option<String>,
    advertise: Option<String>,
    #[serde(deserialize_with = "config_file::parsed")]
    ranks: Option<RankCount>,
    host: Option<String>,
    rank: Option<u32>,
    cluster_id: String,
    credential: Option<PathBuf>,
    trusted_network: Option<bool>,
    #[serde(deserialize_with = "config_file::size")]
    cache_bytes: Option<u64>,
    boot_seed: Option<u64>,
    http: Option<String>,
    http_name: Option<String>,
    http_cert: Option<PathBuf>,
}

impl Flags {
    /// Returns the number of ranks, or `None` for a single rank whose number the administrator has chosen.
    fn rank_count(&self, file: &File) -> anyhow::Result<Option<u32>> {
        anyhow::ensure!(
            file.rank.is_none() || file.ranks.is_none(),
            "the configuration file has both `rank` and `ranks`: remove one"
        );
        let count = if self.rank.is_some() { None } else { self.ranks.or(file.ranks) };
        anyhow::ensure!(count.is_some() || self.host.is_none(), "--host needs --ranks");
        Ok(count.map(RankCount::get))
    }

    /// Returns the configuration of each rank. Those of `--ranks` have a host, and no numbers yet.
    fn into_configs(self) -> anyhow::Result<(Vec<Config>, Env)> {
        let file: File = config_file::read(self.config.as_deref(), "pando-mds").map_err(Error::msg)?;
        let count = self.rank_count(&file)?;
        let defaults = Config::default();
        let mons = address::choose_mons(&self.mons, file.mons.as_deref()).map_err(Error::msg)?;
        let advertise = self.advertise.or(file.advertise).filter(|address| !address.is_empty());
        let (listen, advertise) = address::parse_endpoint(self.listen.or(file.listen).as_deref(), advertise.as_deref())
            .map_err(Error::msg)?;
        anyhow::ensure!(
            self.cluster_id.as_deref() != Some(""),
            "--cluster-id is empty: leave it out, or name the cluster"
        );
        let rank = self.rank.or(file.rank).unwrap_or(0);
        let host = match count {
            Some(_) => self.host.or(file.host).map_or_else(|| host::machine_name(listen), Ok)?,
            None => String::new(),
        };
        let identity = match count {
            Some(_) => identity_of_host(&host).map_err(|cause| Error::msg(format!("--host: {cause}")))?,
            None => Rank(rank).to_string(),
        };
        let count = count.unwrap_or(1);
        let config = Config {
            mons: mons.unwrap_or(defaults.mons),
            listen,
            advertise: advertise.unwrap_or_default(),
            rank,
            host,
            cluster_id: self.cluster_id.unwrap_or(file.cluster_id),
            cache_bytes: cache_share(self.cache_bytes.or(file.cache_bytes), count)?,
            http: self.http.or(file.http, file.http_name, file.http_cert).parse(0).map_err(Error::msg)?,
            root_owner: defaults.root_owner,
            boot_seed: file.boot_seed,
        };
        let credential = path::choose_credential(self.credential.or(file.credential).as_deref()).map_err(Error::msg)?;
        let credential = credential.map(|path| match path.to_str() {
            Some(text) => text.replace("{rank}", &identity["mds.".len()..]).into(),
            None => path,
        });
        let is_trusted = network::is_trusted(self.trusted_network, file.trusted_network).map_err(Error::msg)?;
        if credential.is_none() && !is_trusted {
            network::require_loopback(listen, config.http.as_ref()).map_err(Error::msg)?;
        }
        let env = Env::of_daemon(&identity, credential.as_deref(), listen)?;
        Ok((host::spread_ports(&config, count)?, env))
    }
}

/// Returns the cache budget of each of `count` ranks.
fn cache_share(total: Option<u64>, count: u32) -> anyhow::Result<u64> {
    let Some(total) = total else { return Ok(crate::config::DEFAULT_CACHE_BYTES) };
    let share = total / u64::from(count);
    anyhow::ensure!(share >= MIN_CACHE_BYTES, "cache_bytes is {total}: use at least {count}M");
    Ok(share)
}

/// Runs the program until it is asked to stop.
pub fn run(flags: Flags) -> ExitCode {
    pando_rpc::log_to_stderr("info");
    let watches_stdin = flags.stop_with_stdin;
    let outcome = match flags.into_configs() {
        Ok((configs, env)) => serve(configs, env, watches_stdin).map_err(|error| (exit_code(&error), error)),
        Err(error) => Err((USAGE, error)),
    };
    end_daemon("pando-mds", outcome)
}

/// Returns the exit code for an error. Settings that the mons refuse as invalid are wrong usage, and so are addresses
/// at which no mon answers as such.
fn exit_code(error: &anyhow::Error) -> u8 {
    let refused = |error: &pando_proto::Error| error.reason == Reason::InvalidRequest;
    if error.downcast_ref().is_some_and(refused) { USAGE } else { 1 }
}

fn serve(configs: Vec<Config>, env: Env, watches_stdin: bool) -> anyhow::Result<()> {
    let stdin = watches_stdin.then(watch_stdin).transpose().context("cannot watch standard input")?;
    host::runtime()?.block_on(serve_ranks(configs, env, stdin))
}

async fn serve_ranks(configs: Vec<Config>, env: Env, stdin: Option<Receiver<()>>) -> anyhow::Result<()> {
    let mut stdin = Box::pin(ended(stdin));
    let Running { addresses, outcome } = tokio::select! {
        started = start(configs, &env) => started?,
        () = &mut stdin => return Ok(()),
    };
    let signals = StopSignals::watch()?;
    pando_rpc::limit_stop_time(env.shutdown.clone())?;
    for (rank, address) in addresses {
        pando_rpc::say!("pando-mds: rank {rank} listens on {address}");
    }
    tokio::task::spawn_local(stop_on_signal(env.shutdown, signals, stdin));
    outcome.await
}

/// The ranks of the process, after their start.
struct Running {
    addresses: Vec<(u32, SocketAddr)>,
    /// Completes when all ranks have ended.
    outcome: LocalBoxFuture<'static, anyhow::Result<()>>,
}

/// Starts a single rank on this thread, or the ranks of a host on threads of their own.
async fn start(mut configs: Vec<Config>, env: &Env) -> anyhow::Result<Running> {
    let first = configs[0].clone();
    let mons = first.mons.join(", ");
    let cannot_start = |what: String| format!("cannot start {what} with the mons at {mons} (see --mons)");
    if first.host.is_empty() {
        let rank = first.rank;
        let handle = crate::start(first, env.clone()).await.with_context(|| cannot_start(format!("rank {rank}")))?;
        let addresses = vec![(rank, handle.address())];
        return Ok(Running { addresses, outcome: Box::pin(async { Ok(handle.outcome().await?) }) });
    }
    let context = || cannot_start(format!("the ranks of {}", first.host));
    host::reserve_numbers(&mut configs, env).await.with_context(context)?;
    let threads = RankThreads::start(configs, env).await.with_context(context)?;
    Ok(Running { addresses: threads.addresses.clone(), outcome: Box::pin(threads.outcome()) })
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
        pando_rpc::complain!(
            "pando-mds: the rank did not stop in time after standard input was closed: the process exits"
        );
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
