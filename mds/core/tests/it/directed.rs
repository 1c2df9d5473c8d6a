//! Directed tests for what random histories of small trees rarely reach: limits, special users, and refusals.
//!
//! This file has their shell. It serves one subtree, and makes each change durable at once.

mod acls;
mod changes;
mod clone_ends;
mod clones;
mod copies;
mod indexes;
mod lending;
mod links;
mod replacements;
mod snapshots;
mod spills;
mod trash;
mod usage;

use std::sync::Arc;

use pando_cluster_map::*;
use pando_mds_core::api::{BatchId, Change, Context, Done, Fetch, Fetched, FollowUp, Outcome, Task, Write};
use pando_mds_core::excerpt::{Excerpt, ReadContext};
use pando_mds_core::records::Key;
use pando_mds_core::snapshots::{
    Coverage, IndexCache, MAX_SLICE_INODES, PathRead, ShownCache, SliceRead, SourceRead, derive_inodes, read_lent,
};
use pando_mds_core::trash::Trash;
use pando_mds_core::{Config, Namespace};
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{Attr, Caller, InodeRecord, Operation, SetAttrRequest, SetXattrRequest};
use pando_proto::mon::{ChangeSnapshotsRequest, Snapshot, TakeSnapshot, change_snapshots_request};
use pando_proto::{ClientId, Epoch, Errno, Error, Ino, ShardId};

use crate::rig::{Store, at, config, read_page, read_store, readdir, stat, stored_key, write};

const CAPABILITY: &str = "security.capability";
/// Rounds after which an operation or a reader counts as stuck.
const MAX_ROUNDS: usize = 5000;
const INOS_PER_RANGE: u64 = 1400;

struct Shell {
    ns: Namespace,
    store: Store,
    map: Arc<ClusterMap>,
    /// The circumstances of the next operations.
    context: Context,
    shown: ShownCache,
    last_batch: u64,
    next_number: u64,
}

/// Returns a user whose group has the same number.
fn user(uid: u32) -> Option<Caller> {
    crate::permissions::user(uid, &[])
}

fn chmod(path: &str, mode: u32) -> Op {
    Op::SetAttr(SetAttrRequest { target: at(path), mode: Some(mode), ..Default::default() })
}

fn set_xattr(path: &str, name: &str, value: &[u8]) -> Op {
    let name = name.to_owned().into();
    Op::SetXattr(SetXattrRequest { target: at(path), name, value: value.to_vec().into(), ..Default::default() })
}

/// Returns names that sort as their numbers do.
fn numbered(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{number:04}")).collect()
}

impl Shell {
    /// Returns an empty file system in whose root everybody may write.
    fn new() -> Self {
        let mut shell = Self {
            ns: Namespace::new(Config { inline_limit: 128 << 10, object_size: 1 << 20, ..config() }),
            store: Store::new(),
            map: Arc::default(),
            context: Context { client: ClientId(1), ..Context::default() },
            shown: ShownCache::default(),
            last_batch: 0,
            next_number: 2,
        };
        let pool = Some(PoolSpec::new(1, 1));
        let mons = vec![SetMon { id: 1, address: "mon:1".into() }];
        let creation = CreateCluster { cluster_id: vec![1; 16], expected_osds: 1, metadata: pool, data: pool, mons };
        shell.command(Command::CreateCluster(creation));
        shell.command(Command::RaiseFeatureLevel(RaiseFeatureLevel { level: FEATURE_LEVEL }));
        shell.command(Command::RegisterRank(RegisterRank { rank: 0, boot_id: vec![1], address: "mds:1".into() }));
        let root = shell.ns.create_root(&shell.context).unwrap();
        shell.commit(root);
        shell.ok(chmod("", 0o777));
        shell
    }

    fn command(&mut self, command: Command) {
        Arc::make_mut(&mut self.map).apply(&command).unwrap();
        self.ns.set_coverage(Coverage::of(&self.map, ROOT_SUBTREE));
        self.ns.set_old_trees(&self.map);
        self.context.map_epoch = self.map.epoch.0;
    }

    /// Makes a snapshot of the root. The first one is `@1`, and has the name `s1`.
    fn take_snapshot(&mut self) {
        let number = self.map.last_cut() + 1;
        let name = format!("s{number}");
        let snapshot = Snapshot { number, subtree: ROOT_SUBTREE.0, root: Ino::ROOT.0, name, ..Default::default() };
        let take = TakeSnapshot { snapshot: Some(snapshot), map_epoch: self.map.epoch.0, inside: vec![ROOT_SUBTREE.0] };
        let change = Some(change_snapshots_request::Change::Take(take));
        self.command(Command::ChangeSnapshots(ChangeSnapshotsRequest { change }));
    }

    fn commit(&mut self, change: Change) {
        if change.writes.is_empty() {
            return self.ns.commit_memory(change);
        }
        let writes = change.writes.clone();
        let follow_up = change.follow_up.clone();
        self.last_batch += 1;
        self.ns.commit(change, BatchId(self.last_batch));
        self.store_last_batch(&writes);
        for FollowUp::Purge(ino, _) in follow_up {
            let done = self.ns.purge_done(ino);
            self.commit(done);
        }
    }

    fn store_last_batch(&mut self, writes: &[Write]) {
        let batch = BatchId(self.last_batch);
        let key = || Key::UsageChanges(ShardId(0), ROOT_SUBTREE, Epoch(1), batch.0);
        self.store.extend(self.ns.ledger_mut().seal(batch, key).map(|record| (record.key, record.value)));
        for one in writes {
            write(&mut self.store, one);
        }
        self.ns.durable(batch);
    }

    fn fetch(&mut self, fetches: &[Fetch]) {
        for fetch in fetches {
            if let Fetch::Fill(dir) = fetch {
                match self.ns.clearing_of(*dir) {
                    Some(clearing) => self.clear(clearing),
                    None => drop(self.fill(*dir, MAX_SLICE_INODES)),
                }
            } else {
                let token = self.ns.begin_fetch(fetch);
                let fetched = self.read_fetched(fetch);
                self.ns.install(token, fetched).unwrap();
            }
        }
    }

    fn read_fetched(&mut self, fetch: &Fetch) -> Fetched {
        let cache = &mut IndexCache::new(0);
        match fetch {
            Fetch::Derived(names) => {
                let read = self.ns.read_of_derived(names);
                self.read(|context| read.run(context.excerpt, cache)).unwrap()
            }
            Fetch::Record(key @ Key::Inode(ino)) if !self.store.contains_key(&stored_key(key)) => {
                let found = self.read(|it| derive_inodes(it.excerpt, cache, &[*ino], it.map.last_loss()));
                Fetched::Record(key.clone(), found.unwrap().remove(ino))
            }
            _ => read_store(&self.store, usize::MAX, fetch),
        }
    }

    /// Gives a cloned directory one slice. Returns the number of new inodes.
    fn fill(&mut self, dir: Ino, max_inodes: usize) -> usize {
        let mut slice = SliceRead::new(dir, self.ns.origin_of(dir).unwrap().clone(), max_inodes);
        let filling = self.read(|context| slice.run(context.excerpt, context.map, &mut IndexCache::new(0))).unwrap();
        self.decide(|ns, context| ns.fill(&filling, context)).unwrap();
        filling.entries.len()
    }

    /// Runs a reader of the pool until it has a result.
    fn read<T>(&mut self, mut read: impl FnMut(&mut ReadContext<'_>) -> Result<Option<T>, Error>) -> Result<T, Error> {
        let excerpt = &mut Excerpt::default();
        for _ in 0..MAX_ROUNDS {
            let Self { map, shown: cache, store, .. } = self;
            if let Some(found) = read(&mut ReadContext { excerpt, map, cache, identity: None, token_epoch: map.epoch })?
            {
                return Ok(found);
            }
            while let Some((keys, scans)) = excerpt.take_missing()? {
                for key in keys {
                    excerpt.add_value(key.clone(), store.get(&stored_key(&key)).cloned());
                }
                for scan in scans {
                    let (page, next) =
                        read_page(store, scan.shard, scan.start.clone(), scan.end.clone(), scan.limit as usize);
                    excerpt.add_page(scan, page, next.is_some());
                }
            }
        }
        panic!("a reader makes no progress");
    }

    /// Repeats a decision until it has a result, and commits its change.
    fn decide(&mut self, mut decide: impl FnMut(&mut Namespace, &Context) -> Outcome) -> Result<Reply, Error> {
        self.context.routes.clear();
        for _ in 0..MAX_ROUNDS {
            match decide(&mut self.ns, &self.context) {
                Outcome::Done(done) => {
                    if let Some(change) = done.change {
                        self.commit(change);
                    }
                    return done.result.map(|result| result.result.unwrap());
                }
                Outcome::Missing(fetches) => self.fetch(&fetches),
                Outcome::TruncateFirst(_, change) => self.commit(change),
                Outcome::NeedInos(shard) => {
                    self.ns.add_inos(Ino::new(shard, self.next_number).unwrap(), INOS_PER_RANGE);
                    self.next_number += INOS_PER_RANGE + 1;
                    Arc::make_mut(&mut self.map).ino_cursors.insert(shard, self.next_number);
                }
                Outcome::NeedRoutes(subtrees) => self.context.routes.extend(subtrees),
                Outcome::NeedSpill(ino) => {
                    let (intent, _) = self.ns.begin_spill(ino, 0, &self.context).unwrap();
                    self.commit(intent);
                    let end = self.ns.finish_spill(ino).unwrap();
                    self.commit(end);
                }
                other => panic!("{other:?}"),
            }
        }
        panic!("a decision makes no progress");
    }

    fn read_source(&mut self, op: &Op) -> Result<Option<Arc<InodeRecord>>, Error> {
        let map = Arc::clone(&self.map);
        let client = self.context.client;
        Ok(match op {
            Op::CloneTree(request) => {
                let read = SourceRead::new(request, ROOT_SUBTREE)?;
                let mut source = self.read(|context| read.run(context, &map))?;
                Arc::make_mut(&mut source).clone_state = Some(Box::default());
                Some(source)
            }
            Op::Borrow(request) => Some(self.read(|context| read_lent(context.excerpt, &map, client, request))?.0),
            _ => None,
        })
    }

    fn begin(&mut self, op: Op) -> Result<Result<Reply, Task>, Errno> {
        self.context.now += 1;
        self.context.keeping =
            Trash::of(&self.map, ROOT_SUBTREE).map(|it| it.keeping(&self.map, self.context.now, false));
        self.context.source = self.read_source(&op).map_err(|error| error.errno)?;
        let operation = Operation { op: Some(op) };
        let mut task = None;
        let result = self.decide(|ns, context| match ns.apply(&operation, context) {
            Outcome::Continue(next, reads) => {
                task = Some(*next);
                Outcome::Done(Done::unchanged(Err(Error::posix(Errno::EAGAIN)), reads))
            }
            outcome => outcome,
        });
        task.map_or_else(|| result.map(Ok), |task| Ok(Err(task))).map_err(|error| error.errno)
    }

    /// Runs an operation, also if it continues in a snapshot.
    fn run(&mut self, op: Op) -> Result<Reply, Errno> {
        match self.begin(op)? {
            Ok(reply) => Ok(reply),
            Err(Task::ReadSnapshot(path) | Task::ListChanges(path) | Task::ListTree(path, _)) => {
                let mut read = PathRead::new(path, Arc::clone(&self.map));
                self.read(|context| read.run(context)).map_err(|error| error.errno)
            }
            Err(task) => panic!("{task:?}"),
        }
    }

    #[track_caller]
    fn ok(&mut self, op: Op) -> Reply {
        self.run(op).unwrap()
    }

    /// Runs an operation, and returns its error.
    fn refusal(&mut self, op: Op) -> Option<Errno> {
        self.run(op).err()
    }

    #[track_caller]
    fn stat(&mut self, path: &str) -> Attr {
        let Reply::Stat(reply) = self.ok(stat(path)) else { panic!("wrong reply") };
        reply.attr.unwrap()
    }

    #[track_caller]
    fn ino(&mut self, path: &str) -> Ino {
        Ino(self.stat(path).ino)
    }

    #[track_caller]
    fn inode(&mut self, path: &str) -> InodeRecord {
        let ino = self.ino(path);
        self.ns.cached_inode(ino).unwrap().clone()
    }

    /// Sets the owner, the group and the mode.
    fn give(&mut self, path: &str, uid: u32, gid: u32, mode: u32) {
        self.ok(Op::SetAttr(SetAttrRequest { target: at(path), uid: Some(uid), gid: Some(gid), ..Default::default() }));
        self.ok(chmod(path, mode));
    }

    #[track_caller]
    fn list(&mut self, path: &str) -> Vec<String> {
        let mut names = Vec::<String>::new();
        loop {
            let next = readdir(path, names.last().map_or("", |name| name), 0);
            let Reply::Readdir(page) = self.ok(next) else { panic!("wrong reply") };
            assert!(page.end || !page.entries.is_empty(), "a page makes progress");
            names.extend(page.entries.iter().map(|entry| entry.name.escape_ascii().to_string()));
            if page.end {
                return names;
            }
        }
    }

    /// Returns the keys of the stored records of one kind.
    fn keys(&self, kind: u8) -> Vec<Key> {
        self.store.keys().filter(|key| key[0] == kind).map(crate::rig::key_of).collect()
    }
}
