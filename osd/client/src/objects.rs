//! Client for objects: reads, writes and trims.

use std::fmt::Debug;
use std::future::Future;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_mon_client::{Awaited, MapWatch, OsdLinks, Waits};
use pando_proto::ids::BUCKET_POOL;
use pando_proto::osd::{
    ListRequest, Mutation, ObjectId, ObjectToken, ReadRequest, StatRequest, StatResponse, ThinRequest, TrimKind,
    TrimRequest, WriteRequest,
};
use pando_proto::{ClientId, Epoch, Error, Ino, PgId, PoolId, Reason, Result, checksum};
use pando_rpc::{Keepalive, Net, Shutdown};
use rustc_hash::FxHashSet;
use tonic::{Response, Status};

use crate::connections::{Connections, ObjectLink};
use crate::reachability::Reachability;
use crate::retry::{Backoff, check_size, is_definite, osd_error};
use crate::sequences::{Cancellation, NumberedMutation, PendingMutation, Sequences};

/// The time for one attempt. Then the client sends the same call again.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Shared {
    connections: Connections,
    reachability: Reachability,
    map: MapWatch,
    /// The newest map epoch that a rank has named. The own map may be older.
    barrier: AtomicU64,
    session: ClientId,
    shutdown: Shutdown,
    pub(crate) sequences: Sequences,
    /// The waits of the process, for `pando status`.
    waits: Waits,
}

/// Reads and changes objects for one session. Clones share the sequence numbers.
#[derive(Clone)]
pub struct ObjectClient {
    pub(crate) shared: Arc<Shared>,
    /// The token that reads and mutations carry.
    pub(crate) token: Option<ObjectToken>,
    /// The losses of placement groups up to this number do not concern the reads and writes (R125).
    pub(crate) losses_before: u64,
}

impl ObjectClient {
    /// Creates a client for `session` that follows `map`. `shutdown` means that the session is over: nothing is
    /// repeated any more, and calls without an answer fail with [`Reason::StaleSession`].
    pub fn new(net: Arc<dyn Net>, map: MapWatch, session: ClientId, shutdown: Shutdown) -> Self {
        Self::start(net, map, session, shutdown, None)
    }

    /// Creates a client for a session that reports broken `links` to the mons.
    pub fn of_session(
        net: Arc<dyn Net>,
        map: MapWatch,
        session: ClientId,
        shutdown: Shutdown,
        links: OsdLinks,
    ) -> Self {
        Self::start(net, map, session, shutdown, Some(links))
    }

    fn start(net: Arc<dyn Net>, map: MapWatch, session: ClientId, shutdown: Shutdown, links: Option<OsdLinks>) -> Self {
        let waits = links.as_ref().map(|links| links.waits().clone()).unwrap_or_default();
        let reachability = Reachability::new(&net, &map, &shutdown, links);
        let connections = Connections::new(net, Keepalive::BULK);
        let barrier = AtomicU64::new(0);
        let sequences = Sequences::default();
        let shared = Shared { connections, reachability, map, barrier, session, shutdown, sequences, waits };
        Self { shared: Arc::new(shared), token: None, losses_before: u64::MAX }
    }

    /// Lets up to so many threads carry the large reads and writes of all clones (R134). Only the first call counts.
    pub fn allow_data_threads(&self, count: usize) {
        self.shared.connections.allow_data_threads(count);
    }

    /// Returns a clone whose reads and mutations carry a token. They fail with [`Reason::StaleEpoch`]
    /// if the token is too old, and then have no effect (R54, R55).
    pub fn with_token(&self, token: ObjectToken) -> Self {
        Self { token: Some(token), ..self.clone() }
    }

    /// Makes reads and writes beyond the end of an object fail with [`Reason::Corrupt`], if its placement group has had
    /// a loss with a higher number (R125).
    pub fn with_losses_before(self, losses_before: u64) -> Self {
        Self { losses_before, ..self }
    }

    /// Makes OSDs wait for the map of this epoch before they serve later calls. Then they know all fences and ended
    /// sessions that a rank with this map has relied on (R54).
    pub fn raise_barrier(&self, epoch: Epoch) {
        self.shared.barrier.fetch_max(epoch.0, Ordering::Relaxed);
    }

    /// Waits until no dropped or failed mutation can change an object of the file any more, or the session is over.
    pub async fn wait_for_cancellations(&self, ino: Ino) {
        let Shared { sequences, shutdown, .. } = &*self.shared;
        sequences.wait_for_cancellations(Some(ino), shutdown, || self.cancel_abandoned()).await;
    }

    /// Writes `data` at `offset` of an object, and returns the object's size. The data is durable on all members then.
    ///
    /// The write is repeated with the same number until the outcome is known. Errors: [`Reason::StaleGeneration`] if
    /// the file was truncated, spilled or purged meanwhile; [`Reason::StaleSession`], [`Reason::NoSpace`],
    /// [`Reason::TooLarge`].
    pub async fn write(&self, object: ObjectId, generation: u64, offset: u64, data: Bytes) -> Result<u64> {
        let checksums = checksum::of_pages(offset, &data);
        check_size(data.len() + checksums.len())?;
        let is_repeated = AtomicBool::new(false);
        let reply = self.mutate(object, generation, |link, mutation| {
            // R180: an OSD refuses each copy of bytes that have changed here.
            let has_changed =
                is_repeated.swap(true, Ordering::Relaxed) && !checksum::matches_pages(offset, &data, &checksums);
            let request = WriteRequest {
                object: Some(object),
                mutation: Some(mutation),
                offset,
                data: data.clone(),
                checksums: checksums.clone(),
                losses_before: self.losses_before,
            };
            async move {
                if has_changed {
                    let text = "the bytes of a write have changed in memory: check the memory of this machine";
                    return Err(Error::new(Reason::Corrupt, text).to_tonic());
                }
                link.write(request).await
            }
        });
        Ok(reply.await?.size)
    }

    /// Zeroes a range of an object, truncates or deletes it. After a truncation or deletion, mutations with lower
    /// generations are refused. The call is repeated until the outcome is known.
    ///
    /// Errors: as [`write`](Self::write).
    pub async fn trim(
        &self,
        object: ObjectId,
        generation: u64,
        kind: TrimKind,
        offset: u64,
        length: u64,
    ) -> Result<()> {
        let reply = self.mutate(object, generation, |link, mutation| {
            let (object, mutation) = (Some(object), Some(mutation));
            let request = TrimRequest { object, mutation, kind: kind.into(), offset, length };
            async move { link.unary().trim(request).await.map(Response::into_inner) }
        });
        reply.await.map(|_| ())
    }

    /// Returns the first index in each placement group, if there are more objects than groups. One
    /// [`TrimKind::DeleteFrom`] for each returned index deletes all these objects, and the later objects of the file.
    pub fn first_index_per_pg(&self, pool: u32, ino: u64, indexes: Range<u64>) -> Option<Vec<u64>> {
        let map = self.shared.map.current();
        // An unknown pool has no groups, and a group without a request would keep its objects.
        let groups = map.pools.get(&PoolId(pool))?.pg_count.max(1) as usize;
        if indexes.end.saturating_sub(indexes.start) <= groups as u64 {
            return None;
        }
        let mut seen = FxHashSet::default();
        let group = |index: &u64| map.pg_of_object(PoolId(pool), Ino(ino), *index);
        Some(indexes.filter(|index| seen.insert(group(index))).take(groups).collect())
    }

    /// Frees the earlier contents of a file's objects in the placement group of `request.object` (R103).
    ///
    /// Errors: those of the OSD.
    pub async fn thin(&self, request: ThinRequest) -> Result<()> {
        let reply = self.until_definite(request.object.unwrap_or_default(), |link, map_epoch| {
            let request = ThinRequest { map_epoch, ..request.clone() };
            async move { link.unary().thin(request).await.map(drop) }
        });
        reply.await
    }

    /// Returns an object for each placement group of the data pools that has a running primary. When all of them have
    /// answered a call, each primary has the present map, because a later one learns of its role from a later map.
    pub fn one_object_per_pg(&self) -> Vec<ObjectId> {
        let map = self.shared.map.current();
        let of_pool = |pool: PoolId| {
            let indexes = self.first_index_per_pg(pool.0, Ino::ROOT.0, 0..u64::MAX).unwrap_or_default();
            indexes.into_iter().map(move |index| ObjectId { pool: pool.0, ino: Ino::ROOT.0, index, vintage: None })
        };
        map.data_pools().flat_map(of_pool).filter(|object| map.primary(object.pg(&map)).is_some()).collect()
    }

    /// Reads bytes of an object, up to its end. The rest of the file up to its size is zeros.
    ///
    /// Errors: [`Reason::StaleGeneration`], [`Reason::Corrupt`].
    pub async fn read(&self, object: ObjectId, generation: u64, offset: u64, length: u64) -> Result<Bytes> {
        let reply = self.until_definite(object, |link, map_epoch| {
            let request = ReadRequest {
                object: Some(object),
                offset,
                length,
                map_epoch,
                generation,
                token: self.token,
                session: self.shared.session.0,
                losses_before: self.losses_before,
            };
            link.read(request)
        });
        let data = reply.await?.data;
        if data.len() as u64 > length {
            return Err(Error::new(Reason::Internal, "the OSD sent more bytes than requested"));
        }
        Ok(data)
    }

    /// Returns the size and generation of an object.
    ///
    /// Errors: those of the OSD.
    pub async fn stat(&self, object: ObjectId) -> Result<StatResponse> {
        let reply = self.until_definite(object, |link, map_epoch| {
            let request = StatRequest {
                object: Some(object),
                map_epoch,
                token: self.token,
                session: self.shared.session.0,
                knows_losses: true,
            };
            async move { link.unary().stat(request).await.map(Response::into_inner) }
        });
        reply.await
    }

    /// Returns up to `limit` objects of a placement group after `after`, and whether there are more. With the limit 0,
    /// the OSD chooses the number.
    ///
    /// Errors: those of the OSD.
    pub async fn list(&self, pg: PgId, after: Option<ObjectId>, limit: u32) -> Result<(Vec<ObjectId>, bool)> {
        let reply = self.until_definite(pg, |link, map_epoch| {
            let request = ListRequest {
                pool: pg.pool.0,
                pg_index: pg.index,
                after,
                limit,
                map_epoch,
                token: self.token,
                session: self.shared.session.0,
                knows_losses: true,
            };
            async move { link.unary().list(request).await.map(Response::into_inner) }
        });
        reply.await.map(|page| (page.objects, page.more))
    }

    /// Sends a mutation with one sequence number. If this future is dropped, the number is cancelled: see
    /// [`Sequences`].
    async fn mutate<T, F: Future<Output = Result<T, Status>>>(
        &self,
        object: ObjectId,
        generation: u64,
        call: impl Fn(ObjectLink, Mutation) -> F,
    ) -> Result<T> {
        let shutdown = &self.shared.shutdown;
        let number = self.shared.sequences.begin(object, generation, shutdown, || self.cancel_abandoned()).await?;
        let mut pending = PendingMutation::new(self, NumberedMutation { number, object, generation });
        let result = self
            .until_definite(object, |link, map_epoch| {
                pending.count_attempt();
                call(link, self.mutation(pending.numbered, map_epoch))
            })
            .await;
        // All copies of the mutation have the same token, so none of them is applied after a refusal.
        pending.record_outcome(result.as_ref().err().filter(|error| !self.is_token_refused(error)));
        result
    }

    /// Returns true if only a newer token helps. A call without a token is repeated with a newer map instead.
    fn is_token_refused(&self, error: &Error) -> bool {
        self.token.is_some() && error.reason == Reason::StaleEpoch
    }

    fn mutation(&self, numbered: NumberedMutation, map_epoch: u64) -> Mutation {
        let NumberedMutation { number, object, generation } = numbered;
        let map = self.shared.map.current();
        // Each PG has its own low-water mark, so a slow write in another PG does not hold this one back.
        let own = object.pg(&map);
        let low_water = self.shared.sequences.lowest_open(|other| other.pg(&map) == own).unwrap_or(number);
        Mutation {
            session: self.shared.session.0,
            sequence: number,
            low_water,
            generation,
            map_epoch,
            token: self.token,
        }
    }

    /// Notes the open mutations for a later process, and gives them the numbers after `last` (R139).
    pub fn keep_crash_records(&self, crash_records: pando_crash_records::CrashRecords, last: u64) {
        self.shared.sequences.keep_crash_records(crash_records, last);
    }

    /// Waits until no mutation of an earlier process of the session can take effect any more.
    pub async fn cancel_inherited(&self) {
        self.shared.sequences.abandon_inherited();
        self.wait_for_all_cancellations().await;
    }

    /// Waits until no mutation that was given up can take effect any more.
    pub async fn wait_for_all_cancellations(&self) {
        self.shared.sequences.wait_for_cancellations(None, &self.shared.shutdown, || self.cancel_abandoned()).await;
    }

    pub(crate) fn sequences(&self) -> &Sequences {
        &self.shared.sequences
    }

    /// Starts the cancellation of abandoned mutations. Without a runtime, the next mutation does this.
    pub(crate) fn cancel_abandoned(&self) {
        if !self.shared.sequences.has_uncancelled() || self.shared.shutdown.is_stopping() {
            return;
        }
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        for numbered in self.shared.sequences.take_uncancelled() {
            let cancellation = Cancellation::new(Arc::downgrade(&self.shared), numbered);
            pando_rpc::spawn_on(&runtime, cancellation.run(self.shared.map.clone(), self.shared.shutdown.clone()));
        }
    }

    /// Sends a mutation that changes nothing, to use up its number.
    pub(crate) async fn attempt_empty_mutation(&self, numbered: NumberedMutation) -> Result<()> {
        let nothing = |link: ObjectLink, map_epoch: u64| {
            let (object, mutation) = (Some(numbered.object), Some(self.mutation(numbered, map_epoch)));
            let request = TrimRequest { object, mutation, kind: TrimKind::Zero.into(), offset: 0, length: 0 };
            async move { link.unary().trim(request).await.map(|_| ()) }
        };
        self.attempt(numbered.object, &nothing).await
    }

    async fn until_definite<T, F: Future<Output = Result<T, Status>>>(
        &self,
        target: impl Target,
        call: impl Fn(ObjectLink, u64) -> F,
    ) -> Result<T> {
        let _waiting = self.shared.waits.begin(Awaited::Pg(target.pg(&self.shared.map.current())));
        let mut backoff = None;
        loop {
            let error = match self.attempt(target, &call).await {
                Ok(result) => return Ok(result),
                Err(error) if is_definite(&error) || self.is_token_refused(&error) => return Err(error),
                Err(error) => error,
            };
            let new = || Backoff::new(self.shared.map.clone(), self.shared.shutdown.clone());
            Box::pin(backoff.get_or_insert_with(new).wait(&target, &error)).await?;
        }
    }

    async fn attempt<T, F: Future<Output = Result<T, Status>>>(
        &self,
        target: impl Target,
        call: &impl Fn(ObjectLink, u64) -> F,
    ) -> Result<T> {
        let map = self.shared.map.current();
        let pg = target.pg(&map);
        // A newer map may have the pool in the bucket, or a further data pool.
        if !map.pools.contains_key(&pg.pool) && ![BUCKET_POOL, map.next_data_pool()].contains(&pg.pool) {
            return Err(Error::new(Reason::InvalidRequest, format!("there is no pool {}", pg.pool.0)));
        }
        let Some((osd, address)) = map.primary(pg) else {
            return Err(Error::new(Reason::Unavailable, format!("placement group {pg} has no live primary")));
        };
        let link = self.shared.connections.objects(address, &map)?;
        let map_epoch = map.epoch.0.max(self.shared.barrier.load(Ordering::Relaxed));
        let answer = tokio::select! {
            biased;
            answer = tokio::time::timeout(ATTEMPT_TIMEOUT, call(link, map_epoch)) => answer,
            error = self.shared.reachability.wait_until_replaced(pg, osd) => return Err(error),
        };
        let answer = answer.map_err(|_| Error::new(Reason::Timeout, format!("{address} did not answer for 10 s")))?;
        if answer.as_ref().is_err_and(|status| !Error::is_from_peer(status)) {
            self.shared.reachability.suspect(osd);
        }
        answer.map_err(|status| osd_error(&status))
    }
}

/// Receiver of a call: an object, or a whole placement group.
trait Target: Copy + Debug {
    fn pg(self, map: &ClusterMap) -> PgId;
}

impl Target for ObjectId {
    fn pg(self, map: &ClusterMap) -> PgId {
        map.pg_of_object(PoolId(self.pool), Ino(self.ino), self.index)
    }
}

impl Target for PgId {
    fn pg(self, _: &ClusterMap) -> PgId {
        self
    }
}
