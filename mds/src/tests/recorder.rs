//! Pools, mons and ranks in memory that write down each call as a line, and fail the calls that a test names.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::{
    ClusterMap, Command, Decision, FEATURE_LEVEL, Pool, RankInfo, Session, Subtree, TransactionId,
};
use pando_mds_core::records::{FORMAT, Key};
use pando_mon_client::MapWatch;
use pando_proto::ids::{DATA_POOL, METADATA_POOL, SWEEP_SUBTREE};
use pando_proto::mds::*;
use pando_proto::mon::change_snapshots_request::Change;
use pando_proto::mon::{self, ChangeSnapshotsRequest, Snapshot};
use pando_proto::osd::*;
use pando_proto::{ClientId, Epoch, Error, Ino, PgId, Rank, Reason, ShardId, SubtreeId};
use pando_rpc::{Clock, Lease, TokioClock};
use tokio::sync::{mpsc, watch};

use crate::RankDeps;
use crate::backends::{Backends, Io, Mons, Objects, Page, Peers, Records};
use crate::load::Loads;
use crate::snapshots::Cutter;

pub const SECOND: i64 = 1_000_000_000;
/// The time at which each test begins: 2001-09-09 01:46:40.
pub const START: i64 = 1_000_000_000 * SECOND;
/// The subtree whose snapshots the tests make. It is below the root subtree, and has subtree 3 below it.
pub const TEAM: SubtreeId = SubtreeId(2);

/// The fate of one call.
#[derive(Clone, Copy)]
pub enum Fault {
    Refused(Reason),
    /// The call has its effect, but times out.
    AnswerLost,
    /// The answer takes so many seconds.
    Slow(u64),
    /// The map changes before the call arrives.
    After(fn(&mut ClusterMap)),
}

/// See the [module](self).
pub struct Recorder {
    pub maps: MapWatch,
    pub clock: Arc<dyn Clock>,
    /// The answers of ranks to the hold of a cut, by their addresses.
    pub writers: RefCell<BTreeMap<&'static str, Vec<u64>>>,
    /// The indexes of the objects that any file has. The content of each is its index as text.
    pub objects: RefCell<BTreeSet<u64>>,
    /// The largest number of records in one answer.
    pub max_records: Cell<usize>,
    pub outcome: Cell<CommitOutcome>,
    records: RefCell<BTreeMap<(ShardId, Bytes), Bytes>>,
    sender: watch::Sender<Arc<ClusterMap>>,
    calls: RefCell<Vec<String>>,
    faults: RefCell<Vec<(String, Fault)>>,
}

/// Returns the map of epoch 10. Rank 1 has the subtrees 1 and 3, and rank 2 has subtree 2.
fn first_map() -> ClusterMap {
    let mut map =
        ClusterMap { cluster_id: [7; 16], epoch: Epoch(10), feature_level: FEATURE_LEVEL, ..Default::default() };
    for (rank, address) in [(1, "one"), (2, "two")] {
        map.ranks.insert(Rank(rank), RankInfo { address: address.to_owned(), up: true, ..RankInfo::default() });
    }
    for (id, root, rank) in [(1, Ino::ROOT, 1), (2, Ino(20), 2), (3, Ino(30), 1)] {
        let parent = (id > 1).then(|| SubtreeId(id - 1));
        let subtree = Subtree { root, parent, owner: Rank(rank), epoch: Epoch(id + 2), ..Subtree::default() };
        map.subtrees.insert(SubtreeId(id), subtree);
    }
    for id in [METADATA_POOL, DATA_POOL] {
        map.pools.insert(id, Pool { name: id.to_string(), size: 1, min_size: 1, pg_count: 4 });
    }
    map.sessions.insert(ClientId(7), Session::default());
    map
}

pub fn subtree_in(map: &mut ClusterMap, id: u64) -> &mut Subtree {
    map.subtrees.get_mut(&SubtreeId(id)).unwrap()
}

/// Returns a snapshot of `TEAM` that has no number yet.
pub fn wanted(name: &str) -> Snapshot {
    Snapshot { subtree: TEAM.0, root: 20, name: name.to_owned(), ..Snapshot::default() }
}

impl Recorder {
    pub fn new() -> Rc<Self> {
        let (maps, sender) = MapWatch::fixed(Arc::new(first_map()));
        Rc::new(Self {
            maps,
            clock: Arc::new(TokioClock::new(START)),
            writers: RefCell::default(),
            objects: RefCell::default(),
            max_records: Cell::new(usize::MAX),
            outcome: Cell::new(CommitOutcome::Done),
            records: RefCell::default(),
            sender,
            calls: RefCell::default(),
            faults: RefCell::default(),
        })
    }

    pub fn backends(self: &Rc<Self>) -> Backends {
        Backends { records: self.clone(), objects: self.clone(), mons: self.clone(), peers: self.clone() }
    }

    pub fn cutter(self: &Rc<Self>) -> Cutter {
        Cutter { backends: self.backends(), maps: self.maps.clone(), clock: Arc::clone(&self.clock) }
    }

    /// Returns the connections of rank 1.
    pub fn deps(self: &Rc<Self>) -> RankDeps {
        RankDeps {
            rank: Rank(1),
            incarnation: 0,
            map: self.maps.clone(),
            lease: Arc::new(Lease::new(Arc::clone(&self.clock))),
            backends: self.backends(),
            cache_bytes: 0,
            loads: Arc::new(Loads::new(Arc::clone(&self.clock), None)),
        }
    }

    /// Changes the map. Its epoch stays.
    pub fn edit(&self, change: impl FnOnce(&mut ClusterMap)) {
        self.sender.send_modify(|map| change(Arc::make_mut(map)));
    }

    /// Adds a snapshot with the next number to the map.
    pub fn add_snapshot(&self, snapshot: Snapshot) {
        self.edit(|map| {
            let snapshots = Arc::make_mut(map.snapshots.get_or_insert_default());
            snapshots.last_number += 1;
            snapshots.by_number.insert(snapshots.last_number, Snapshot { number: snapshots.last_number, ..snapshot });
        });
    }

    pub fn put(&self, key: &Key, record: &impl prost::Message) {
        let value = [&[FORMAT], &record.encode_to_vec()[..]].concat();
        self.records.borrow_mut().insert((key.shard(), key.encode()), value.into());
    }

    pub fn keys(&self) -> Vec<Key> {
        self.records.borrow().keys().filter_map(|(shard, key)| Key::decode(*shard, key)).collect()
    }

    /// Sets the fate of the next call whose line begins so.
    pub fn plan(&self, start: &str, fault: Fault) {
        self.faults.borrow_mut().push((start.to_owned(), fault));
    }

    /// Returns the lines since the last look.
    pub fn calls(&self) -> Vec<String> {
        self.calls.take()
    }

    /// Returns those of the lines since the last look that have one of these beginnings.
    pub fn calls_of(&self, starts: &[&str]) -> Vec<String> {
        self.calls().into_iter().filter(|line| starts.iter().any(|start| line.starts_with(start))).collect()
    }

    /// Returns the whole seconds since the start of the test.
    pub fn seconds(&self) -> i64 {
        (self.clock.wall_nanos() - START) / SECOND
    }

    fn call<T: 'static>(&self, line: String, effect: impl FnOnce() -> Result<T, Error>) -> Io<T> {
        let planned = self.faults.borrow().iter().position(|(start, _)| line.starts_with(start));
        let fault = planned.map(|at| self.faults.borrow_mut().remove(at).1);
        self.calls.borrow_mut().push(line);
        if let Some(Fault::After(change)) = fault {
            self.edit(change);
        }
        let result = match fault {
            Some(Fault::Refused(reason)) => Err(Error::new(reason, "refused")),
            Some(Fault::AnswerLost) => effect().and(Err(Error::new(Reason::Timeout, "lost"))),
            _ => effect(),
        };
        Box::pin(async move {
            if let Some(Fault::Slow(seconds)) = fault {
                tokio::time::sleep(Duration::from_secs(seconds)).await;
            }
            result
        })
    }
}

fn name_of(ObjectId { pool, ino, index, vintage }: ObjectId) -> String {
    assert_eq!(pool, DATA_POOL.0);
    format!("{ino}.{index}{}", vintage.map(|vintage| format!("@{vintage}")).unwrap_or_default())
}

impl Records for Recorder {
    fn commit(&self, request: CommitRequest) -> Io<CommitResponse> {
        let CommitRequest { shard, subtree, epoch, batch, puts, deletes, map_epoch, uses_reserve } = request;
        assert_eq!((subtree, map_epoch, uses_reserve), (SWEEP_SUBTREE.0, self.maps.current().epoch.0, true));
        self.call(format!("commit {epoch}.{batch} to {shard}: +{} -{}", puts.len(), deletes.len()), || {
            let shard = ShardId(shard as u16);
            let mut records = self.records.borrow_mut();
            records.extend(puts.into_iter().map(|put| ((shard, put.key), put.value)));
            records.retain(|(of, key), _| *of != shard || !deletes.contains(key));
            Ok(CommitResponse { outcome: self.outcome.get().into(), ..CommitResponse::default() })
        })
    }

    fn raise_fence(&self, shard: ShardId, subtree: SubtreeId, epoch: Epoch) -> Io<RaiseFenceResponse> {
        assert_eq!(subtree, SWEEP_SUBTREE);
        self.call(format!("raise {} to {}", shard.0, epoch.0), || Ok(RaiseFenceResponse::default()))
    }

    fn get(&self, shard: ShardId, keys: Vec<Bytes>) -> Io<Vec<Option<Bytes>>> {
        self.call(format!("get {} of {}", keys.len(), shard.0), || {
            if keys.len() > self.max_records.get() {
                return Err(Error::new(Reason::TooLarge, "too many"));
            }
            Ok(keys.into_iter().map(|key| self.records.borrow().get(&(shard, key)).cloned()).collect())
        })
    }

    fn scan(&self, shard: ShardId, start: Bytes, end: Bytes, limit: u32) -> Io<Page> {
        self.call(format!("scan {} {}", shard.0, char::from(start[0])), || {
            let records = self.records.borrow();
            let mut found =
                records.range((shard, start)..(shard, end)).map(|(at, value)| (at.1.clone(), value.clone()));
            let page = found.by_ref().take(self.max_records.get().min(limit as usize)).collect();
            Ok((page, found.next().map(|(key, _)| key)))
        })
    }
}

impl Objects for Recorder {
    fn write(&self, object: ObjectId, generation: u64, token: Epoch, offset: u64, data: Bytes) -> Io<()> {
        assert_eq!((offset, data), (0, object.index.to_string().into()));
        self.call(format!("write {}, generation {generation}, token {}", name_of(object), token.0), || Ok(()))
    }

    fn trim(&self, object: ObjectId, generation: u64, _: TrimKind, _: u64) -> Io<()> {
        self.call(format!("trim {}, generation {generation}", name_of(object)), || Ok(()))
    }

    fn first_index_per_pg(&self, _: u32, _: Ino, indexes: Range<u64>) -> Option<Vec<u64>> {
        (indexes.end - indexes.start > 4).then(|| indexes.step_by(2).take(4).collect())
    }

    fn read(&self, object: ObjectId, length: u64, losses_before: u64) -> Io<Bytes> {
        let data = self.objects.borrow().get(&object.index).map(u64::to_string).unwrap_or_default();
        self.call(format!("read {}, {length} bytes, {losses_before} losses", name_of(object)), || Ok(data.into()))
    }

    fn list(&self, pg: PgId, after: ObjectId) -> Io<(Vec<ObjectId>, bool)> {
        let map = self.maps.current();
        self.call(format!("list {}", name_of(after)), || {
            let objects = self.objects.borrow();
            let later = objects.range(after.index + 1..);
            let mut found = later.filter(|index| map.pg_of_object(pg.pool, Ino(after.ino), **index) == pg);
            let page = found.by_ref().take(2).map(|index| ObjectId { index: *index, ..after }).collect();
            Ok((page, found.next().is_some()))
        })
    }

    fn thin(&self, request: ThinRequest) -> Io<()> {
        self.call(format!("thin {} to {:?}", name_of(request.object.unwrap()), request.read_vintages), || Ok(()))
    }

    fn await_map(&self) -> Io<()> {
        self.call("await OSDs".to_owned(), || Ok(()))
    }
}

/// Defines methods that no task of these tests calls.
macro_rules! not_called {
    ($($name:ident($($argument:ty),*) -> $answer:ty;)*) => {
        $(fn $name(&self, $(_: $argument),*) -> Io<$answer> { unreachable!() })*
    };
}

impl Mons for Recorder {
    fn await_newest_map(&self) -> Io<()> {
        self.call("await mons".to_owned(), || Ok(()))
    }

    fn drop_trash(&self, request: mon::DropTrashRequest) -> Io<Epoch> {
        self.call("drop trash".to_owned(), || {
            self.edit(|map| map.trash.get_or_insert_default().dropped_until = request.until);
            Ok(self.maps.current().epoch)
        })
    }

    fn change_snapshots(&self, change: Change) -> Io<()> {
        let line = match &change {
            Change::Fence(fence) => format!("fence {:?}", fence.client_ids),
            Change::Take(take) => format!("take {:?} of map {}", take.inside, take.map_epoch),
            Change::Abort(number) => format!("abort {number}"),
            Change::Remove(removal) => format!("remove {:?}, expiry: {}", removal.numbers, removal.is_expiry),
            Change::Forget(forget) => format!("forget {:?}", forget.numbers),
            Change::Index(wanted) => format!("index {}", wanted.snapshot),
            Change::Indexed(wanted) => format!("indexed {}", wanted.snapshot),
            Change::AllowEndingClones(_) => "allow ending clones".to_owned(),
            Change::Schedule(_) | Change::Lock(_) => "schedule".to_owned(),
            Change::Hold(hold) => format!("hold {}", hold.number),
        };
        let command = Command::ChangeSnapshots(ChangeSnapshotsRequest { change: Some(change) });
        self.call(line, || {
            self.edit(|map| assert_eq!(map.apply(&command).err().map(|error| error.to_string()), None));
            Ok(())
        })
    }

    not_called! {
        allocate_inos(ShardId, u64) -> (Ino, u64);
        usage() -> pando_proto::mon::GetStatusResponse;
        evict(Vec<ClientId>) -> ();
        split(mon::SplitSubtreeRequest) -> (SubtreeId, Epoch);
        merge(mon::MergeSubtreeRequest) -> Epoch;
        renew(SubtreeId, Epoch) -> Epoch;
        commit_move(mon::CommitMoveRequest) -> Epoch;
        cancel_move(SubtreeId, u64) -> Epoch;
        raise_routes(Vec<SubtreeId>) -> Epoch;
        decide(mon::DecideTransactionRequest) -> (Decision, Epoch);
        finish(SubtreeId, Epoch, Vec<TransactionId>) -> Epoch;
    }
}

impl Peers for Recorder {
    fn synchronize(&self, address: String, request: SynchronizeRequest) -> Io<SynchronizeResponse> {
        let step = request.step();
        let parts: Vec<_> = request.subtrees.iter().map(|it| (it.subtree, it.epoch, it.is_inside)).collect();
        let writers = self.writers.borrow().get(&*address).filter(|_| step == SynchronizeStep::Hold).cloned();
        let line = format!("{step:?} at {address} for {} in map {}: {parts:?}", request.number, request.map_epoch);
        self.call(line, || Ok(SynchronizeResponse { writers: writers.unwrap_or_default() }))
    }

    fn await_map(&self, _: String, _: Epoch) -> Io<()> {
        Box::pin(async { Ok(()) })
    }

    not_called! {
        import(String, mpsc::Receiver<ImportFrame>) -> ImportResponse;
        prepare(String, PrepareRequest) -> PrepareResponse;
    }
}
