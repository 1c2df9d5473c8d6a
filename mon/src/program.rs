//! The program `pando-mon`, which is also `pando daemon mon`: flags, configuration file and exit code.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Error, anyhow, bail, ensure};
use clap::Parser;
use pando_cluster_map::Store;
use pando_grammar::address::{self, MON_PORT};
use pando_grammar::http::{CONSOLE_PORT, HttpFlags};
use pando_grammar::{config_file, network, path};
use pando_mon_client::MonClient;
use pando_proto::Epoch;
use pando_proto::ids::hex_id;
use pando_rpc::print::{USAGE, end_daemon};
use pando_rpc::{Env, StopSignals};
use serde::Deserialize;

use crate::{Config, PoolSpec, RecoveryOptions, Storage};

/// The copies on the disks of the OSDs, unless `--replicas` names a number.
const DEFAULT_REPLICAS: u32 = 3;

/// A monitor of a Pando cluster: one member of the Raft group that holds the cluster map.
///
/// Create a cluster once, by running `pando-mon --bootstrap` with its first mon's flags. Then start all mons
/// without that flag; those with an empty data directory join the others.
///
/// Exit codes: 0 stopped on request, 1 cannot start or continue, 2 usage error.
#[derive(Parser, Clone, Debug)]
#[command(name = "pando-mon", version)]
pub struct Flags {
    /// TOML configuration file. Keys are the flag names with `_` for `-`, plus a table `peers`. Flags take precedence.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// This mon's number, starting from 1.
    #[arg(long)]
    id: Option<u64>,
    /// Address to listen on. The default port is 7100; port 0 picks a free one.
    #[arg(long, value_name = "HOST[:PORT]")]
    listen: Option<String>,
    /// Address at which others reach this mon [default: its entry in --peer, else --listen].
    #[arg(long, value_name = "HOST[:PORT]")]
    advertise: Option<String>,
    /// Data directory.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// A mon of the cluster. Repeat for each, including this one; omit for a single mon.
    #[arg(long = "peer", value_name = "ID=HOST[:PORT]")]
    peers: Vec<String>,
    /// Expected cluster ID (32 hexadecimal digits). Another cluster's data directory is refused.
    #[arg(long)]
    cluster_id: Option<String>,
    /// Credential file for `mon.ID` [default: $PANDO_CREDENTIAL]. Required beyond loopback.
    #[arg(long, value_name = "FILE")]
    credential: Option<PathBuf>,
    /// Listen beyond loopback without a credential, so that anyone on the network is root on all files
    /// [default: $PANDO_TRUSTED_NETWORK].
    #[arg(long)]
    trusted_network: bool,
    #[command(flatten)]
    http: HttpFlags,
    /// Create a new cluster in the data directory, and exit without starting it.
    #[arg(long)]
    bootstrap: bool,
    /// Rebuild the data directory after losing most or all mons, and exit without starting the mon.
    ///
    /// Stop all daemons first. The recovery waits until every OSD has started and sent its copy of the cluster map.
    /// Afterwards this is the only mon; add others with `pando mon add`.
    #[arg(long, conflicts_with = "bootstrap")]
    recover: bool,
    /// With --recover: continue without OSDs that do not start within 15 s. Changes that only they have are lost.
    #[arg(long, requires = "recover")]
    accept_data_loss: bool,
    #[command(flatten)]
    creation: Creation,
}

/// Settings that have an effect only with `--bootstrap`.
#[derive(clap::Args, Clone, Debug)]
struct Creation {
    /// With --bootstrap: wait for this many OSDs before assigning placement groups [default: --replicas].
    #[arg(long)]
    expected_osds: Option<u32>,
    /// With --bootstrap: number of replicas on the OSDs' disks, 1 to 3 [default: 3].
    #[arg(long)]
    replicas: Option<u32>,
    /// With --bootstrap: initial number of placement groups in the metadata pool.
    #[arg(long)]
    metadata_pgs: Option<u32>,
    /// With --bootstrap: number of placement groups in the data pool [default: from --expected-osds and --replicas].
    #[arg(long)]
    data_pgs: Option<u32>,
    /// With --bootstrap: where to store metadata and small files: `osds`, postgres://USER@HOST/DATABASE or
    /// s3://BUCKET/PREFIX.
    #[arg(long, value_name = "URL")]
    metadata_store: Option<String>,
    /// With --bootstrap: where to store larger files: `osds` or s3://BUCKET/PREFIX. With --recover: the bucket, if the
    /// OSDs' data directories are lost too.
    #[arg(long, value_name = "URL")]
    data_store: Option<String>,
}

#[derive(Deserialize, Debug, Default)]
#[serde(default, deny_unknown_fields)]
struct File {
    id: Option<u64>,
    listen: Option<String>,
    advertise: Option<String>,
    data_dir: Option<PathBuf>,
    peers: BTreeMap<String, String>,
    cluster_id: Option<String>,
    credential: Option<PathBuf>,
    trusted_network: Option<bool>,
    http: Option<String>,
    http_name: Option<String>,
    http_cert: Option<PathBuf>,
    expected_osds: Option<u32>,
    replicas: Option<u32>,
    metadata_pgs: Option<u32>,
    data_pgs: Option<u32>,
    metadata_store: Option<String>,
    data_store: Option<String>,
}

fn peers(flags: &[String], file: BTreeMap<String, String>) -> anyhow::Result<BTreeMap<u64, String>> {
    let from_flags = flags.iter().map(|peer| {
        peer.split_once('=').with_context(|| format!("--peer takes ID=HOST:PORT, like 1=10.0.0.1:7100, not {peer:?}"))
    });
    let given: Vec<(String, String)> = if flags.is_empty() {
        file.into_iter().collect()
    } else {
        from_flags
            .map(|pair| pair.map(|(id, address)| (id.to_owned(), address.to_owned())))
            .collect::<Result<_, _>>()?
    };
    let mut peers = BTreeMap::new();
    for (id, address) in given {
        let number: u64 = id.trim().parse().with_context(|| format!("`{id}` is no number of a mon"))?;
        let address = address::parse(&address, MON_PORT).map_err(|cause| anyhow!("--peer: {cause}"))?;
        if peers.insert(number, address).is_some() {
            bail!("mon {number} is named twice");
        }
    }
    Ok(peers)
}

fn parse_cluster_id(text: &str) -> anyhow::Result<[u8; 16]> {
    pando_proto::ids::parse_cluster_id(text).context("a cluster id has 32 hexadecimal digits")
}

fn config(flags: Flags) -> anyhow::Result<(Config, Env)> {
    let file: File = config_file::read(flags.config.as_deref(), "pando-mon").map_err(Error::msg)?;
    let listen = flags.listen.or(file.listen).context("no address to listen on: --listen 127.0.0.1:7100")?;
    let listen = address::parse_listen(&listen, MON_PORT).map_err(|cause| anyhow!("--listen: {cause}"))?;
    let data = flags.data_dir.or(file.data_dir).context("no data directory: --data-dir DIR")?;
    let data = path::expand_home(&data).map_err(Error::msg)?;
    let mut config = Config::new(flags.id.or(file.id).unwrap_or(1), listen, Storage::Dir(data));
    let advertise = flags.advertise.or(file.advertise).map(|text| address::parse(&text, listen.port()));
    config.advertise = advertise.transpose().map_err(|cause| anyhow!("--advertise: {cause}"))?;
    config.peers = peers(&flags.peers, file.peers)?;
    config.cluster_id = flags.cluster_id.or(file.cluster_id).as_deref().map(parse_cluster_id).transpose()?;
    config.http = flags.http.or(file.http, file.http_name, file.http_cert).parse(CONSOLE_PORT).map_err(Error::msg)?;
    let creation = flags.creation;
    let store = |url: Option<String>| url.map_or(Ok(Store::Osds), |url| url.parse());
    let metadata = store(creation.metadata_store.or(file.metadata_store))?;
    let data = store(creation.data_store.or(file.data_store))?;
    config.stores = Store::combine(&metadata, &data)?;
    if flags.bootstrap && config.stores.metadata_in_database {
        pando_sql_records::check_url(&config.stores.database)?;
    }
    let named_replicas = creation.replicas.or(file.replicas);
    let uses_disks = metadata == Store::Osds || data == Store::Osds;
    ensure!(
        named_replicas.is_none() || uses_disks,
        "no pool is on the disks of the OSDs: leave --replicas out, the external stores keep the copies"
    );
    let replicas = named_replicas.unwrap_or(if uses_disks { DEFAULT_REPLICAS } else { 1 });
    config.expected_osds = creation.expected_osds.or(file.expected_osds).unwrap_or(replicas.max(1));
    if flags.bootstrap && named_replicas.is_none() && (1..replicas).contains(&config.expected_osds) {
        bail!(
            "a cluster keeps {replicas} copies by default, which need {replicas} OSDs: raise --expected-osds, or accept \
             fewer copies with --replicas {}",
            config.expected_osds
        );
    }
    config.metadata_pool =
        PoolSpec::new(replicas, creation.metadata_pgs.or(file.metadata_pgs).unwrap_or(metadata.pg_count(16)));
    let data_pgs = data.pg_count(pando_cluster_map::data_pg_count(config.expected_osds, replicas));
    config.data_pool = PoolSpec::new(replicas, creation.data_pgs.or(file.data_pgs).unwrap_or(data_pgs));
    let credential = path::choose_credential(flags.credential.or(file.credential).as_deref()).map_err(Error::msg)?;
    let is_trusted = network::is_trusted(flags.trusted_network, file.trusted_network).map_err(Error::msg)?;
    // The creation of a cluster opens no port.
    if credential.is_none() && !is_trusted && !flags.bootstrap {
        network::require_loopback(listen, config.http.as_ref()).map_err(Error::msg)?;
    }
    let env = Env::of_daemon(&format!("mon.{}", config.id), credential.as_deref(), listen)?;
    Ok((config, env))
}

/// Runs the program until it is asked to stop.
#[tokio::main(flavor = "current_thread")]
pub async fn run(flags: Flags) -> ExitCode {
    pando_rpc::log_to_stderr("info");
    let is_bootstrap = flags.bootstrap;
    let recovery = flags.recover.then_some(RecoveryOptions { accept_data_loss: flags.accept_data_loss });
    let outcome = match config(flags) {
        Ok((config, env)) if is_bootstrap => bootstrap(config, &env).await.map_err(|error| (exit_code(&error), error)),
        Ok((config, env)) => match recovery {
            Some(options) => recover(config, env, options).await,
            None => serve(config, env).await,
        }
        .map_err(|error| (exit_code(&error), error)),
        Err(error) => Err((USAGE, error)),
    };
    end_daemon("pando-mon", outcome)
}

fn exit_code(error: &anyhow::Error) -> u8 {
    if matches!(error.downcast_ref(), Some(crate::Error::Config(_))) { USAGE } else { 1 }
}

async fn bootstrap(config: Config, env: &Env) -> anyhow::Result<()> {
    refuse_second_cluster(&config, env).await?;
    let id = config.id;
    let cluster = crate::bootstrap(config, &*env.clock)?;
    pando_rpc::say!("created cluster {}: now start mon {id} without --bootstrap", hex_id(&cluster));
    Ok(())
}

async fn recover(config: Config, env: Env, options: RecoveryOptions) -> anyhow::Result<()> {
    let id = config.id;
    let recovered = crate::recover(config, env, options).await?;
    let cluster = hex_id(&recovered.cluster_id);
    for osd in &recovered.missing_osds {
        pando_rpc::say!("{osd} was left out; if it has a newer map, it refuses to start");
    }
    pando_rpc::say!(
        "recovered cluster {cluster} from map epoch {}: now start mon {id} without --recover",
        recovered.epoch
    );
    Ok(())
}

/// Refuses to create a cluster if the other mons already have one. This mon may have lost its disk.
async fn refuse_second_cluster(config: &Config, env: &Env) -> anyhow::Result<()> {
    const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
    let others: Vec<String> =
        config.peers.iter().filter(|(id, _)| **id != config.id).map(|(_, at)| at.clone()).collect();
    if others.is_empty() {
        return Ok(());
    }
    let client = MonClient::new(env.net.clone(), others)?.with_limit(ANSWER_TIMEOUT);
    let answer = client.get_map(Epoch(1)).await;
    if let Some(error) = answer.as_ref().err().filter(|error| error.is_credential_refused()) {
        bail!("the other mons run already, and refuse this one: {error}");
    }
    if let Ok(map) = answer {
        bail!(
            "the other mons hold cluster {}: start this mon without --bootstrap, and if its data directory is lost, \
             run `pando mon replace {}`",
            hex_id(&map.cluster_id),
            config.id
        );
    }
    Ok(())
}

async fn serve(config: Config, env: Env) -> anyhow::Result<()> {
    let id = config.id;
    let handle = crate::start(config, env.clone()).await?;
    let mut signals = StopSignals::watch()?;
    pando_rpc::limit_stop_time(env.shutdown.clone())?;
    pando_rpc::say!("pando-mon {id} serves on {}", handle.address());
    if let Some(url) = handle.console_url() {
        pando_rpc::say!("its console is at {url}");
    }
    let mut joined = std::pin::pin!(handle.join());
    tokio::select! {
        // Without a signal, the mon stops only if its disk failed, or its log has a command that it does not know.
        () = &mut joined => bail!("the mon has stopped by itself: see its log"),
        _ = signals.next() => {}
    }
    env.shutdown.stop();
    joined.await;
    Ok(())
}
