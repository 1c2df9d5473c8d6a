//! Start of a mon: opens its storage, and starts its node and services.

use std::mem::DropGuard;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use pando_cluster_map::ClusterMap;
use pando_rpc::{Clock, Env, HttpPort, Listener, Net, Shutdown};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::error::check_credential;
use crate::mon::Mon;
use crate::node::{MAX_QUEUED_INPUTS, Node};
use crate::peers::{Peers, Senders};
use crate::storage::RaftStorage;
use crate::{Config, Error, Storage, service};

/// A running mon.
pub struct Handle {
    address: SocketAddr,
    console_url: Option<String>,
    tasks: JoinSet<()>,
}

impl Handle {
    /// The address on which the mon listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The URL of the console, if the mon serves one.
    pub fn console_url(&self) -> Option<&str> {
        self.console_url.as_deref()
    }

    /// Waits until the mon has stopped. Its [`Env`] asks it to stop.
    pub async fn join(mut self) {
        while self.tasks.join_next().await.is_some() {}
    }
}

/// Starts a mon. Returns when the mon serves. The group may have no leader yet.
///
/// Errors: an invalid configuration; an address in use; a data directory of another mon, cluster or newer format; a
/// missing data directory, if there is no other mon to join.
///
/// The future is boxed, so that the code of the mon is compiled once, and not in each program that starts one.
pub fn start(config: Config, env: Env) -> BoxFuture<'static, Result<Handle, Error>> {
    Box::pin(start_mon(config, env))
}

async fn start_mon(mut config: Config, env: Env) -> Result<Handle, Error> {
    config.check()?;
    let listener = pando_rpc::bind(&env.net, config.listen).await.map_err(Error::Listen)?;
    let address = listener.local;
    let advertised = advertised(&config, address)?;
    let http = HttpPort::bind(config.http.as_ref(), env.net.credential_path(), Some(&advertised)).await;
    let http = http.map_err(|error| Error::Listen(std::io::Error::other(error.message)))?;
    let console_url = http.as_ref().map(HttpPort::url);
    let data = std::mem::replace(&mut config.data, Storage::Dir(std::path::PathBuf::new()));
    let storage = RaftStorage::open(&config, data, || new_raft_id(&config, &*env.clock))?;
    check_credential(&storage.applied().1, &*env.net)?;
    let raft_id = storage.raft_id();
    let mut tasks = JoinSet::new();
    let (mon, node, inputs) = assemble(&config, storage, advertised, console_url.clone(), &env)?;
    // The whole mon stops when its node ends by an error or a broken invariant. Otherwise the mon would look alive.
    let stop = DropGuard::new(env.shutdown.clone(), |shutdown| shutdown.stop());
    tasks.spawn(async move {
        if let Err(error) = node.run(inputs, Shutdown::clone(&stop)).await {
            tracing::error!(%error, "this mon cannot continue");
        }
    });
    spawn_registration(&mon, raft_id, &mut tasks);
    spawn_server(listener, &mon, &env, &mut tasks).await;
    tasks.spawn(service::keep_history(Arc::clone(&mon)));
    if let Some(port) = http {
        tasks.spawn(pando_metrics::serve(port, service::http_routes(mon), env.shutdown));
    }
    Ok(Handle { address, console_url, tasks })
}

/// The address that other processes use for this mon.
pub(crate) fn advertised(config: &Config, bound: SocketAddr) -> Result<String, Error> {
    let named = config.advertise.as_ref().or_else(|| config.peers.get(&config.id));
    match named {
        Some(address) => Ok(address.clone()),
        None if bound.ip().is_unspecified() => {
            Err(Error::Config(format!("{bound} means all addresses: name one that others can connect to (advertise)")))
        }
        None => Ok(bound.to_string()),
    }
}

/// Draws the Raft id of a new data directory. The id is large, so that it differs from the numbers of mons. These were
/// the Raft ids of older directories.
pub(crate) fn new_raft_id(config: &Config, clock: &dyn Clock) -> u64 {
    let random = match config.election_seed {
        None => uuid::Uuid::new_v4().as_u64_pair().1,
        Some(seed) => {
            // The lowest two bits are dropped below, and mons that start at the same time must still differ.
            seed.rotate_left(32) ^ (clock.wall_nanos() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ config.id << 2
        }
    };
    random >> 2 | 1 << 62
}

type MonParts = (Arc<Mon>, Node, mpsc::Receiver<crate::input::Input>);

/// Connects the parts of a mon that has this address.
fn assemble(
    config: &Config,
    storage: RaftStorage,
    address: String,
    console_url: Option<String>,
    env: &Env,
) -> Result<MonParts, Error> {
    let (inputs, receiver) = mpsc::channel(MAX_QUEUED_INPUTS);
    let (cluster_sender, cluster) = watch::channel(storage.cluster_id().unwrap_or_default());
    let senders = Senders {
        id: config.id,
        raft_id: storage.raft_id(),
        address: address.clone(),
        net: Arc::clone(&env.net),
        cluster: cluster.clone(),
        inputs: inputs.clone(),
        shutdown: env.shutdown.clone(),
    };
    let peers = Peers::new(senders);
    let channels = peers.channels();
    let node = Node::new(config, Arc::clone(&env.clock), storage, peers, cluster_sender)?;
    let mon = Mon {
        id: config.id,
        inputs,
        map: node.published.subscribe(),
        feed: Arc::clone(&node.feed),
        leadership: node.leadership.subscribe(),
        cluster,
        channels,
        address,
        console_url,
        observer: Default::default(),
        metrics: node.metrics(),
        net: Arc::clone(&env.net),
        clock: Arc::clone(&env.clock),
        shutdown: env.shutdown.clone(),
    };
    Ok((Arc::new(mon), node, receiver))
}

/// Starts the task that keeps data directory and address of this mon in the cluster map.
fn spawn_registration(mon: &Arc<Mon>, raft_id: u64, tasks: &mut JoinSet<()>) {
    let mon = Arc::clone(mon);
    let shutdown = mon.shutdown.clone();
    tasks.spawn(async move {
        shutdown.run_until_stopped(crate::registration::keep_registered(&mon, raft_id)).await;
    });
}

async fn spawn_server(listener: Listener, mon: &Arc<Mon>, env: &Env, tasks: &mut JoinSet<()>) {
    let routes = service::routes(mon).await;
    let serving = pando_rpc::serve_guarded(listener, routes, env.shutdown.clone(), mon.map.clone());
    let refusing = refuse_revoked_peers(Arc::clone(&env.net), mon.map.clone());
    tasks.spawn(async move {
        tokio::select! {
            biased;
            () = refusing => {}
            served = serving => drop(served.inspect_err(|error| tracing::error!(%error, "the mon's server stopped"))),
        }
    });
}

/// Passes the revocations of each map to the network (R72). Never returns.
async fn refuse_revoked_peers(net: Arc<dyn Net>, mut maps: watch::Receiver<Arc<ClusterMap>>) {
    loop {
        net.refuse_revoked(&maps.borrow_and_update().access);
        if maps.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
