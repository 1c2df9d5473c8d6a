//! Start and end of a rank: registration, lease, services and background tasks.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use pando_cluster_map::{ClusterMap, settings};
use pando_mds_core::api::CacheUsage;
use pando_metadata_pool::{MetadataPool, RankProcess};
use pando_mon_client::{Daemon, MonClient, RankReport};
use pando_osd_client::{ObjectClient, RecordClient};
use pando_proto::mon::{ActivityReport, Deal, HeartbeatResponse, RegisterRankRequest};
use pando_proto::{ClientId, Error, Rank, Reason};
use pando_rpc::{Clock, Env, HttpPort, Lease, Listener};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tonic::service::interceptor::InterceptedService;

use crate::Config;
use crate::backends::{Backends, RankMons, RankPeers};
use crate::deps::RankDeps;
use crate::imported_caches::Imports;
use crate::load::Loads;
use crate::memory::{CacheState, Memory};
use crate::pending_requests::PendingRequests;
use crate::registry::SubtreeRegistry;
use crate::services::{admin, cache, client_stream, lease_stream, metrics, unary};
use crate::session::Sessions;
use crate::supervisor::hints::run_hints;
use crate::supervisor::run_supervisors;
use crate::supervisor::spread::spread_all;

/// Time between two scans for silent sessions.
const SESSION_SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// Sessions that are evicted together.
const MAX_EVICTED: usize = 1000;
/// Longest time for the last calls to the mons.
const SHUTDOWN_RPC_TIMEOUT: Duration = Duration::from_secs(1);

/// A running rank.
pub struct Handle {
    address: SocketAddr,
    cache: watch::Receiver<CacheState>,
    failure: Arc<OnceLock<Error>>,
    sessions: Sessions,
    tasks: Vec<JoinHandle<()>>,
}

impl Handle {
    /// Returns the address on which the rank listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the memory use of the caches (I8).
    pub fn cache_usage(&self) -> CacheUsage {
        self.cache.borrow().usage
    }

    /// Returns the number of subtrees that remember requests of a session (R9). The number is 0 when the session has
    /// all answers.
    pub fn remembered_in(&self, client: ClientId) -> usize {
        self.sessions.tables_of(client)
    }

    /// Waits until the rank was asked to stop and all its tasks have ended.
    pub async fn join(self) {
        let _ = self.outcome().await;
    }

    /// Waits like [`Self::join`].
    ///
    /// Errors: the rank stopped by itself, because a part of it failed. Only another incarnation can go on.
    pub async fn outcome(self) -> Result<(), Error> {
        for task in self.tasks {
            let _ = task.await;
        }
        self.failure.get().cloned().map_or(Ok(()), Err)
    }
}

/// Starts a rank. Returns when its services answer; its subtrees are taken over afterwards.
///
/// Must be called inside a [`LocalRuntime`](tokio::runtime::LocalRuntime), or a `LocalSet` of a current-thread runtime,
/// that lives as long as the rank.
///
/// Errors: no mon answers, another process holds the rank, the address is in use.
pub fn start(config: Config, env: Env) -> LocalBoxFuture<'static, Result<Handle, Error>> {
    start_with(config, env, Box::new(|backends| backends))
}

/// Starts a rank whose calls to other processes go through `wrap`. The simulator uses this to repeat requests.
///
/// Errors: as [`start`].
///
/// The future is boxed, so that the code of the rank is compiled once, and not in each program that starts one.
pub fn start_with(config: Config, env: Env, wrap: WrapBackends) -> LocalBoxFuture<'static, Result<Handle, Error>> {
    Box::pin(start_rank(config, env, wrap))
}

/// Function that may replace the calls of a rank to other processes.
pub type WrapBackends = Box<dyn FnOnce(Backends) -> Backends>;

async fn start_rank(config: Config, env: Env, wrap: WrapBackends) -> Result<Handle, Error> {
    let rank = Rank(config.rank);
    let mons = MonClient::new(Arc::clone(&env.net), config.mons.clone())?;
    let listener = pando_rpc::bind(&env.net, config.listen).await;
    let listener = listener.map_err(|error| Error::new(Reason::InvalidRequest, error.to_string()))?;
    let advertise = Some(config.advertise.as_str()).filter(|address| !address.is_empty());
    let address = pando_grammar::address::advertised(advertise, listener.local);
    let http = HttpPort::bind(config.http.as_ref(), env.net.credential_path(), Some(&address)).await?;
    let http_address = http.as_ref().map_or("", HttpPort::address).to_owned();
    let (cluster_id, boot_id) = (config.cluster()?, config.boot_id().into());
    let host = config.host.clone();
    let request = RegisterRankRequest { cluster_id, rank: rank.0, boot_id, address, version: None, host };
    // A rank that cannot use the database must not get subtrees.
    let map = mons.get_map(pando_proto::Epoch(0)).await?;
    if request.cluster_id.is_empty() || request.cluster_id == map.cluster_id[..] {
        MetadataPool::check(&map).await?;
    }
    let registered = mons.register_rank(request).await?;
    let incarnation = registered.incarnation;
    let (session, map) = mons.register_rank_session(rank, incarnation).await?;
    let lease = Arc::new(Lease::new(Arc::clone(&env.clock)));
    // Real time must not influence a simulated run.
    let runtime = config.boot_seed.is_none().then(tokio::runtime::Handle::current);
    let loads = Arc::new(Loads::new(Arc::clone(&env.clock), runtime));
    let (hint_sender, hints) = mpsc::unbounded_channel();
    let sessions = Sessions::default();
    mons.heartbeat_rank(
        rank,
        incarnation,
        Arc::clone(&lease),
        &env,
        Arc::new(reporter(Arc::clone(&loads), sessions.clone(), Arc::clone(&env.clock), http_address)),
        Arc::new(hint_receiver(Arc::clone(&loads), hint_sender)),
    );
    end_former_sessions(&mons, &map, session, rank).await?;
    let watch = mons.watch(map, env.shutdown.clone());
    let (net, links) = (Arc::clone(&env.net), mons.osd_links());
    let osds = RecordClient::of_daemon(net, watch.clone(), env.shutdown.clone(), links.clone());
    let pool = MetadataPool::new(osds, watch.clone(), Arc::clone(&lease), mons.waits().clone());
    let backends = Backends {
        records: Rc::new(pool.clone()),
        objects: Rc::new(ObjectClient::of_session(
            Arc::clone(&env.net),
            watch.clone(),
            session,
            env.shutdown.clone(),
            links.clone(),
        )),
        mons: Rc::new(RankMons { client: mons.clone(), map: watch.clone(), rank, incarnation }),
        peers: Rc::new(RankPeers::new(Arc::clone(&env.net), &watch.current().cluster_id)),
    };
    let deps = RankDeps {
        rank,
        incarnation,
        map: watch,
        lease: Arc::clone(&lease),
        backends: wrap(backends),
        cache_bytes: config.cache_bytes,
        loads: Arc::clone(&loads),
    };
    let (mut handle, registry) = serve_with_registry(deps, sessions, config.root_owner, listener, env.clone()).await;
    handle.tasks.push(spawn_watched(
        &registry,
        "the task for hints of the balancer",
        run_hints(Arc::clone(&registry), hints),
    ));
    handle.tasks.push(spawn_watched(&registry, "the task that spreads directories", spread_all(Arc::clone(&registry))));
    if let Some(port) = http {
        handle.tasks.push(pando_rpc::spawn(metrics::serve(port, Arc::clone(&registry), loads)));
    }
    let shutdown = env.shutdown.clone();
    handle.tasks.push(tokio::task::spawn_local(async move {
        tokio::select! {
            biased;
            () = shutdown.stopped() => {}
            loss = pool.follow_stores(mons.clone(), RankProcess { rank, incarnation }) => registry.fail(loss.message),
        }
        let remaining = lease.remaining();
        lease.give_up();
        // R32: the next owners must not serve while clients use leases of this rank.
        let _ = tokio::time::timeout(remaining, registry.lease_holders.closed()).await;
        let last_calls = async {
            let _ = mons.release_lease_after(registry.failure.get(), Daemon::Rank(rank), incarnation).await;
            let _ = mons.end_session(session, false).await;
        };
        let _ = tokio::time::timeout(SHUTDOWN_RPC_TIMEOUT, last_calls).await;
    }));
    Ok(handle)
}

/// Returns the function that makes the rank's part of each heartbeat.
fn reporter(
    loads: Arc<Loads>,
    sessions: Sessions,
    clock: Arc<dyn Clock>,
    http_address: String,
) -> impl Fn() -> RankReport {
    let started = clock.boottime();
    move || RankReport {
        load: loads.report(),
        activity: Some(ActivityReport {
            http_address: http_address.clone(),
            cache: loads.cache_report(),
            ..loads.activity.lock().take_report(clock.boottime())
        }),
        client_waits: loads.oldest_client_waits(clock.boottime()),
        client_silence: clock.boottime().saturating_sub(sessions.last_message().unwrap_or(started)),
    }
}

/// Returns the function that takes the requests of the balancer from the answer to each heartbeat.
fn hint_receiver(
    loads: Arc<Loads>,
    changes: mpsc::UnboundedSender<(Vec<Deal>, Vec<u64>)>,
) -> impl Fn(HeartbeatResponse) {
    move |answer| {
        loads.wants_short_logs.store(answer.wants_short_logs, Ordering::Relaxed);
        if !(answer.deals.is_empty() && answer.merges.is_empty()) {
            // The receiver is dropped only when the rank ends.
            let _ = changes.send((answer.deals, answer.merges));
        }
    }
}

/// Ends the sessions of earlier processes of this rank, so that their late writes are refused (R22).
async fn end_former_sessions(mons: &MonClient, map: &ClusterMap, own: ClientId, rank: Rank) -> Result<(), Error> {
    for (client, session) in &map.sessions {
        if *client != own && session.rank == Some(rank) {
            mons.end_session(*client, true).await?;
        }
    }
    Ok(())
}

/// Serves with given connections on a bound listener. See [`start`] for the runtime that this needs.
pub async fn serve(deps: RankDeps, listener: Listener, env: Env) -> Handle {
    serve_with_registry(deps, Sessions::default(), Config::default().root_owner, listener, env).await.0
}

async fn serve_with_registry(
    deps: RankDeps,
    sessions: Sessions,
    root_owner: (u32, u32),
    listener: Listener,
    env: Env,
) -> (Handle, Arc<SubtreeRegistry>) {
    let address = listener.local;
    let registry = Arc::new(SubtreeRegistry {
        rank: deps.rank,
        incarnation: deps.incarnation,
        map: deps.map.clone(),
        clock: Arc::clone(&env.clock),
        sessions,
        lease_holders: watch::Sender::new(()),
        queued_bytes: Default::default(),
        shutdown: env.shutdown.clone(),
        cache_bytes: deps.cache_bytes,
        imports: Imports::default(),
        dealt_files: crate::dealt_files::DealtFiles::default(),
        failure: Arc::default(),
        pending: PendingRequests::default(),
        routed_reads: Default::default(),
        served: Mutex::default(),
    });
    let (memory, state) = Memory::new(deps.cache_bytes, registry.imports.bytes());
    deps.loads.cache.get_or_init(|| state.clone());
    let routes = pando_rpc::standard_routes("pando.mds.v1").await;
    let routes = routes
        .add_service(client_stream::service(&registry))
        .add_service(lease_stream::service(&registry, &deps))
        .add_service(InterceptedService::new(unary::service(&registry), client_stream::check_cluster(&registry)))
        .add_service(InterceptedService::new(admin::service(&registry), client_stream::check_cluster(&registry)))
        .add_service(InterceptedService::new(
            cache::service(&registry, &state),
            client_stream::check_cluster(&registry),
        ));
    let server = pando_rpc::serve_guarded(listener, routes, env.shutdown.clone(), deps.map.subscribe());
    let serving = spawn_watched(&registry, "the gRPC server", async move {
        if let Err(error) = server.await {
            tracing::error!(%error, "the server stopped");
        }
    });
    let eviction = evict_silent_sessions(Arc::clone(&registry), deps.backends.clone(), Arc::clone(&deps.lease));
    let evicting = spawn_watched(&registry, "the eviction of silent sessions", eviction);
    let supervising = spawn_watched(
        &registry,
        "the supervision of subtrees",
        run_supervisors(Arc::clone(&registry), deps, memory, root_owner),
    );
    let failure = Arc::clone(&registry.failure);
    let sessions = registry.sessions.clone();
    (Handle { address, cache: state, failure, sessions, tasks: vec![serving, evicting, supervising] }, registry)
}

/// Runs a task of the rank. If the task panics, the rank stops.
fn spawn_watched(
    registry: &Arc<SubtreeRegistry>,
    name: &'static str,
    task: impl Future<Output = ()> + 'static,
) -> tokio::task::JoinHandle<()> {
    let registry = Arc::clone(registry);
    tokio::task::spawn_local(async move {
        if let Err(error) = tokio::task::spawn_local(task).await
            && error.is_panic()
        {
            registry.fail(format!("{name} has panicked"));
        }
    })
}

/// Evicts sessions that are silent for too long (R9). A rank without a lease, or without subtrees, receives no
/// messages; so silence counts from the end of that time. Each scan also closes stalled connections (R87).
async fn evict_silent_sessions(registry: Arc<SubtreeRegistry>, backends: Backends, lease: Arc<Lease>) {
    let mut was_disconnected = true;
    loop {
        tokio::select! {
            () = tokio::time::sleep(SESSION_SCAN_INTERVAL) => {}
            () = registry.shutdown.stopped() => return,
        }
        registry.queued_bytes.close_stalled();
        let map = registry.map.current();
        if !lease.is_valid() || registry.serves_nothing() {
            registry.sessions.forget_ended(&map);
            was_disconnected = true;
            continue;
        }
        if std::mem::take(&mut was_disconnected) {
            registry.sessions.reset_idle(registry.clock.boottime());
        }
        let timeout = Duration::from_millis(map.setting_u64(settings::SESSION_TIMEOUT_MILLIS));
        let mut silent = registry.sessions.find_silent(&map, registry.clock.boottime(), timeout);
        silent.truncate(MAX_EVICTED);
        let Some(first) = silent.first().copied() else { continue };
        let count = silent.len();
        tracing::info!(%first, count, "silent sessions are evicted");
        if let Err(error) = backends.mons.evict(silent).await {
            tracing::warn!(%first, count, %error, "the mons did not evict silent sessions; it is tried again");
        }
    }
}
