//! The program `pando-osd`, which is also `pando daemon osd`: flags, configuration file and exit code.

use std::path::PathBuf;

use anyhow::{Context as _, Error};
use clap::Parser;
use pando_grammar::http::HttpFlags;
use pando_grammar::{address, config_file, network, path, size};
use pando_proto::Reason;
use pando_proto::ids::parse_cluster_id;
use pando_rpc::print::{USAGE, end_daemon};
use pando_rpc::{Env, StopSignals};
use serde::Deserialize;

use crate::engine::{EngineKind, EngineOptions};
use crate::{Config, Storage};

/// The default log filter, if `RUST_LOG` is not set. The engine logs only warnings. The dispatcher of SlateDB logs each
/// planned move of a placement group as an error.
const LOG: &str = "info,fjall=warn,lsm_tree=warn,slatedb=error,slatedb::dispatcher=off,object_store=warn";

/// Runs one Pando OSD (storage server) on a local disk.
///
/// Exit codes: 0 stopped on request, 1 cannot start or continue, 2 usage error.
#[derive(Parser, Clone, Debug)]
#[command(name = "pando-osd", version)]
pub struct Flags {
    /// TOML configuration file. Keys are the flag names (`data_dir`, `mons`, ...). Flags take precedence.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Comma-separated mon addresses [default: $PANDO_MONS].
    #[arg(long, value_name = "HOST[:PORT],…")]
    mons: Vec<String>,
    #[command(flatten)]
    settings: Settings,
    /// Listen beyond loopback without a credential, so that anyone on the network is root on all files
    /// [default: $PANDO_TRUSTED_NETWORK].
    #[arg(long)]
    trusted_network: bool,
    #[command(flatten)]
    http: HttpFlags,
}

/// Everything that flags and the file may set.
#[derive(clap::Args, Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// The mons of the file.
    #[arg(skip)]
    #[serde(rename = "mons", deserialize_with = "config_file::list")]
    mon_list: Option<String>,
    /// The keys of the file for the HTTP port.
    #[arg(skip)]
    http: Option<String>,
    #[arg(skip)]
    http_name: Option<String>,
    #[arg(skip)]
    http_cert: Option<PathBuf>,
    /// The key of the file for `--trusted-network`.
    #[arg(skip)]
    #[serde(rename = "trusted_network")]
    is_network_trusted: Option<bool>,
    /// Address to listen on. Without a port, picks a free one [default: 127.0.0.1].
    #[arg(long, value_name = "HOST[:PORT]")]
    pub listen: Option<String>,
    /// Address at which others reach this OSD [default: the listening address].
    #[arg(long, value_name = "HOST[:PORT]")]
    advertise: Option<String>,
    /// Data directory, created if missing.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Expected cluster ID (32 hexadecimal digits). Mons of other clusters are refused [default: the mons' cluster].
    #[arg(long, value_name = "ID")]
    cluster_id: Option<String>,
    /// Credential file for `osd.NAME` [default: $PANDO_CREDENTIAL]. Required beyond loopback.
    #[arg(long, value_name = "FILE")]
    credential: Option<PathBuf>,
    /// Storage engine: fjall, file or memory [default: fjall].
    #[arg(long)]
    pub engine: Option<String>,
    /// Failure domain: replicas are spread across hosts [default: this machine's name].
    #[arg(long)]
    host: Option<String>,
    /// Refuse an empty data directory in place of a known OSD until you remove that OSD with `pando osd rm`; by
    /// default, it is refused only if its disk is not mounted.
    #[arg(long)]
    strict: bool,
    /// Share of data relative to other OSDs [default: 1000].
    #[arg(long)]
    weight: Option<u32>,
    /// What the disk stores: `metadata` (names and inline files), `data` (larger files) or `all`. After the first
    /// start, only `pando osd set` changes this [default: all].
    #[arg(long, value_name = "KIND")]
    holds: Option<String>,
    /// Memory for the read cache.
    #[arg(long, value_name = "SIZE", value_parser = size::parse)]
    #[serde(deserialize_with = "config_file::size")]
    cache_bytes: Option<u64>,
    /// Maximum concurrent disk reads, 1 to 1024 [default: 32].
    #[arg(long, value_name = "COUNT")]
    read_threads: Option<usize>,
    /// Threads that receive large data, and as many that replicate them, 0 to 64 [default: 4].
    #[arg(long, value_name = "COUNT")]
    data_threads: Option<usize>,
    /// Disk usage, in percent, at which the OSD accepts only deletes [default: 95].
    #[arg(long, value_name = "PERCENT")]
    full_ratio_percent: Option<u8>,
}

impl Settings {
    fn or(self, file: Self) -> Self {
        Self {
            listen: self.listen.or(file.listen),
            advertise: self.advertise.or(file.advertise),
            data_dir: self.data_dir.or(file.data_dir),
            cluster_id: self.cluster_id.or(file.cluster_id),
            credential: self.credential.or(file.credential),
            engine: self.engine.or(file.engine),
            host: self.host.or(file.host),
            strict: self.strict || file.strict,
            weight: self.weight.or(file.weight),
            holds: self.holds.or(file.holds),
            cache_bytes: self.cache_bytes.or(file.cache_bytes),
            read_threads: self.read_threads.or(file.read_threads),
            data_threads: self.data_threads.or(file.data_threads),
            full_ratio_percent: self.full_ratio_percent.or(file.full_ratio_percent),
            ..file
        }
    }

    /// Checks the settings, and returns the configuration of the OSD.
    pub fn into_config(self, mons: Vec<String>, http: HttpFlags) -> anyhow::Result<Config> {
        let (listen, advertise) =
            address::parse_endpoint(self.listen.as_deref(), self.advertise.as_deref()).map_err(Error::msg)?;
        let cluster = self.cluster_id.as_deref().map(|id| {
            parse_cluster_id(id)
                .with_context(|| format!("--cluster-id is {id:?}: a cluster id has 32 hexadecimal digits"))
        });
        let cluster = cluster.transpose()?;
        let engine: EngineKind = self.engine.as_deref().unwrap_or("fjall").parse()?;
        let path = match (self.data_dir, engine) {
            (Some(path), _) => path::expand_home(&path).map_err(Error::msg)?,
            (None, EngineKind::Memory) => PathBuf::new(),
            (None, _) => anyhow::bail!("no data directory is named: give --data-dir DIR"),
        };
        let mut options = EngineOptions::default();
        options.cache_bytes = self.cache_bytes.unwrap_or(options.cache_bytes);
        let mut config = Config::new(mons, listen, Storage::Directory { path, engine, options });
        config.cluster = cluster;
        config.http = http.or(self.http, self.http_name, self.http_cert).parse(0).map_err(Error::msg)?;
        config.advertise = advertise;
        config.is_strict = self.strict;
        config.host = self.host.unwrap_or_else(|| default_host(whoami::hostname().ok(), &config));
        config.weight = self.weight.unwrap_or(config.weight);
        if let Some(holds) = self.holds {
            config.holds = holds.parse().map_err(Error::msg)?;
        }
        if let Some(count) = self.read_threads {
            anyhow::ensure!((1..=1024).contains(&count), "--read-threads takes 1 to 1024, not {count}");
            config.read_threads = count;
        }
        if let Some(count) = self.data_threads {
            let most = pando_rpc::DataThreads::MAX_COUNT;
            anyhow::ensure!(count <= most, "--data-threads takes 0 to {most}, not {count}");
            config.data_threads = count;
        }
        if let Some(percent) = self.full_ratio_percent {
            anyhow::ensure!((1..=100).contains(&percent), "--full-ratio-percent takes 1 to 100, not {percent}");
            config.full_ratio_percent = percent;
        }
        Ok(config)
    }
}

/// Returns the failure domain of an OSD without `--host`. All machines that have no name yet would share one, so the
/// address takes its place.
pub fn default_host(machine: Option<String>, config: &Config) -> String {
    let is_name = |name: &String| !matches!(name.split('.').next(), None | Some("" | "localhost" | "(none)"));
    machine.filter(is_name).unwrap_or_else(|| {
        let advertised = config.advertise.as_deref().map(|it| it.rsplit_once(':').map_or(it, |(host, _)| host));
        let host = advertised.map_or_else(|| config.listen.ip().to_string(), str::to_owned);
        tracing::warn!(host, "this machine has no name, so its address is the failure domain: set a name, or --host");
        host
    })
}

fn config(flags: Flags) -> anyhow::Result<(Config, Env)> {
    let file: Settings = config_file::read(flags.config.as_deref(), "an OSD").map_err(Error::msg)?;
    let mons = address::choose_mons(&flags.mons, file.mon_list.as_deref()).map_err(Error::msg)?;
    let mons = mons.context("no mon is named: give --mons HOST:PORT[,HOST:PORT...], or set $PANDO_MONS")?;
    let settings = flags.settings.or(file);
    let credential = path::choose_credential(settings.credential.as_deref()).map_err(Error::msg)?;
    let is_trusted = network::is_trusted(flags.trusted_network, settings.is_network_trusted).map_err(Error::msg)?;
    let config = settings.into_config(mons, flags.http)?;
    if credential.is_none() && !is_trusted {
        network::require_loopback(config.listen, config.http.as_ref()).map_err(Error::msg)?;
    }
    let env = Env::of_daemon("osd.NAME", credential.as_deref(), config.listen)?;
    Ok((config, env))
}

/// Runs the program until it is asked to stop.
#[tokio::main(flavor = "current_thread")]
pub async fn run(flags: Flags) -> std::process::ExitCode {
    pando_rpc::log_to_stderr(LOG);
    let outcome = match config(flags) {
        Ok((config, env)) => serve(config, env).await.map_err(|error| (exit_code(&error), error)),
        Err(error) => Err((USAGE, error)),
    };
    end_daemon("pando-osd", outcome)
}

/// Returns the exit code for an error. A registration that the mons refuse as invalid is wrong usage too, and so is a
/// list of addresses without any mon.
fn exit_code(error: &anyhow::Error) -> u8 {
    let refused = |error: &pando_proto::Error| error.reason == Reason::InvalidRequest;
    if error.downcast_ref().is_some_and(refused) { USAGE } else { 1 }
}

async fn serve(config: Config, env: Env) -> anyhow::Result<()> {
    let shutdown = env.shutdown.clone();
    let handle = crate::start(config, env).await?;
    let mut signals = StopSignals::watch()?;
    pando_rpc::limit_stop_time(shutdown.clone())?;
    pando_rpc::say!("{} listens on {}", handle.id(), handle.address());
    pando_rpc::spawn(async move {
        signals.next().await;
        shutdown.stop();
    });
    let failure = handle.failure();
    handle.join().await;
    failure.get().map_or(Ok(()), |error| Err(error.clone().into()))
}
