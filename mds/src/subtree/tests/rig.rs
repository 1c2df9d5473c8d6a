//! A namespace, its pool and its map in memory, for the tests of the actor's parts.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use pando_cluster_map::{ClusterMap, FEATURE_LEVEL, RankInfo, Session, Subtree};
use pando_mds_core::api::{BatchId, Change, Context, Done, Fetch, Fetched, Outcome, Write};
use pando_mds_core::records::{FORMAT, Key};
use pando_mds_core::usage::StepOutcome;
use pando_mds_core::{Config, Namespace};
use pando_mon_client::MapWatch;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::*;
use pando_proto::osd::{CommitRequest, CommitResponse, RaiseFenceResponse};
use pando_proto::{ClientId, Epoch, Error, Ino, Rank, ShardId, SubtreeId};
use pando_rpc::SystemClock;

use crate::backends::{Io, Page, Records};
use crate::background::JobBoard;
use crate::ownership::Ownership;
use crate::subtree::actor::map_view::MapView;

pub const OWN: Ownership = Ownership { subtree: ROOT_SUBTREE, epoch: Epoch(3), root: Ino::ROOT };
pub const RANK: Rank = Rank(1);
pub const CLIENT: ClientId = ClientId(7);

/// Returns the map of epoch 10. It has given `OWN` to `RANK` at epoch 2, and has `CLIENT` since epoch 5.
pub fn map() -> ClusterMap {
    let mut map = ClusterMap { epoch: Epoch(10), feature_level: FEATURE_LEVEL, ..ClusterMap::default() };
    map.ranks.insert(RANK, RankInfo::default());
    let own = Subtree { root: OWN.root, owner: RANK, epoch: OWN.epoch, since: Epoch(2), ..Subtree::default() };
    map.subtrees.insert(OWN.subtree, own);
    map.sessions.insert(CLIENT, Session { since: Epoch(5), feature_level: FEATURE_LEVEL, ..Session::default() });
    map
}

pub fn own_in(map: &mut ClusterMap) -> &mut Subtree {
    map.subtrees.get_mut(&OWN.subtree).unwrap()
}

pub fn view(map: ClusterMap) -> MapView {
    let map = Arc::new(map);
    MapView::new(OWN, RANK, 0, Arc::clone(&map), MapWatch::fixed(map).0)
}

pub fn board() -> JobBoard {
    JobBoard::new(Arc::new(SystemClock))
}

/// Returns whether the only job on a board has made a whole pass, and its last error.
pub fn status_on(board: &JobBoard) -> (bool, String) {
    let report = board.report().pop().unwrap_or_default();
    (report.last_pass_at != 0, report.last_error)
}

pub fn encode(record: &impl prost::Message) -> Bytes {
    [&[FORMAT], &record.encode_to_vec()[..]].concat().into()
}

pub fn at(path: &str) -> Option<Target> {
    Some(Target { base: 0, path: Bytes::copy_from_slice(path.as_bytes()) })
}

pub fn stat(path: &str) -> Op {
    Op::Stat(StatRequest { target: at(path), ..Default::default() })
}

pub fn write(path: &str, data: &'static [u8]) -> Op {
    let flags = OpenFlag::Create as u32 | OpenFlag::Truncate as u32;
    Op::WriteFile(WriteFileRequest { target: at(path), flags, mode: 0o644, data: data.into(), ..Default::default() })
}

pub fn mkdir(path: &str, mode: u32) -> Op {
    Op::Mkdir(MkdirRequest { target: at(path), mode, ..Default::default() })
}

pub fn unlink(path: &str) -> Op {
    Op::Unlink(UnlinkRequest { target: at(path), ..Default::default() })
}

/// Returns an open that lets the handle write objects.
pub fn open_large(path: &str, handle: u64) -> Op {
    let flags = OpenFlag::Create as u32 | OpenFlag::Write as u32;
    Op::Open(OpenRequest { target: at(path), handle, flags, mode: 0o644, size_hint: 1 << 30, ..Default::default() })
}

/// The records of all shards.
#[derive(Clone, Default)]
pub struct Pool(BTreeMap<(ShardId, Bytes), Bytes>);

impl Pool {
    fn write(&mut self, writes: &[Write]) {
        for Write { key, value } in writes {
            match value {
                Some(value) => self.0.insert((key.shard(), key.encode()), value.clone()),
                None => self.0.remove(&(key.shard(), key.encode())),
            };
        }
    }

    pub fn put(&mut self, key: Key, record: &impl prost::Message) {
        self.write(&[Write { key, value: Some(encode(record)) }]);
    }
}

impl Records for Pool {
    fn commit(&self, _: CommitRequest) -> Io<CommitResponse> {
        unreachable!("the parts only read")
    }

    fn raise_fence(&self, _: ShardId, _: SubtreeId, _: Epoch) -> Io<RaiseFenceResponse> {
        unreachable!("the parts only read")
    }

    fn get(&self, shard: ShardId, keys: Vec<Bytes>) -> Io<Vec<Option<Bytes>>> {
        Box::pin(std::future::ready(Ok(keys.into_iter().map(|key| self.0.get(&(shard, key)).cloned()).collect())))
    }

    fn scan(&self, shard: ShardId, start: Bytes, end: Bytes, limit: u32) -> Io<Page> {
        let mut found =
            self.0.range((shard, start)..(shard, end)).map(|((_, key), value)| (key.clone(), value.clone()));
        let page = found.by_ref().take(limit as usize).collect();
        Box::pin(std::future::ready(Ok((page, found.next().map(|(key, _)| key)))))
    }
}

/// A namespace whose changes are durable at once.
pub struct Tree {
    pub namespace: Namespace,
    pub pool: Pool,
    pub context: Context,
    last_batch: u64,
}

impl Tree {
    pub fn new() -> Self {
        let mut namespace = Namespace::new(Config { marks_writers: true, ..Config::default() });
        let context = Context { client: CLIENT, now: 1, ..Context::default() };
        let root = namespace.create_root(&context).unwrap();
        let mut tree = Self { namespace, pool: Pool::default(), context, last_batch: 0 };
        tree.commit(root);
        tree
    }

    /// Returns a tree with the file `plain`, and the file `linked`, which has a second name.
    pub fn with_files() -> (Self, Ino, Ino) {
        let mut tree = Self::new();
        tree.run(write("plain", b""));
        tree.run(write("linked", b""));
        tree.run(Op::Link(LinkRequest { existing: at("linked"), link: at("second"), ..Default::default() }));
        let [plain, linked] = ["plain", "linked"].map(|path| tree.ino(path));
        (tree, plain, linked)
    }

    fn fetch(&mut self, fetch: &Fetch) {
        let Fetch::Record(key) = fetch else { panic!("the cache has all names: {fetch:?}") };
        let value = self.pool.0.get(&(key.shard(), key.encode())).cloned();
        let token = self.namespace.begin_fetch(fetch);
        self.namespace.install(token, Fetched::Record(key.clone(), value)).unwrap();
    }

    /// Puts an inode into the pool and the cache.
    pub fn add_inode(&mut self, ino: Ino, inode: &InodeRecord) {
        self.pool.put(Key::Inode(ino), inode);
        self.fetch(&Fetch::Record(Key::Inode(ino)));
    }

    pub fn decide(&mut self, op: Op) -> Outcome {
        let operation = Operation { op: Some(op) };
        loop {
            match self.namespace.apply(&operation, &self.context) {
                Outcome::Missing(fetches) => fetches.iter().for_each(|fetch| self.fetch(fetch)),
                Outcome::NeedInos(shard) => self.namespace.add_inos(Ino::new(shard, 100).unwrap(), 10_000),
                outcome => return outcome,
            }
        }
    }

    pub fn change(&mut self, op: Op) -> Change {
        match self.decide(op) {
            Outcome::Done(Done { change: Some(change), .. }) => change,
            other => panic!("{other:?}"),
        }
    }

    pub fn try_run(&mut self, op: Op) -> Result<Reply, Error> {
        let Outcome::Done(done) = self.decide(op) else { panic!("the operation needs an actor") };
        if let Some(change) = done.change {
            self.commit(change);
        }
        Ok(done.result?.result.unwrap())
    }

    pub fn run(&mut self, op: Op) -> Reply {
        self.try_run(op).unwrap()
    }

    pub fn ino(&mut self, path: &str) -> Ino {
        let Reply::Stat(found) = self.run(stat(path)) else { unreachable!() };
        Ino(found.attr.unwrap().ino)
    }

    fn commit(&mut self, change: Change) {
        self.last_batch += 1;
        let batch = BatchId(self.last_batch);
        self.pool.write(&change.writes);
        self.namespace.commit(change, batch);
        self.namespace.ledger_mut().seal(batch, || Key::UsageChanges(ShardId(0), OWN.subtree, OWN.epoch, batch.0));
        self.namespace.durable(batch);
    }

    /// Makes a step of the counting.
    pub fn count(&mut self, may_walk: bool) {
        loop {
            let admit = |writes: &[Write], _: &[BatchId]| {
                self.pool.write(writes);
                BatchId(0)
            };
            match self.namespace.count_usage(may_walk, admit) {
                StepOutcome::Missing(fetches) => fetches.iter().for_each(|fetch| self.fetch(fetch)),
                StepOutcome::Failed(error) => panic!("{error}"),
                StepOutcome::Done { .. } => return,
            }
        }
    }

    /// Begins the counting at epoch 1, and counts all that exists.
    pub fn count_all(&mut self) {
        self.namespace.ledger_mut().set_since(Epoch(1));
        self.namespace.ledger_mut().begin_walk(OWN.root);
        while self.namespace.ledger().has_work() || self.namespace.ledger().is_walking() {
            self.count(true);
        }
    }
}
