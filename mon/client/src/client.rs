//! [`MonClient`]: calls of `pando.mon.v1.ClusterService`.

mod subtrees;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::{ClusterMap, MapVersion, OLDEST_LEVEL, Session};
use pando_proto::mon::cluster_service_client::ClusterServiceClient;
use pando_proto::mon::{
    self, RegisterClientRequest, RegisterOsdRequest, RegisterOsdResponse, RegisterRankRequest, RegisterRankResponse,
};
use pando_proto::rights::Squash;
use pando_proto::{
    ClientId, Epoch, Errno, Error, Ino, MAX_MESSAGE_BYTES, OsdId, PgId, Rank, Reason, Result, ShardId, SubtreeId,
};
use pando_rpc::Net;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

pub use self::subtrees::MoveOutcome;
use crate::targets::{MonChannel, Targets};
use crate::{Daemon, OsdLinks, Waits};

/// Time limit for a call with its retries.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for the registration of a rank. It may have to wait for the end of the longest lease, plus the mon's
/// safety margin.
const REGISTER_RANK_TIMEOUT: Duration = Duration::from_secs(90);
/// Interval of log messages while the registration of a rank waits.
const REGISTER_RANK_LOG_INTERVAL: Duration = Duration::from_secs(4);
/// No OSD has this id. As the next primary, it means that a member is only demoted.
const NO_SUCCESSOR: OsdId = OsdId(0);

/// A client of the mons. Clones share their connections.
#[derive(Clone)]
pub struct MonClient(Arc<Inner>);

/// State that all clones share.
struct Inner {
    /// The known mons.
    targets: Targets,
    /// The time limit for a call with its retries.
    limit: Duration,
    /// The connections to OSDs that are broken. Each heartbeat reports them.
    links: OsdLinks,
    /// The state of the external store. Each heartbeat reports it.
    store: tokio::sync::watch::Sender<mon::StoreReport>,
    /// The newest map that the watch has received. `None` without a watch. A lease that was granted under a newer map
    /// does not count yet (R13).
    seen_map: Mutex<Option<MapVersion>>,
    /// The signal that the leader has a map which the watch has not received in time.
    late_map: Notify,
    /// The process has registered as an OSD or rank, and has no credential.
    is_open_daemon: AtomicBool,
    /// The first registration of a session. The maps for the role `client` have no nonces (R73).
    registration: Mutex<Option<RegisterClientRequest>>,
    /// The users as which the first session may act (R75).
    squash: OnceLock<Squash>,
    /// The identity had no right to write when that session began.
    is_read_only: OnceLock<bool>,
}

pub(crate) fn service(channel: MonChannel) -> ClusterServiceClient<MonChannel> {
    ClusterServiceClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
}

impl MonClient {
    /// Creates a client for these mons (`host:port`). It connects at the first call.
    ///
    /// Errors: no address, or an invalid one.
    pub fn new(net: Arc<dyn Net>, mons: Vec<String>) -> Result<Self> {
        let targets = Targets::new(net, mons)?;
        let links = OsdLinks::default();
        Ok(Self(Arc::new(Inner {
            targets,
            limit: CALL_TIMEOUT,
            links,
            store: Default::default(),
            seen_map: Mutex::default(),
            late_map: Notify::new(),
            is_open_daemon: AtomicBool::new(false),
            registration: Mutex::default(),
            squash: OnceLock::new(),
            is_read_only: OnceLock::new(),
        })))
    }

    /// Creates a client for these mons and those of a map. Mons of another cluster refuse it (R47).
    ///
    /// Errors: as [`new`](Self::new).
    pub fn of_cluster(net: Arc<dyn Net>, mons: Vec<String>, map: &ClusterMap) -> Result<Self> {
        let client = Self::new(net, mons)?;
        client.targets().bind(&map.cluster_id);
        client.targets().learn(map.mons.values().map(|mon| mon.address.as_str()));
        Ok(client)
    }

    /// Sets the time limit for calls. Must be called before the first clone.
    #[must_use]
    pub fn with_limit(mut self, limit: Duration) -> Self {
        if let Some(inner) = Arc::get_mut(&mut self.0) {
            inner.limit = limit;
        }
        self
    }

    pub(crate) fn targets(&self) -> &Targets {
        &self.0.targets
    }

    /// Repeats an [attempt](Targets::call) within the time limit of this client.
    pub(crate) fn call<'a, T: Send + 'static, F>(
        &'a self,
        attempt: impl FnMut(MonChannel) -> F + Send + 'a,
    ) -> impl Future<Output = Result<T>> + Send + 'a
    where
        F: Future<Output = Result<tonic::Response<T>, tonic::Status>> + Send + 'a,
    {
        self.0.targets.call(self.0.limit, attempt)
    }

    /// The list of broken connections to OSDs, which the process has to update. Heartbeats report it to the mons. These
    /// then remove unreachable members from placement groups (R26).
    pub fn osd_links(&self) -> &OsdLinks {
        &self.0.links
    }

    /// The requests of this process that wait. Heartbeats and the reports of clients name the oldest ones (R59).
    pub fn waits(&self) -> &Waits {
        self.0.links.waits()
    }

    /// Sets the state of the external store for the next heartbeats.
    pub fn report_store(&self, report: mon::StoreReport) {
        self.0.store.send_replace(report);
    }

    pub(crate) fn store_report(&self) -> Option<mon::StoreReport> {
        Some(self.0.store.borrow().clone()).filter(|report| report.version > 0)
    }

    /// Reports that the primary `osd` has copied a placement group to the bucket (R53). Idempotent.
    pub async fn confirm_upload(&self, pg: PgId, config: u64, osd: OsdId) -> Result<Epoch> {
        let request = mon::ConfirmMemberRequest { pool: pg.pool.0, index: pg.index, config, osd_id: osd.0 };
        Ok(Epoch(self.call(attempt!(confirm_upload, request)).await?.map_epoch))
    }

    /// Notes a map that a watch has published, and learns the addresses of the mons from it.
    pub(crate) fn record_map(&self, map: &ClusterMap) {
        self.0.targets.learn(map.mons.values().map(|mon| mon.address.as_str()));
        self.0.targets.net().refuse_revoked(&map.access);
        // Code that runs under this lock cannot panic.
        let mut seen = self.0.seen_map.lock();
        if seen.is_none_or(|seen| seen.epoch < map.epoch) {
            *seen = Some(map.version());
        }
    }

    fn note_daemon(&self) {
        self.0.is_open_daemon.store(self.0.targets.net().identity().is_none(), Ordering::Relaxed);
    }

    /// True if the process is an OSD or rank without a credential.
    pub(crate) fn is_open_daemon(&self) -> bool {
        self.0.is_open_daemon.load(Ordering::Relaxed)
    }

    pub(crate) fn late_map(&self) -> &Notify {
        &self.0.late_map
    }

    pub(crate) fn seen_map(&self) -> Option<MapVersion> {
        *self.0.seen_map.lock()
    }

    /// The epoch of the newest map that the watch has received. 0 without a watch.
    pub(crate) fn newest_epoch(&self) -> u64 {
        self.seen_map().map_or(0, |seen| seen.epoch.0)
    }

    /// Registers the process of an OSD. Idempotent for one `boot_id`.
    pub async fn register_osd(&self, mut request: RegisterOsdRequest) -> Result<RegisterOsdResponse> {
        self.note_daemon();
        request.version = Some(crate::version());
        self.call(attempt!(register_osd, request)).await
    }

    /// Registers the process of a rank. Waits until no other process can hold the rank's lease.
    pub async fn register_rank(&self, mut request: RegisterRankRequest) -> Result<RegisterRankResponse> {
        self.note_daemon();
        request.version = Some(crate::version());
        let rank = Rank(request.rank).to_string();
        self.call_after_lease(&rank, "--rank", attempt!(register_rank, request)).await
    }

    /// Returns the numbers for the ranks of a host. Waits until no other process of the host can hold a lease.
    pub async fn reserve_ranks(&self, request: mon::ReserveRanksRequest) -> Result<Vec<u32>> {
        Ok(self.call_after_lease(&request.host, "--host", attempt!(reserve_ranks, request)).await?.ranks)
    }

    /// Repeats a call while the mons refuse it because another process may be serving as `name`, which `flag` sets.
    async fn call_after_lease<T: Send + 'static, F, Fut>(&self, name: &str, flag: &str, call: F) -> Result<T>
    where
        F: Fn(MonChannel) -> Fut + Copy + Send,
        Fut: Future<Output = Result<tonic::Response<T>, tonic::Status>> + Send,
    {
        let began = Instant::now();
        let deadline = began + REGISTER_RANK_TIMEOUT;
        loop {
            match self.0.targets.call(self.0.limit.min(REGISTER_RANK_LOG_INTERVAL), call).await {
                Err(error) if error.reason == Reason::Unavailable && Instant::now() < deadline => {
                    // An error without a retry hint means that no mon has answered. Then the longer time limit does not
                    // apply.
                    let Some(pause) = error.retry_after else {
                        if began.elapsed() < self.0.limit {
                            continue;
                        }
                        return Err(error);
                    };
                    tracing::warn!(
                        %error,
                        "waiting; if another process is to continue as {name}, stop this one or give it another {flag}"
                    );
                    tokio::time::sleep(pause).await;
                }
                other => return other,
            }
        }
    }

    /// Registers a client session. Returns its id (R9), and a map that contains the session.
    ///
    /// Errors: `INVALID_REQUEST` for a description like `mds.N`, which is reserved for ranks.
    pub async fn register_client(&self, description: &str) -> Result<(ClientId, Arc<ClusterMap>)> {
        self.register_session(RegisterClientRequest { description: description.to_owned(), ..new_session() }).await
    }

    /// Returns the nonce of the first session of this client.
    pub fn session_nonce(&self) -> Bytes {
        self.0.registration.lock().as_ref().map(|request| request.nonce.clone()).unwrap_or_default()
    }

    /// Registers a client session that has no open files, and that shows the directory `mounted_path`, unless that is
    /// empty. With the nonce of a living session, returns that one (R139).
    ///
    /// The client must call [`announce_handles`](Self::announce_handles) before it opens a file. Until then, no owner
    /// waits for reclaims of the session (R19). With `wants_reduced_map`, the map and those that a [watch](Self::watch)
    /// from it brings are reduced (R70).
    ///
    /// Errors: as [`register_client`](Self::register_client).
    pub async fn register_with_nonce(
        &self,
        earlier: Option<Bytes>,
        description: &str,
        mounted_path: &[u8],
        wants_reduced_map: bool,
    ) -> Result<(ClientId, Arc<ClusterMap>)> {
        let fresh = new_session();
        let request = RegisterClientRequest {
            nonce: earlier.unwrap_or(fresh.nonce),
            description: description.to_owned(),
            mounted_path: mounted_path.to_vec().into(),
            without_handles: true,
            wants_reduced_map,
            ..fresh
        };
        let (client, mut map) = self.register_session(request).await?;
        if wants_reduced_map {
            // The watch asks later mons for reduced maps too.
            Arc::make_mut(&mut map).reduced_for = Some(client);
        }
        Ok((client, map))
    }

    /// Returns the users as which the first session of this client may act (R75).
    pub fn squash(&self) -> Squash {
        self.0.squash.get().cloned().unwrap_or_default()
    }

    /// Returns true if the identity had no right to write when its first session began.
    pub fn is_read_only(&self) -> bool {
        self.0.is_read_only.get() == Some(&true)
    }

    /// Removes the mark `without_handles` from a session in the map (R19). Returns the epoch of the change.
    ///
    /// Errors: `STALE_SESSION` if the session has ended.
    pub async fn announce_handles(&self, client: ClientId, session: &Session) -> Result<Epoch> {
        let (nonce, description) = match self.0.registration.lock().clone().filter(|_| session.nonce.is_empty()) {
            Some(own) => (own.nonce, own.description),
            None => (session.nonce.clone().into(), session.description.clone()),
        };
        let request = RegisterClientRequest { nonce, description, wants_reduced_map: true, ..new_session() };
        let (registered, map) = self.register_session(request).await?;
        if registered != client {
            // The session had ended, so the mons have registered a new one.
            let _ = self.end_session(registered, false).await;
            return Err(Error::new(Reason::StaleSession, "this session was closed or evicted: connect again"));
        }
        Ok(map.epoch)
    }

    /// Registers the session of a rank's process, which reads and writes objects like a client.
    ///
    /// Errors: `STALE_EPOCH` if the rank has a newer process.
    pub async fn register_rank_session(&self, rank: Rank, incarnation: u64) -> Result<(ClientId, Arc<ClusterMap>)> {
        let of_rank = Some(mon::RankProcess { rank: rank.0, incarnation });
        self.register_session(RegisterClientRequest { description: rank.to_string(), of_rank, ..new_session() }).await
    }

    async fn register_session(&self, request: RegisterClientRequest) -> Result<(ClientId, Arc<ClusterMap>)> {
        let response = self.call(attempt!(register_client, request)).await?;
        let map = ClusterMap::from_proto_field(response.map.as_ref())?;
        // R56: mons of this release would have let the request wait.
        if map.feature_level < OLDEST_LEVEL || request.of_rank.is_some() && map.awaits_update() {
            let _ = self.end_session(ClientId(response.client_id), false).await;
            let text = "the cluster has programs from before release 0.6: update its daemons, beginning with the mons";
            return Err(Error::explained(Errno::EOPNOTSUPP, text.to_owned()));
        }
        // A caller of `Client::mon` may register further sessions. Only the first one opens files.
        self.0.registration.lock().get_or_insert(request);
        self.0.is_read_only.get_or_init(|| response.is_read_only);
        self.0.squash.get_or_init(|| Squash::from_proto(&response.squash.unwrap_or_default()));
        Ok((ClientId(response.client_id), Arc::new(map)))
    }

    /// Ends a session. `evict` is true if a server ends the session of a silent client. Returns an epoch in which the
    /// session has ended.
    pub async fn end_session(&self, client: ClientId, evict: bool) -> Result<Epoch> {
        self.end_sessions(mon::EndSessionRequest { client_id: client.0, evict, other_client_ids: Vec::new() }).await
    }

    /// Ends the sessions of silent clients. Returns an epoch in which they have ended.
    pub async fn evict_sessions(&self, clients: &[ClientId]) -> Result<Epoch> {
        let Some((first, others)) = clients.split_first() else { return Ok(Epoch(0)) };
        let other_client_ids = others.iter().map(|client| client.0).collect();
        self.end_sessions(mon::EndSessionRequest { client_id: first.0, evict: true, other_client_ids }).await
    }

    async fn end_sessions(&self, request: mon::EndSessionRequest) -> Result<Epoch> {
        Ok(Epoch(self.call(attempt!(end_session, request)).await?.map_epoch))
    }

    /// Allocates a range of inode numbers of a shard for a rank's process (R20). Returns the first number, the
    /// length, which may be less than `count`, and the epoch of a map that has handed them out.
    ///
    /// Errors: `STALE_EPOCH` if the rank has a newer process.
    pub async fn allocate_inos(
        &self,
        shard: ShardId,
        rank: Rank,
        incarnation: u64,
        count: u64,
    ) -> Result<(Ino, u64, Epoch)> {
        let request =
            mon::AllocateInosRequest { shard: u32::from(shard.0), rank: rank.0, incarnation, count, nonce: nonce() };
        let response = self.call(attempt!(allocate_inos, request)).await?;
        let first = Ino(response.first_ino);
        let last = first.number().checked_add(response.count.wrapping_sub(1));
        if !first.is_valid() || first.shard() != shard || response.count == 0 || last.is_none_or(|last| last >> 48 != 0)
        {
            return Err(Error::new(Reason::Internal, "the mon handed out a range of inos that makes no sense"));
        }
        Ok((first, response.count, Epoch(response.map_epoch)))
    }

    /// Reports that a joining OSD holds everything that the primary holds (R26).
    ///
    /// Errors: `STALE_EPOCH` if the placement group has another configuration.
    pub async fn confirm_member(&self, pg: PgId, config: u64, osd: OsdId) -> Result<Epoch> {
        let request = mon::ConfirmMemberRequest { pool: pg.pool.0, index: pg.index, config, osd_id: osd.0 };
        Ok(Epoch(self.call(attempt!(confirm_member, request)).await?.map_epoch))
    }

    /// Reports that a member lacks data or is about to be overwritten. The member leaves the configuration and joins
    /// again (R26).
    ///
    /// Errors: `STALE_EPOCH` if the placement group has another configuration.
    pub async fn demote_member(&self, pg: PgId, config: u64, osd: OsdId) -> Result<Epoch> {
        self.hand_over(pg, config, osd, NO_SUCCESSOR).await
    }

    /// Makes another member the primary of a placement group. The present one must have stopped answering reads (R66).
    ///
    /// Errors: `STALE_EPOCH` if the configuration has changed.
    pub async fn hand_over(&self, pg: PgId, config: u64, from: OsdId, to: OsdId) -> Result<Epoch> {
        let request =
            mon::DemoteMemberRequest { pool: pg.pool.0, index: pg.index, config, osd_id: from.0, next_primary: to.0 };
        Ok(Epoch(self.call(attempt!(demote_member, request)).await?.map_epoch))
    }

    /// Makes the OSDs refuse the object writes that a session has begun until now. Returns the epoch of a map in which
    /// the session is fenced or has ended.
    ///
    /// Errors: `STALE_EPOCH` if the subtree of the caller has another epoch.
    pub async fn fence_session(&self, client: ClientId, subtree: SubtreeId, epoch: Epoch) -> Result<Epoch> {
        let request = mon::FenceSessionRequest { client_id: client.0, subtree: subtree.0, subtree_epoch: epoch.0 };
        Ok(Epoch(self.call(attempt!(fence_session, request)).await?.map_epoch))
    }

    /// Returns the map after a linearizable read. The map has at least the epoch `min_epoch`.
    pub async fn get_map(&self, min_epoch: Epoch) -> Result<Arc<ClusterMap>> {
        self.read_map(mon::GetMapRequest { min_epoch: min_epoch.0, reduced_for: 0 }).await
    }

    /// Returns true if a session has ended, by a linearizable read.
    pub async fn session_has_ended(&self, client: ClientId) -> Result<bool> {
        let map = self.read_map(mon::GetMapRequest { min_epoch: 0, reduced_for: client.0 }).await?;
        Ok(map.session_has_ended(client))
    }

    async fn read_map(&self, request: mon::GetMapRequest) -> Result<Arc<ClusterMap>> {
        let response = self.call(attempt!(get_map, request)).await?;
        let map = ClusterMap::from_proto_field(response.map.as_ref())?;
        Ok(Arc::new(map))
    }

    /// Returns a lease to the mon when a daemon stops. The daemon must have called
    /// [`Lease::give_up`](pando_rpc::Lease::give_up) before.
    pub async fn release_lease(&self, daemon: Daemon, incarnation: u64) -> Result<()> {
        self.release_lease_after(None, daemon, incarnation).await
    }

    /// Returns a lease like [`release_lease`](Self::release_lease). `pando status` shows the failure that has ended the
    /// daemon.
    pub async fn release_lease_after(&self, failure: Option<&Error>, daemon: Daemon, incarnation: u64) -> Result<()> {
        let holder = match daemon {
            Daemon::Osd(osd) => mon::release_lease_request::Daemon::OsdId(osd.0),
            Daemon::Rank(rank) => mon::release_lease_request::Daemon::Rank(rank.0),
        };
        let failure = failure.map(|error| error.message.clone()).unwrap_or_default();
        let request = mon::ReleaseLeaseRequest { daemon: Some(holder), incarnation, failure };
        self.call(attempt!(release_lease, request)).await.map(drop)
    }
}

/// A new session request. Its random nonce lets the mons recognize a repeated call. The nonce decides nothing, so it
/// does not make a simulation random.
fn new_session() -> RegisterClientRequest {
    RegisterClientRequest { nonce: nonce(), version: Some(crate::version()), ..RegisterClientRequest::default() }
}

fn nonce() -> Bytes {
    Bytes::copy_from_slice(&rand::random::<[u8; 16]>())
}
