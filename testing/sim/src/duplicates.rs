//! Duplicated requests of ranks. The second copy can arrive long after the first one was done and forgotten. It must
//! have no effect (R2, R12, R18).

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::{Decision, TransactionId};
use pando_mds::backends::{Backends, Io, Mons, Page, Peers, Records};
use pando_proto::mds::{
    ImportFrame, ImportResponse, PrepareRequest, PrepareResponse, SynchronizeRequest, SynchronizeResponse,
};
use pando_proto::mon::change_snapshots_request::Change;
use pando_proto::mon::{
    CommitMoveRequest, DealSubtreeRequest, DecideTransactionRequest, MergeSubtreeRequest, ReportQuotaRequest,
    SetInheritedLimitsRequest, SplitSubtreeRequest,
};
use pando_proto::osd::{CommitRequest, CommitResponse, RaiseFenceResponse};
use pando_proto::{ClientId, Epoch, Ino, Rank, ShardId, SubtreeId};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use tokio::sync::mpsc;

/// One batch in this number is sent twice.
const BATCHES_ONE_IN: u32 = 30;
/// One of the other requests in this number is sent twice.
const OTHERS_ONE_IN: u32 = 6;
/// Delay of half of the second copies: they arrive at about the same time as the first ones.
const SOON_MILLIS: std::ops::Range<u64> = 0..100;
/// Delay of the other half: they can arrive much later.
const LATE_MILLIS: std::ops::Range<u64> = 0..15_000;

/// Wraps the backends of a rank, so that some requests are sent twice.
pub(crate) fn with_duplicates(outside: Backends, seed: u64) -> Backends {
    let again = Duplicator(Rc::new(RefCell::new(ChaCha8Rng::seed_from_u64(seed))));
    Backends {
        records: Rc::new(DuplicatedRecords { inner: outside.records, again: again.clone() }),
        mons: Rc::new(DuplicatedMons { inner: outside.mons, again: again.clone() }),
        peers: Rc::new(DuplicatedPeers { inner: outside.peers, again }),
        ..outside
    }
}

/// Decides which requests are sent twice, and when.
#[derive(Clone)]
struct Duplicator(Rc<RefCell<ChaCha8Rng>>);

impl Duplicator {
    /// Sends a request, and perhaps a second copy later. The rank gets only the answer to the first one.
    fn send<T: 'static>(&self, one_in: u32, send: impl Fn() -> Io<T>) -> Io<T> {
        let late = {
            let mut dice = self.0.borrow_mut();
            let range = if dice.random_bool(0.5) { SOON_MILLIS } else { LATE_MILLIS };
            dice.random_ratio(1, one_in).then(|| Duration::from_millis(dice.random_range(range)))
        };
        if let Some(late) = late {
            let copy = send();
            tokio::task::spawn_local(async move {
                tokio::time::sleep(late).await;
                let _ = copy.await;
            });
        }
        send()
    }
}

struct DuplicatedRecords {
    inner: Rc<dyn Records>,
    again: Duplicator,
}

impl Records for DuplicatedRecords {
    fn commit(&self, request: CommitRequest) -> Io<CommitResponse> {
        self.again.send(BATCHES_ONE_IN, || self.inner.commit(request.clone()))
    }
    fn raise_fence(&self, shard: ShardId, subtree: SubtreeId, epoch: Epoch) -> Io<RaiseFenceResponse> {
        self.again.send(OTHERS_ONE_IN, || self.inner.raise_fence(shard, subtree, epoch))
    }
    fn get(&self, shard: ShardId, keys: Vec<Bytes>) -> Io<Vec<Option<Bytes>>> {
        self.inner.get(shard, keys)
    }
    fn scan(&self, shard: ShardId, start: Bytes, end: Bytes, limit: u32) -> Io<Page> {
        self.inner.scan(shard, start, end, limit)
    }
}

struct DuplicatedMons {
    inner: Rc<dyn Mons>,
    again: Duplicator,
}

impl Mons for DuplicatedMons {
    fn allocate_inos(&self, shard: ShardId, count: u64) -> Io<(Ino, u64)> {
        self.inner.allocate_inos(shard, count)
    }
    fn usage(&self) -> Io<pando_proto::mon::GetStatusResponse> {
        self.inner.usage()
    }
    fn await_newest_map(&self) -> Io<()> {
        self.inner.await_newest_map()
    }
    fn evict(&self, clients: Vec<ClientId>) -> Io<()> {
        self.again.send(OTHERS_ONE_IN, || self.inner.evict(clients.clone()))
    }
    fn fence_session(&self, client: ClientId, subtree: SubtreeId, epoch: Epoch) -> Io<Epoch> {
        self.again.send(OTHERS_ONE_IN, || self.inner.fence_session(client, subtree, epoch))
    }
    fn split(&self, request: SplitSubtreeRequest) -> Io<(SubtreeId, Epoch)> {
        self.again.send(OTHERS_ONE_IN, || self.inner.split(request.clone()))
    }
    fn deal(&self, request: DealSubtreeRequest) -> Io<(SubtreeId, Epoch)> {
        self.again.send(OTHERS_ONE_IN, || self.inner.deal(request.clone()))
    }
    fn merge(&self, request: MergeSubtreeRequest) -> Io<Epoch> {
        self.again.send(OTHERS_ONE_IN, || self.inner.merge(request.clone()))
    }
    fn renew(&self, subtree: SubtreeId, epoch: Epoch) -> Io<Epoch> {
        self.again.send(OTHERS_ONE_IN, || self.inner.renew(subtree, epoch))
    }
    fn commit_move(&self, request: CommitMoveRequest) -> Io<Epoch> {
        self.again.send(OTHERS_ONE_IN, || self.inner.commit_move(request))
    }
    fn cancel_move(&self, subtree: SubtreeId, move_id: u64) -> Io<Epoch> {
        self.again.send(OTHERS_ONE_IN, || self.inner.cancel_move(subtree, move_id))
    }
    fn fetch_subtree(&self, subtree: SubtreeId, rank: Rank) -> Io<()> {
        self.inner.fetch_subtree(subtree, rank)
    }
    fn raise_routes(&self, subtrees: Vec<SubtreeId>) -> Io<Epoch> {
        self.again.send(OTHERS_ONE_IN, || self.inner.raise_routes(subtrees.clone()))
    }
    fn set_inherited_limits(&self, request: SetInheritedLimitsRequest) -> Io<Epoch> {
        self.again.send(OTHERS_ONE_IN, || self.inner.set_inherited_limits(request.clone()))
    }
    fn report_quota(&self, request: ReportQuotaRequest) -> Io<Epoch> {
        self.again.send(OTHERS_ONE_IN, || self.inner.report_quota(request))
    }
    fn change_snapshots(&self, change: Change) -> Io<()> {
        self.again.send(OTHERS_ONE_IN, || self.inner.change_snapshots(change.clone()))
    }
    fn decide(&self, request: DecideTransactionRequest) -> Io<(Decision, Epoch)> {
        self.again.send(OTHERS_ONE_IN, || self.inner.decide(request.clone()))
    }
    fn finish(&self, subtree: SubtreeId, epoch: Epoch, transactions: Vec<TransactionId>) -> Io<Epoch> {
        self.again.send(OTHERS_ONE_IN, || self.inner.finish(subtree, epoch, transactions.clone()))
    }
}

struct DuplicatedPeers {
    inner: Rc<dyn Peers>,
    again: Duplicator,
}

impl Peers for DuplicatedPeers {
    fn import(&self, address: String, frames: mpsc::Receiver<ImportFrame>) -> Io<ImportResponse> {
        self.inner.import(address, frames)
    }
    fn await_map(&self, address: String, epoch: Epoch) -> Io<()> {
        self.inner.await_map(address, epoch)
    }
    fn entries(&self, address: String, root: Ino) -> Io<u64> {
        self.inner.entries(address, root)
    }
    fn merge(&self, address: String, subtree: SubtreeId) -> Io<()> {
        self.again.send(OTHERS_ONE_IN, || self.inner.merge(address.clone(), subtree))
    }
    fn synchronize(&self, address: String, request: SynchronizeRequest) -> Io<SynchronizeResponse> {
        self.again.send(OTHERS_ONE_IN, || self.inner.synchronize(address.clone(), request.clone()))
    }
    fn prepare(&self, address: String, request: PrepareRequest) -> Io<PrepareResponse> {
        self.again.send(OTHERS_ONE_IN, || self.inner.prepare(address.clone(), request.clone()))
    }
}
