//! Traits for everything that a subtree needs from other processes: records, objects, mons and other ranks. Tests
//! implement them in memory.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_cluster_map::{Decision, TransactionId};
use pando_metadata_pool::MetadataPool;
use pando_mon_client::{ClusterStamp, MapWatch, MonClient, MoveOutcome};
use pando_osd_client::ObjectClient;
use pando_proto::mds::namespace_service_client::NamespaceServiceClient;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::subtree_service_client::SubtreeServiceClient;
use pando_proto::mds::{
    AwaitMapRequest, BatchRequest, ImportFrame, ImportResponse, MergeRequest, Operation, PrepareRequest,
    PrepareResponse, StatRequest, SynchronizeRequest, SynchronizeResponse, Target,
};
use pando_proto::mon::change_snapshots_request::Change as SnapshotChange;
use pando_proto::mon::{
    ChangeSnapshotsRequest, CommitMoveRequest, DealSubtreeRequest, DecideTransactionRequest, DropTrashRequest,
    MergeSubtreeRequest, Osd, ReportQuotaRequest, SetInheritedLimitsRequest, SplitSubtreeRequest, StoreExpiryRequest,
};
use pando_proto::osd::{CommitRequest, CommitResponse, ObjectId, RaiseFenceResponse, ThinRequest, TrimKind};
use pando_proto::{ClientId, Epoch, Error, Ino, MAX_MESSAGE_BYTES, PgId, Rank, Reason, ShardId, SubtreeId};
use pando_rpc::Net;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

/// Placement groups that are asked for their map at the same time.
const PARALLEL_STATS: usize = 256;
/// Connections to other ranks, at most.
const MAX_CHANNELS: usize = 256;

/// An operation in progress on the rank's own thread.
pub type Io<T> = LocalBoxFuture<'static, Result<T, Error>>;

/// Records of one page of a scan, and the start of the next page.
pub type Page = (Vec<(Bytes, Bytes)>, Option<Bytes>);

/// The metadata pool.
pub trait Records {
    /// Commits a part of a batch. Returns only when the outcome is definite (R7).
    fn commit(&self, request: CommitRequest) -> Io<CommitResponse>;
    /// Raises a subtree's fence in a shard.
    fn raise_fence(&self, shard: ShardId, subtree: SubtreeId, epoch: Epoch) -> Io<RaiseFenceResponse>;
    /// Returns the values of `keys`, in the same order.
    fn get(&self, shard: ShardId, keys: Vec<Bytes>) -> Io<Vec<Option<Bytes>>>;
    /// Returns records from `start` to before `end`.
    fn scan(&self, shard: ShardId, start: Bytes, end: Bytes, limit: u32) -> Io<Page>;
}

/// The data pool.
pub trait Objects {
    /// Writes durably (R22).
    fn write(&self, object: ObjectId, generation: u64, token: Epoch, offset: u64, data: Bytes) -> Io<()>;
    /// Truncates or deletes an object durably.
    fn trim(&self, object: ObjectId, generation: u64, kind: TrimKind, offset: u64) -> Io<()>;
    /// Returns the index of the first object of a file in each placement group, if the range has more objects than
    /// there are groups.
    fn first_index_per_pg(&self, pool: u32, ino: Ino, indexes: Range<u64>) -> Option<Vec<u64>>;
    /// Reads up to so many bytes of an earlier vintage of an object (R102).
    fn read(&self, _object: ObjectId, _length: u64, _losses_before: u64) -> Io<Bytes> {
        no_vintages()
    }
    /// Lists objects of the same file and vintage in a placement group, and says whether more follow.
    fn list(&self, _pg: PgId, _after: ObjectId) -> Io<(Vec<ObjectId>, bool)> {
        no_vintages()
    }
    /// Frees the earlier contents of a file in one placement group (R103).
    fn thin(&self, _request: ThinRequest) -> Io<()> {
        no_vintages()
    }
    /// Waits until the primaries of all placement groups have the present map of this rank (R105).
    fn await_map(&self) -> Io<()> {
        no_vintages()
    }
}

fn no_vintages<T>() -> Io<T> {
    Box::pin(async { Err(Error::new(Reason::InvalidRequest, "there are no snapshots here")) })
}

/// The mons.
pub trait Mons {
    /// Allocates a range of inode numbers for a shard (R20).
    fn allocate_inos(&self, shard: ShardId, count: u64) -> Io<(Ino, u64)>;
    /// Returns the status of the cluster, which has its used and free space.
    fn usage(&self) -> Io<pando_proto::mon::GetStatusResponse>;
    /// Returns all OSDs, with the space of their disks.
    fn list_osds(&self) -> Io<Vec<Osd>> {
        Box::pin(async { Ok(Vec::new()) })
    }
    /// Waits until this rank has each map that the mons have committed before the call.
    fn await_newest_map(&self) -> Io<()> {
        Box::pin(async { Ok(()) })
    }
    /// Evicts sessions.
    fn evict(&self, clients: Vec<ClientId>) -> Io<()>;
    /// Makes the OSDs refuse the present tokens of a session, if the subtree still has this epoch (R54). Returns the
    /// epoch of a map with the fence.
    fn fence_session(&self, _client: ClientId, _subtree: SubtreeId, _epoch: Epoch) -> Io<Epoch> {
        Box::pin(async { Err(Error::new(Reason::InvalidRequest, "no session has leases here")) })
    }
    /// Makes a directory a subtree (R11). Returns its id and the epoch of the map.
    fn split(&self, request: SplitSubtreeRequest) -> Io<(SubtreeId, Epoch)>;
    /// Makes several directories subtrees (R11). Returns the id of the first one and the epoch of the map.
    fn deal(&self, _request: DealSubtreeRequest) -> Io<(SubtreeId, Epoch)> {
        Box::pin(async { Err(Error::new(Reason::InvalidRequest, "there is no other rank")) })
    }
    /// Merges a subtree into its parent (R11).
    fn merge(&self, request: MergeSubtreeRequest) -> Io<Epoch>;
    /// Ends an epoch of a subtree, and with it all proposals that name the epoch (R11). Returns the epoch of a map in
    /// which the subtree has a newer one.
    fn renew(&self, subtree: SubtreeId, epoch: Epoch) -> Io<Epoch>;
    /// Commits the move of a subtree to another rank (R12).
    fn commit_move(&self, request: CommitMoveRequest) -> Io<Epoch>;
    /// Cancels the move of a subtree (R12).
    fn cancel_move(&self, subtree: SubtreeId, move_id: u64) -> Io<Epoch>;
    /// Moves a subtree to this rank, and waits for the end of the move.
    fn fetch_subtree(&self, _subtree: SubtreeId, _rank: Rank) -> Io<()> {
        Box::pin(async { Err(Error::new(Reason::InvalidRequest, "nothing moves here")) })
    }
    /// Raises the route versions of subtrees. Returns the epoch of the map with the new versions (R16).
    fn raise_routes(&self, subtrees: Vec<SubtreeId>) -> Io<Epoch>;
    /// Stores the inline limits that the roots of child subtrees inherit. Returns the epoch of a map that contains them.
    fn set_inherited_limits(&self, _request: SetInheritedLimitsRequest) -> Io<Epoch> {
        Box::pin(async { Err(Error::new(Reason::InvalidRequest, "no subtree has child subtrees here")) })
    }
    /// Stores which limits of a quota are reached (R97). Returns the epoch of a map that contains them.
    fn report_quota(&self, _request: ReportQuotaRequest) -> Io<Epoch> {
        Box::pin(async { Err(Error::new(Reason::InvalidRequest, "no subtree has a quota here")) })
    }
    /// Ends the oldest entries of all trashes (R100). Returns the epoch of a map that says so.
    fn drop_trash(&self, _request: DropTrashRequest) -> Io<Epoch> {
        Box::pin(async { Err(Error::new(Reason::InvalidRequest, "there is no trash here")) })
    }
    /// Changes the snapshots, and waits until this rank has a map with the change (R105).
    fn change_snapshots(&self, _change: SnapshotChange) -> Io<()> {
        no_vintages()
    }
    /// Stores or removes an expiry rule, and waits until this rank has that map (R164).
    fn store_expiry(&self, _request: StoreExpiryRequest) -> Io<()> {
        no_vintages()
    }
    /// Decides a transaction between subtrees. Returns the decision that stands, and the epoch of a map that contains
    /// it (R18).
    fn decide(&self, request: DecideTransactionRequest) -> Io<(Decision, Epoch)>;
    /// Reports that a subtree has applied the decisions of these transactions, under this epoch (R18).
    fn finish(&self, subtree: SubtreeId, epoch: Epoch, transactions: Vec<TransactionId>) -> Io<Epoch>;
}

/// Other ranks.
pub trait Peers {
    /// Sends a part of a cache. Returns when the rank has accepted the last frame or refused the cache.
    fn import(&self, address: String, frames: mpsc::Receiver<ImportFrame>) -> Io<ImportResponse>;
    /// Waits until the rank has this map.
    fn await_map(&self, address: String, epoch: Epoch) -> Io<()>;
    /// Returns the number of entries in the root directory of a subtree.
    fn entries(&self, _address: String, _root: Ino) -> Io<u64> {
        Box::pin(async { Err(Error::new(Reason::InvalidRequest, "there is no other rank")) })
    }
    /// Runs an operation without a session. It fails with `NotOwner` if it leads to another rank (R128).
    fn run(&self, _address: String, _op: Op) -> Io<Reply> {
        no_vintages()
    }
    /// Merges a subtree of the rank into its parent.
    fn merge(&self, _address: String, _subtree: SubtreeId) -> Io<()> {
        Box::pin(async { Err(Error::new(Reason::InvalidRequest, "there is no other rank")) })
    }
    /// Lets subtrees of the rank make a step of a cut, or settle (R105, R108).
    fn synchronize(&self, _address: String, _request: SynchronizeRequest) -> Io<SynchronizeResponse> {
        no_vintages()
    }
    /// Asks a participant of a transaction to prepare (R18).
    fn prepare(&self, address: String, request: PrepareRequest) -> Io<PrepareResponse>;
}

/// Connections to the pools, the mons and other ranks.
#[derive(Clone)]
pub struct Backends {
    /// The metadata pool.
    pub records: Rc<dyn Records>,
    /// The data pool.
    pub objects: Rc<dyn Objects>,
    /// The mons.
    pub mons: Rc<dyn Mons>,
    /// Other ranks.
    pub peers: Rc<dyn Peers>,
}

impl Records for MetadataPool {
    fn commit(&self, request: CommitRequest) -> Io<CommitResponse> {
        Box::pin(self.clone().commit(request))
    }

    fn raise_fence(&self, shard: ShardId, subtree: SubtreeId, epoch: Epoch) -> Io<RaiseFenceResponse> {
        Box::pin(self.clone().raise_fence(shard, subtree, epoch))
    }

    fn get(&self, shard: ShardId, keys: Vec<Bytes>) -> Io<Vec<Option<Bytes>>> {
        Box::pin(self.clone().get(shard, keys))
    }

    fn scan(&self, shard: ShardId, start: Bytes, end: Bytes, limit: u32) -> Io<Page> {
        Box::pin(self.clone().scan(shard, start, end, limit))
    }
}

impl Objects for ObjectClient {
    fn write(&self, object: ObjectId, generation: u64, token: Epoch, offset: u64, data: Bytes) -> Io<()> {
        let client = self.with_token(pando_proto::osd::ObjectToken::unsigned(token));
        Box::pin(async move { ObjectClient::write(&client, object, generation, offset, data).await.map(|_| ()) })
    }

    fn trim(&self, object: ObjectId, generation: u64, kind: TrimKind, offset: u64) -> Io<()> {
        let client = self.clone();
        Box::pin(async move { ObjectClient::trim(&client, object, generation, kind, offset, 0).await })
    }

    fn first_index_per_pg(&self, pool: u32, ino: Ino, indexes: Range<u64>) -> Option<Vec<u64>> {
        ObjectClient::first_index_per_pg(self, pool, ino.0, indexes)
    }

    fn read(&self, object: ObjectId, length: u64, losses_before: u64) -> Io<Bytes> {
        let client = self.clone().with_losses_before(losses_before);
        Box::pin(async move { ObjectClient::read(&client, object, 0, 0, length).await })
    }

    fn list(&self, pg: PgId, after: ObjectId) -> Io<(Vec<ObjectId>, bool)> {
        let client = self.clone();
        Box::pin(async move { ObjectClient::list(&client, pg, Some(after), 0).await })
    }

    fn thin(&self, request: ThinRequest) -> Io<()> {
        let client = self.clone();
        Box::pin(async move { ObjectClient::thin(&client, request).await })
    }

    fn await_map(&self) -> Io<()> {
        let client = self.clone();
        Box::pin(async move {
            let stats = stream::iter(client.one_object_per_pg()).map(|object| client.stat(object));
            stats.buffer_unordered(PARALLEL_STATS).map_ok(drop).try_collect().await
        })
    }
}

/// Longest wait for a map that the mons have named.
const MAP_TIMEOUT: Duration = Duration::from_secs(10);

/// Calls to the mons on behalf of one incarnation of a rank.
pub(crate) struct RankMons {
    pub client: MonClient,
    pub map: MapWatch,
    pub rank: Rank,
    pub incarnation: u64,
}

/// Implements methods that only pass their arguments on to the named method of [`MonClient`].
macro_rules! forward {
    ($(fn $name:ident($($argument:ident: $kind:ty),*) -> $result:ty = $call:ident;)*) => {$(
        fn $name(&self, $($argument: $kind),*) -> $result {
            let client = self.client.clone();
            Box::pin(async move { client.$call($($argument),*).await })
        }
    )*};
}

impl Mons for RankMons {
    forward! {
        fn fence_session(session: ClientId, subtree: SubtreeId, epoch: Epoch) -> Io<Epoch> = fence_session;
        fn split(request: SplitSubtreeRequest) -> Io<(SubtreeId, Epoch)> = split_subtree;
        fn deal(request: DealSubtreeRequest) -> Io<(SubtreeId, Epoch)> = deal_subtree;
        fn merge(request: MergeSubtreeRequest) -> Io<Epoch> = merge_subtree;
        fn renew(subtree: SubtreeId, epoch: Epoch) -> Io<Epoch> = renew_subtree;
        fn cancel_move(subtree: SubtreeId, move_id: u64) -> Io<Epoch> = cancel_move;
        fn raise_routes(subtrees: Vec<SubtreeId>) -> Io<Epoch> = raise_routes;
        fn set_inherited_limits(request: SetInheritedLimitsRequest) -> Io<Epoch> = set_inherited_limits;
        fn report_quota(request: ReportQuotaRequest) -> Io<Epoch> = report_quota;
        fn drop_trash(request: DropTrashRequest) -> Io<Epoch> = drop_trash;
        fn decide(request: DecideTransactionRequest) -> Io<(Decision, Epoch)> = decide_transaction;
        fn finish(subtree: SubtreeId, epoch: Epoch, transactions: Vec<TransactionId>) -> Io<Epoch> = finish_transactions;
    }

    fn allocate_inos(&self, shard: ShardId, count: u64) -> Io<(Ino, u64)> {
        let (client, rank, incarnation) = (self.client.clone(), self.rank, self.incarnation);
        let map = self.map.clone();
        Box::pin(async move {
            let (first, count, epoch) = client.allocate_inos(shard, rank, incarnation, count).await?;
            // R57: commits name the rank's map. So the stores save the grant before the first inode from it.
            map.wait_for(epoch, MAP_TIMEOUT).await?;
            Ok((first, count))
        })
    }

    fn usage(&self) -> Io<pando_proto::mon::GetStatusResponse> {
        let client = self.client.clone();
        Box::pin(async move { client.admin().status().await })
    }

    fn list_osds(&self) -> Io<Vec<Osd>> {
        let client = self.client.clone();
        Box::pin(async move { client.admin().list_osds().await })
    }

    fn await_newest_map(&self) -> Io<()> {
        let client = self.client.clone();
        let map = self.map.clone();
        Box::pin(async move {
            let newest = client.get_map(Epoch(0)).await?;
            map.wait_for(newest.epoch, MAP_TIMEOUT).await.map(drop)
        })
    }

    fn evict(&self, clients: Vec<ClientId>) -> Io<()> {
        let client = self.client.clone();
        Box::pin(async move { client.evict_sessions(&clients).await.map(|_| ()) })
    }

    fn commit_move(&self, request: CommitMoveRequest) -> Io<Epoch> {
        let client = self.client.clone();
        Box::pin(async move {
            let (subtree, from) = (SubtreeId(request.subtree), Rank(request.from));
            match client.commit_move(subtree, from, Epoch(request.epoch), request.move_id).await {
                MoveOutcome::Done(epoch) => Ok(epoch),
                MoveOutcome::Refused(error) => Err(Error { reason: Reason::StaleEpoch, ..error }),
                MoveOutcome::Unknown(error) => Err(Error { reason: Reason::Unavailable, ..error }),
            }
        })
    }

    fn fetch_subtree(&self, subtree: SubtreeId, rank: Rank) -> Io<()> {
        let client = self.client.clone();
        Box::pin(async move { client.admin().fetch_subtree(subtree, rank).await.map(|_| ()) })
    }

    fn change_snapshots(&self, change: SnapshotChange) -> Io<()> {
        let client = self.client.clone();
        let map = self.map.clone();
        Box::pin(async move {
            let epoch = client.change_snapshots(ChangeSnapshotsRequest { change: Some(change) }).await?;
            map.wait_for(epoch, MAP_TIMEOUT).await.map(drop)
        })
    }

    fn store_expiry(&self, request: StoreExpiryRequest) -> Io<()> {
        let client = self.client.clone();
        let map = self.map.clone();
        Box::pin(async move { map.wait_for(client.store_expiry(request).await?, MAP_TIMEOUT).await.map(drop) })
    }
}

/// Connections to other ranks. They are opened when they are needed and then kept, because a subtree that moves is
/// frozen while a connection is opened.
pub(crate) struct RankPeers {
    net: Arc<dyn Net>,
    stamp: ClusterStamp,
    channels: RefCell<BTreeMap<String, RankChannel>>,
}

/// Connection to another rank. Each call names the cluster, because the same subtree ids and epochs mean something
/// else in another cluster (I10).
type RankChannel = InterceptedService<Channel, ClusterStamp>;

impl RankPeers {
    pub fn new(net: Arc<dyn Net>, cluster: &[u8; 16]) -> Self {
        let stamp = ClusterStamp::default();
        stamp.bind(cluster);
        Self { net, stamp, channels: RefCell::default() }
    }

    fn channel(&self, address: &str) -> Result<RankChannel, Error> {
        let mut channels = self.channels.borrow_mut();
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }
        if channels.len() >= MAX_CHANNELS {
            // Some connections belong to processes that have ended. Running calls keep their connection.
            channels.clear();
        }
        let channel = InterceptedService::new(pando_rpc::channel(&self.net, address)?, self.stamp.clone());
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}

/// Converts the error of another rank. If the address belongs to another cluster by now, a newer map has the right
/// address, so the error becomes retryable.
fn peer_error(status: Status) -> Error {
    let error = Error::from_tonic(&status);
    if error.reason == Reason::WrongCluster { Error::new(Reason::Unavailable, error.message) } else { error }
}

impl Peers for RankPeers {
    fn import(&self, address: String, frames: mpsc::Receiver<ImportFrame>) -> Io<ImportResponse> {
        let channel = self.channel(&address);
        Box::pin(async move {
            let mut service = SubtreeServiceClient::new(channel?).max_encoding_message_size(MAX_MESSAGE_BYTES);
            Ok(service.import(ReceiverStream::new(frames)).await.map_err(peer_error)?.into_inner())
        })
    }

    fn await_map(&self, address: String, epoch: Epoch) -> Io<()> {
        let channel = self.channel(&address);
        Box::pin(async move {
            let mut service = SubtreeServiceClient::new(channel?);
            service.await_map(AwaitMapRequest { map_epoch: epoch.0 }).await.map_err(peer_error)?;
            Ok(())
        })
    }

    fn entries(&self, address: String, root: Ino) -> Io<u64> {
        let channel = self.channel(&address);
        Box::pin(async move {
            let target = Some(Target { base: root.0, ..Target::default() });
            let request = StatRequest { caller: None, target, follow: false };
            let answer = NamespaceServiceClient::new(channel?).stat(request).await.map_err(peer_error)?;
            Ok(answer.into_inner().attr.map_or(0, |attr| attr.entries))
        })
    }

    fn run(&self, address: String, op: Op) -> Io<Reply> {
        let channel = self.channel(&address);
        Box::pin(async move {
            let request = BatchRequest { operations: vec![Operation { op: Some(op) }] };
            let mut answer =
                NamespaceServiceClient::new(channel?).batch(request).await.map_err(peer_error)?.into_inner();
            match answer.results.pop().and_then(|result| result.result) {
                Some(Reply::Error(status)) => Err(Error::from_rpc_status(status)),
                reply => reply.ok_or_else(|| Error::new(Reason::Internal, "a rank has sent no result")),
            }
        })
    }

    fn merge(&self, address: String, subtree: SubtreeId) -> Io<()> {
        let channel = self.channel(&address);
        Box::pin(async move {
            let mut service = SubtreeServiceClient::new(channel?);
            service.merge(MergeRequest { subtree: subtree.0 }).await.map_err(peer_error)?;
            Ok(())
        })
    }

    fn synchronize(&self, address: String, request: SynchronizeRequest) -> Io<SynchronizeResponse> {
        let channel = self.channel(&address);
        Box::pin(async move {
            Ok(SubtreeServiceClient::new(channel?).synchronize(request).await.map_err(peer_error)?.into_inner())
        })
    }

    fn prepare(&self, address: String, request: PrepareRequest) -> Io<PrepareResponse> {
        let channel = self.channel(&address);
        Box::pin(async move {
            let mut service = SubtreeServiceClient::new(channel?).max_encoding_message_size(MAX_MESSAGE_BYTES);
            Ok(service.prepare(request).await.map_err(peer_error)?.into_inner())
        })
    }
}
