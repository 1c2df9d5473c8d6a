//! Client for metadata records: commits, fences, reads and scans.

use std::borrow::Borrow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use pando_mon_client::{MapWatch, OsdLinks};
use pando_proto::osd::record_reply::Result as Reply;
use pando_proto::osd::record_request::Call;
use pando_proto::osd::{CommitRequest, CommitResponse, GetRequest, RaiseFenceRequest, RaiseFenceResponse, ScanRequest};
use pando_proto::{Epoch, Error, Reason, Result, ShardId, SubtreeId};
use pando_rpc::{Keepalive, Net, Shutdown};

use crate::connections::Connections;
use crate::reachability::Reachability;
use crate::retry::{Backoff, Stopped, check_size, is_definite, mismatch};

/// The time for one attempt. Then the client sends the same call again.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for all attempts of a read, which then fails with [`Reason::Timeout`].
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Records of one page of a scan, and the start of the next page.
type Page = (Vec<(Bytes, Bytes)>, Option<Bytes>);

struct Shared {
    connections: Connections,
    reachability: Reachability,
    map: MapWatch,
    shutdown: Shutdown,
    next_id: AtomicU64,
}

/// Reads and commits records. Clones share the streams.
#[derive(Clone)]
pub struct RecordClient(Arc<Shared>);

impl RecordClient {
    /// Creates a client that follows `map`. After `shutdown` nothing is repeated, and commits without an answer never
    /// end: an error would mean that nothing was written.
    pub fn new(net: Arc<dyn Net>, map: MapWatch, shutdown: Shutdown) -> Self {
        Self::start(net, map, shutdown, None)
    }

    /// Creates a client for a daemon, whose heartbeats report broken `links`.
    pub fn of_daemon(net: Arc<dyn Net>, map: MapWatch, shutdown: Shutdown, links: OsdLinks) -> Self {
        Self::start(net, map, shutdown, Some(links))
    }

    fn start(net: Arc<dyn Net>, map: MapWatch, shutdown: Shutdown, links: Option<OsdLinks>) -> Self {
        let reachability = Reachability::new(&net, &map, &shutdown, links);
        let connections = Connections::new(net, Keepalive::DAEMON);
        Self(Arc::new(Shared { connections, reachability, map, shutdown, next_id: AtomicU64::new(1) }))
    }

    /// Commits a batch. The client repeats the batch until it is done or fenced (R7).
    ///
    /// Errors: each error means for certain that nothing was written.
    pub async fn commit(&self, request: impl Borrow<CommitRequest>) -> Result<CommitResponse> {
        let request = request.borrow();
        let shard = shard(request.shard)?;
        let reply =
            self.until_definite(shard, |epoch| Call::Commit(CommitRequest { map_epoch: epoch, ..request.clone() }));
        match reply.await? {
            Reply::Commit(response) => Ok(response),
            _ => Err(mismatch()),
        }
    }

    /// Raises a subtree's fence in a shard. The client repeats the call until there is an answer.
    pub async fn raise_fence(&self, shard: ShardId, subtree: SubtreeId, epoch: Epoch) -> Result<RaiseFenceResponse> {
        let reply = self.until_definite(shard, |map_epoch| {
            Call::RaiseFence(RaiseFenceRequest { shard: shard.0.into(), subtree: subtree.0, epoch: epoch.0, map_epoch })
        });
        match reply.await? {
            Reply::RaiseFence(response) => Ok(response),
            _ => Err(mismatch()),
        }
    }

    /// Returns the values of `keys`, in the same order; `None` for keys without a record.
    ///
    /// Errors: [`Reason::Timeout`] if the shard's PG does not answer for 30 s.
    pub async fn get(&self, shard: ShardId, keys: Vec<Bytes>) -> Result<Vec<Option<Bytes>>> {
        let count = keys.len();
        let reply = self
            .read(shard, |map_epoch| Call::Get(GetRequest { shard: shard.0.into(), keys: keys.clone(), map_epoch }));
        match reply.await? {
            Reply::Get(response) if response.records.len() == count => {
                Ok(response.records.into_iter().map(|record| record.value).collect())
            }
            _ => Err(mismatch()),
        }
    }

    /// Returns records from `start` (inclusive) to `end` (exclusive; empty means no end), and the start of the next
    /// page.
    ///
    /// Errors: as [`get`](Self::get).
    pub async fn scan(&self, shard: ShardId, start: Bytes, end: Bytes, limit: u32) -> Result<Page> {
        self.scan_with(shard, ScanRequest { start, end, limit, ..ScanRequest::default() }).await
    }

    /// Does the same as [`scan`](Self::scan), but the values of bodies may end after their length.
    pub async fn scan_heads(&self, shard: ShardId, start: Bytes, end: Bytes) -> Result<Page> {
        self.scan_with(shard, ScanRequest { start, end, cuts_bodies: true, ..ScanRequest::default() }).await
    }

    async fn scan_with(&self, shard: ShardId, request: ScanRequest) -> Result<Page> {
        let reply = self
            .read(shard, |map_epoch| Call::Scan(ScanRequest { shard: shard.0.into(), map_epoch, ..request.clone() }));
        match reply.await? {
            Reply::Scan(response) => {
                let next = (!response.next.is_empty()).then_some(response.next);
                Ok((response.records.into_iter().map(|record| (record.key, record.value)).collect(), next))
            }
            _ => Err(mismatch()),
        }
    }

    async fn read(&self, shard: ShardId, call: impl Fn(u64) -> Call) -> Result<Reply> {
        let silent = |_| Error::new(Reason::Timeout, format!("{shard}: its placement group did not answer for 30 s"));
        tokio::time::timeout(READ_TIMEOUT, self.until_definite(shard, call)).await.map_err(silent)?
    }

    async fn until_definite(&self, shard: ShardId, call: impl Fn(u64) -> Call) -> Result<Reply> {
        let mut backoff = None;
        loop {
            let error = match self.attempt(shard, &call).await {
                Ok(result) => return Ok(result),
                Err(error) if is_definite(&error) => return Err(error),
                Err(error) => error,
            };
            let new = || Backoff::new(self.0.map.clone(), self.0.shutdown.clone());
            if let Err(Stopped) = backoff.get_or_insert_with(new).wait(&shard, &error).await {
                std::future::pending::<()>().await;
            }
        }
    }

    async fn attempt(&self, shard: ShardId, call: &impl Fn(u64) -> Call) -> Result<Reply> {
        let map = self.0.map.current();
        let pg = map.pg_of_shard(shard);
        let Some((osd, address)) = map.primary(pg) else {
            return Err(Error::new(Reason::Unavailable, format!("placement group {pg} has no live primary")));
        };
        let call = call(map.epoch.0);
        check_size(call.encoded_len())?;
        let attempt = async {
            let opened = tokio::select! {
                biased;
                opened = self.0.connections.records(address, &map) => opened,
                error = self.0.reachability.wait_until_replaced(pg, osd) => Err(error),
            };
            let pipe = opened.inspect_err(|_| self.0.reachability.suspect(osd))?;
            let answer = pipe.call(self.0.next_id.fetch_add(1, Ordering::Relaxed), call).await;
            if pipe.is_closed() {
                self.0.reachability.suspect(osd);
            }
            answer
        };
        let silent = |_| Error::new(Reason::Timeout, format!("{address} did not answer for 5 s"));
        tokio::time::timeout(ATTEMPT_TIMEOUT, attempt).await.map_err(silent)?
    }
}

fn shard(number: u32) -> Result<ShardId> {
    match u16::try_from(number) {
        Ok(shard) if number < pando_proto::ids::SHARDS => Ok(ShardId(shard)),
        _ => Err(Error::new(Reason::InvalidRequest, format!("{number} is no shard: there are 32768"))),
    }
}
