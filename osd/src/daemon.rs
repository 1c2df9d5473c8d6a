//! Life cycle of an OSD: it opens its engine, registers, serves, and gives its lease back.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use pando_cluster_map::ClusterMap;
use pando_mon_client::{Daemon, MonClient, OsdReport};
use pando_proto::mon::{ActivityReport, RegisterOsdRequest};
use pando_proto::{Error, OsdId, Reason, Result};
use pando_rpc::{Env, HttpPort, Lease};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::activity::OsdActivity;
use crate::bucket;
use crate::config::{Config, Storage};
use crate::engine::commit::StatsReader;
use crate::engine::{self, Directory, DirectoryError, Engine, EngineError, EngineKind, EngineOptions};
use crate::engine_io::EngineIo;
use crate::identity;
use crate::links::Links;
use crate::pg::MapView;
use crate::pgs::{Osd, REQUEST_MEMORY_KIB};
use crate::saved_map::{self, MapSaver};
use crate::scrubber::Scrubber;
use crate::services;
use crate::space::Space;

/// The pause between two measurements of the space that the stored data take. A long measurement makes the pause
/// longer: by this factor of its duration.
const HELD_BYTES_INTERVAL: Duration = Duration::from_secs(2);
const HELD_BYTES_REST_FACTOR: u32 = 20;
/// The time between two looks at the free space of the disk.
const USAGE_INTERVAL: Duration = Duration::from_millis(200);
/// The time between two looks while writes take the last space.
const LAST_SPACE_INTERVAL: Duration = Duration::from_millis(20);
const LAST_SPACE_BYTES: RangeInclusive<u64> = 1..=128 << 20;
/// Placement groups that an OSD copies to the bucket at the same time.
const MAX_UPLOADS: usize = 4;
/// The time for giving the lease back.
const LEASE_RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// A running OSD.
pub struct Handle {
    address: SocketAddr,
    id: OsdId,
    failure: Arc<OnceLock<Error>>,
    commit_stats: StatsReader,
    stopped: JoinHandle<()>,
}

impl Handle {
    /// The address that the OSD listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The id of the OSD in the map.
    pub fn id(&self) -> OsdId {
        self.id
    }

    /// The error that stopped the OSD; empty if there was none. The value stays valid after [`join`](Self::join).
    pub fn failure(&self) -> Arc<OnceLock<Error>> {
        Arc::clone(&self.failure)
    }

    /// Statistics of the commits to the engine.
    pub fn commit_stats(&self) -> StatsReader {
        self.commit_stats.clone()
    }

    /// Waits until the OSD has stopped: after `env.shutdown`, or after a failure of its disk.
    pub async fn join(self) {
        let _ = self.stopped.await;
    }
}

fn storage_error(error: EngineError) -> Error {
    let reason = match &error {
        EngineError::Directory(DirectoryError::OtherCluster { .. }) => Reason::WrongCluster,
        EngineError::Directory(DirectoryError::NewerFormat { .. }) => Reason::NewerFormat,
        EngineError::Directory(DirectoryError::Damaged { .. } | DirectoryError::DamagedStore { .. }) => Reason::Corrupt,
        EngineError::Corrupt { .. } => Reason::Corrupt,
        EngineError::Full => Reason::NoSpace,
        EngineError::Invalid(_) => Reason::InvalidRequest,
        EngineError::Directory(_) | EngineError::Io(_) | EngineError::Closed => Reason::Storage,
    };
    Error::new(reason, error.to_string())
}

fn open(config: &Config) -> Result<(Arc<dyn Engine>, Directory)> {
    match &config.storage {
        Storage::Directory { path, engine, options } => {
            let options = EngineOptions { cluster: config.cluster.or(options.cluster), ..options.clone() };
            engine::open(*engine, path, &options).map_err(storage_error)
        }
        Storage::Engine { engine, uuid } => Ok((Arc::clone(engine), Directory::in_memory_as(*uuid))),
    }
}

/// Starts an OSD. It serves when this returns, and refuses requests until the mon has given it a lease.
///
/// # Errors
/// The data directory is not usable, the address is taken, or no mon answers.
///
/// The future is boxed, so that the code of the OSD is compiled once, and not in each program that starts one.
pub fn start(config: Config, env: Env) -> BoxFuture<'static, Result<Handle>> {
    Box::pin(start_osd(config, env))
}

async fn start_osd(config: Config, env: Env) -> Result<Handle> {
    refuse_bare_directory(&config, &env).await?;
    let (engine, directory) = open(&config)?;
    let bound = pando_rpc::bind(&env.net, config.listen).await;
    let listener = bound.map_err(|error| Error::new(Reason::Unavailable, error.to_string()))?;
    let address = listener.local;
    let advertised = pando_grammar::address::advertised(config.advertise.as_deref(), address);
    let http = HttpPort::bind(config.http.as_ref(), env.net.credential_path(), Some(&advertised)).await?;
    let activity = Arc::new(OsdActivity::new(Arc::clone(&env.clock)));
    let disk = EngineIo::start(&engine, &config, config.read_threads).map_err(storage_error)?;
    disk.commits.measure_in(&activity.commit_times);
    let commit_stats = disk.commits.stats_reader();
    let usage = engine.usage().map_err(storage_error)?;
    let space = Arc::new(Space::new(usage, config.full_ratio_percent, disk_id(&config)));

    let mon = MonClient::new(Arc::clone(&env.net), config.mons.clone())?;
    let saved = saved_map::load(&*engine)?;
    let stored = disk.reads.run(|engine| engine.pgs()).await.map_err(storage_error)?;
    let map = saved_map::fetch_map(&config, &mon, directory.uuid(), saved.as_ref()).await?;
    let own = identity::describe(&config, directory.uuid(), &advertised);
    // The mons refuse the registration of another cluster's OSD.
    if directory.cluster().or(config.cluster).is_none_or(|own| own == map.cluster_id) {
        // If the map does not continue the saved one, the mons refuse the registration, and `pando status` says why.
        if saved.as_ref().is_none_or(|saved| map.check_continues(saved.version(), "this OSD").is_ok()) {
            saved_map::check_known(&map, directory.uuid(), &stored)?;
        }
        // An OSD that cannot use the bucket must not get placement groups.
        bucket::check_at_start(&config, &map, directory.uuid()).await?;
        if saved.is_none() && map.osds.values().all(|osd| osd.uuid != directory.uuid()) {
            saved_map::check_bucket(&config, &mon, &map).await?;
        }
        identity::compare_holds(&config, &map, &own);
        identity::check(&config, &env.net, &mon, map, &own).await?;
    }
    let mut request = registration(&config, &directory, own, usage.total_bytes);
    request.seen_map = saved.as_ref().map(|saved| saved.version().to_proto());
    let registered = mon.register_osd(request).await?;
    bind_to_cluster(&config, &directory, &registered.cluster_id)?;
    let map = registered.map.as_ref().ok_or_else(|| Error::new(Reason::Internal, "the mon sent no map"))?;
    let map = Arc::new(ClusterMap::from_proto(map)?);
    let mut saver = MapSaver::default();
    let bucket = tokio::sync::watch::Sender::new(bucket::unchecked());
    saver.save(&disk, &map, bucket.subscribe()).await;
    let me = OsdId(registered.osd_id);
    let lease = Arc::new(Lease::new(Arc::clone(&env.clock)));

    let osd = Arc::new(Osd {
        me,
        activity: Arc::clone(&activity),
        links: Links::new(Arc::clone(&env.net), config.threads_for_data()),
        config,
        disk,
        compression: engine.compression().unwrap_or_default(),
        bucket,
        has_bucket_outage: Default::default(),
        is_bucket_full: Default::default(),
        bucket_bytes: Default::default(),
        bucket_problems: Default::default(),
        suspects: Default::default(),
        uploads: Arc::new(Semaphore::new(MAX_UPLOADS)),
        lease: Arc::clone(&lease),
        sync_pacer: Default::default(),
        space: Arc::clone(&space),
        map: mon.watch(Arc::clone(&map), env.shutdown.clone()),
        mon: mon.clone(),
        shutdown: env.shutdown.clone(),
        runtime: tokio::runtime::Handle::current(),

        request_memory: Arc::new(Semaphore::new(REQUEST_MEMORY_KIB)),
        failure: Arc::default(),
        pgs: dashmap::DashMap::default(),
        view: Mutex::new(MapView::new(Arc::clone(&map))),
    });
    if !osd.config.inline_io {
        crate::disk_watchdog::spawn(Arc::downgrade(&osd), Arc::clone(&env.net))
            .map_err(|error| Error::new(Reason::Unavailable, format!("cannot start a thread: {error}")))?;
    }
    // Leftover copies are opened too, so that their content is deleted.
    for pg in stored {
        drop(osd.open(pg));
    }
    osd.map_changed(MapView::new(map)).await;
    let asked = Arc::clone(&osd);
    let removals = move |members| {
        let osd = Arc::clone(&asked);
        pando_rpc::spawn(async move { osd.change_members(members).await });
    };
    let watched = osd.disk.clone();
    let scrubber = Scrubber::new(Arc::clone(&osd), Arc::clone(&env.clock));
    let scrubs = Arc::clone(&scrubber);
    let http_address = http.as_ref().map_or("", HttpPort::address).to_owned();
    let usage = Arc::new(move || OsdReport {
        disk: space.report(),
        disk_wait: watched.stalled_for(),
        scrub: Some(scrubs.report()),
        activity: Some(ActivityReport { http_address: http_address.clone(), ..activity.take_report() }),
    });
    mon.heartbeat_osd(me, registered.incarnation, lease, &env, usage, Arc::new(removals));

    let metrics =
        http.map(|port| pando_rpc::spawn(crate::metrics::serve(port, Arc::clone(&osd), Arc::clone(&scrubber))));
    let routes = services::routes(&osd).await;
    let failure = Arc::clone(&osd.failure);
    let stopped = pando_rpc::spawn(async move {
        let threads = osd.config.threads_for_data();
        let serving =
            pando_rpc::serve_with_threads(threads, listener, routes, env.shutdown.clone(), osd.map.subscribe());
        let serving = pando_rpc::spawn(serving);
        let saving = saver.bucket_writer(directory.uuid(), osd.bucket.subscribe());
        let following = pando_rpc::spawn(follow_map(Arc::clone(&osd), saver));
        let watching = pando_rpc::spawn(watch_space(Arc::clone(&osd)));
        tokio::select! {
            biased;
            () = env.shutdown.stopped() => {}
            () = bucket::watch(&osd) => {}
            () = saving => {}
            () = scrubber.run() => {}
        }
        // The OSD refuses everything from here on, before the mon may give its work to others (R13).
        osd.lease.give_up();
        let release = osd.mon.release_lease_after(osd.failure.get(), Daemon::Osd(osd.me), registered.incarnation);
        if let Ok(Err(error)) = tokio::time::timeout(LEASE_RELEASE_TIMEOUT, release).await {
            tracing::debug!(%error, "the lease was not given back: the mon waits for it to expire");
        }
        osd.links.close();
        for task in [following, watching].into_iter().chain(metrics) {
            let _ = task.await;
        }
        if let Ok(Err(error)) = serving.await {
            tracing::warn!(%error, "the listener failed");
        }
        osd.disk.commits.close().await;
        osd.disk.reads.close().await;
        drop(directory);
    });
    Ok(Handle { address, id: me, failure, commit_stats, stopped })
}

fn registration(
    config: &Config,
    directory: &Directory,
    own: pando_cluster_map::Osd,
    total_bytes: u64,
) -> RegisterOsdRequest {
    RegisterOsdRequest {
        cluster_id: directory.cluster().or(config.cluster).map(|id| Bytes::copy_from_slice(&id)).unwrap_or_default(),
        uuid: Bytes::copy_from_slice(&directory.uuid()),
        boot_id: Bytes::copy_from_slice(uuid::Uuid::new_v4().as_bytes()),
        address: own.address,
        data_dir: own.data_dir,
        mount_point: own.mount_point,
        host: own.host,
        weight: config.weight,
        holds: config.holds.into(),
        total_bytes,
        weighs_nothing: config.weight == 0,
        ..RegisterOsdRequest::default()
    }
}

/// Refuses an empty directory in the place of a known one before anything is written to it (R81). Only the map knows
/// the disks, so no directory is created while the mons are away.
async fn refuse_bare_directory(config: &Config, env: &Env) -> Result<()> {
    let Storage::Directory { path, engine: kind, .. } = &config.storage else { return Ok(()) };
    if *kind == EngineKind::Memory || engine::directory::has_superblock(path) {
        return Ok(());
    }
    let mon = MonClient::new(Arc::clone(&env.net), config.mons.clone())?;
    let address = pando_grammar::address::advertised(config.advertise.as_deref(), config.listen);
    let own = identity::describe(config, [0; 16], &address);
    let map = saved_map::fetch_map(config, &mon, own.uuid, None).await?;
    identity::check_before_creation(config, &mon, map, &own).await
}

fn bind_to_cluster(config: &Config, directory: &Directory, cluster: &Bytes) -> Result<()> {
    let cluster: [u8; 16] =
        cluster.as_ref().try_into().map_err(|_| Error::new(Reason::Internal, "the mon sent an invalid cluster id"))?;
    // A mon refuses a registration for another cluster, unless the mon did not know its own cluster yet.
    if config.cluster.is_some_and(|named| named != cluster) {
        let message = "the mons belong to another cluster than the configured one: check the mon addresses";
        return Err(Error::new(Reason::WrongCluster, message));
    }
    directory.set_cluster(cluster).map_err(|error| storage_error(error.into()))
}

async fn follow_map(osd: Arc<Osd>, mut saver: MapSaver) {
    let stopped = osd.shutdown.clone();
    let mut maps = osd.map.clone();
    let following = async {
        // Maps may have arrived before this task began.
        let mut map = maps.current();
        loop {
            saver.save(&osd.disk, &map, osd.bucket.subscribe()).await;
            osd.map_changed(MapView::new(map)).await;
            map = maps.changed().await;
        }
    };
    stopped.run_until_stopped(following).await;
}

/// Returns a number that all OSDs on the same disk have in common.
fn disk_id(config: &Config) -> u64 {
    match &config.storage {
        Storage::Directory { path, .. } => engine::disk::disk_id(path),
        Storage::Engine { uuid, .. } => u64::from_be_bytes(*uuid.first_chunk().unwrap_or(&[0; 8])),
    }
}

/// Measures the space of the disk regularly, and logs when the disk becomes full (I9).
async fn watch_space(osd: Arc<Osd>) {
    let stopped = osd.shutdown.clone();
    let watching = async {
        let mut was_full = false;
        loop {
            let committed = osd.disk.commits.stats().bytes;
            match osd.disk.reads.run(|engine| engine.usage()).await {
                Ok(usage) => {
                    osd.space.update(usage, committed);
                    let is_full = osd.is_full();
                    if std::mem::replace(&mut was_full, is_full) != is_full {
                        let used = usage.used_bytes >> 20;
                        let total = usage.total_bytes >> 20;
                        let now = if is_full { "full: only deletes are accepted" } else { "no longer full" };
                        tracing::warn!(osd = %osd.me, "the disk is {now} ({used} of {total} MiB are in use)");
                    }
                }
                Err(error) => tracing::warn!(%error, "cannot read the free space of the disk"),
            }
            wait_for_next_look(&osd, committed).await;
        }
    };
    tokio::select! {
        () = stopped.stopped() => {}
        () = watching => {}
        () = watch_held_bytes(&osd) => {}
    }
}

/// Waits until the free space has to be measured again. Writes since the last measurement count twice. So on a nearly full
/// disk, a long wait would cause an early ENOSPC.
async fn wait_for_next_look(osd: &Osd, committed_bytes: u64) {
    if !LAST_SPACE_BYTES.contains(&osd.space.report().writable_bytes) {
        return tokio::time::sleep(USAGE_INTERVAL).await;
    }
    for _ in 0..USAGE_INTERVAL.as_millis() / LAST_SPACE_INTERVAL.as_millis() {
        tokio::time::sleep(LAST_SPACE_INTERVAL).await;
        if osd.disk.commits.stats().bytes != committed_bytes {
            break;
        }
    }
}

/// Measures the space of the stored data regularly.
async fn watch_held_bytes(osd: &Osd) {
    let mut previous = Duration::ZERO;
    loop {
        let begin = Instant::now();
        match osd.disk.reads.run(|engine| Ok((engine.held_bytes()?, engine.breakdown()?))).await {
            Ok((mut held, mut breakdown)) => {
                for in_bucket in &osd.bucket_bytes {
                    held += *in_bucket;
                    if in_bucket.key().pool != pando_proto::ids::METADATA_POOL {
                        breakdown.object_bytes = breakdown.object_bytes.map(|bytes| bytes + *in_bucket);
                    }
                }
                osd.space.set_held(held, breakdown);
            }
            Err(error) => tracing::debug!(%error, "cannot measure the space of the stored data"),
        }
        // The engine `file` examines each of its files, and needs a long rest. One slow call is no reason for that: it
        // may have waited while the engine was opened again.
        let took = begin.elapsed();
        tokio::time::sleep(HELD_BYTES_INTERVAL + took.min(previous) * HELD_BYTES_REST_FACTOR).await;
        previous = took;
    }
}
