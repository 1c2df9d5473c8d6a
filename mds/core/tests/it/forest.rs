//! Several subtrees over one store, compared with a model of one tree. Splits, merges and moves at any time must not
//! change a result. A client follows crossings and remembers routes. Operations on several subtrees are transactions.
//!
//! A random history mixes files in objects, ACLs, snapshots, clones, shared copies, trashes, usage, quotas and the sweep.
//! All decisions are those of the cores, under a real cluster map. The files here only play the shells.

mod cases;
mod client;
mod clones;
mod data;
mod map;
mod paths;
mod random;
mod reads;
mod snapshots;
mod sweep;
mod transaction;
mod trash;
mod usage;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use pando_cluster_map::ClusterMap;
use pando_mds_core::api::{BatchId, Change, Context, Done, Fetch, FollowUp, Limits, Located, Outcome, Write};
use pando_mds_core::records::Key;
use pando_mds_core::trash::Trash;
use pando_mds_core::usage::file_of_refused_report;
use pando_mds_core::{Config, Export, Namespace, SubtreeBounds};
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{self, CacheItem, Operation, OrphanRecord, Target};
use pando_proto::{ClientId, Epoch, Errno, Error, Ino, Reason, ShardId, SubtreeId};
use prost::Message as _;

use crate::model::{Id, Model, ROOT};
use crate::rig::{Objects, Store, ino_of, read_store, write};
use transaction::TransactionOutcome;

/// Holder of the records that a split needs.
const SPLIT_WAITER: u64 = u64::MAX - 1;

pub const ROOT_SUBTREE: SubtreeId = SubtreeId(1);
const CLIENTS: [u64; 2] = [1, 2];

/// Subtree as the map has it.
#[derive(Clone, Debug)]
pub struct Entry {
    pub root: Ino,
    /// The root directory in the model.
    pub id: Id,
    pub parent: Option<(SubtreeId, Ino)>,
    pub route: u64,
}

/// Caches that are kept at a merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Warmth {
    None,
    Parent,
    Both,
}

/// Subtree at its owner.
pub struct Served {
    pub ns: Namespace,
    /// The cluster map as far as the owner knows it.
    map: Arc<ClusterMap>,
    pending: VecDeque<(BatchId, Vec<Write>, Vec<FollowUp>)>,
    /// The batch of the last step of the counting.
    counted_in: Option<BatchId>,
    next_batch: u64,
    /// Sessions that have not reclaimed their handles.
    awaited: BTreeSet<u64>,
    pub export: Option<(Export, Vec<CacheItem>)>,
    waiters: u64,
}

pub struct Forest {
    pub config: Config,
    pub store: Store,
    pub map: BTreeMap<SubtreeId, Entry>,
    pub served: BTreeMap<SubtreeId, Served>,
    /// Merged subtrees, with the subtrees into which they were merged.
    pub merged: BTreeMap<SubtreeId, SubtreeId>,
    pub model: Model,
    pub now: i64,
    pub page: usize,
    pub client: client::Client,
    /// The map at the mons.
    cluster: Arc<ClusterMap>,
    objects: Objects,
    snapshots: snapshots::Snapshots,
    sweep: sweep::Sweep,
    trash: trash::Trashes,
    /// The last content that was lent.
    lent: Option<clones::Lent>,
    /// The limits of the clients, if they have any.
    limits: Option<Limits>,
    /// The largest number of inodes in one slice of a fill.
    slice_inodes: usize,
    /// Counts the names that have to differ, such as the keys of the records `c/`.
    serial: u64,
}

/// Answer of one subtree to an operation.
#[allow(clippy::large_enum_variant)]
pub enum Answer {
    Done(Result<Reply, Error>),
    Cross(Vec<pando_mds_core::api::Crossing>),
}

impl Served {
    fn new(ns: Namespace) -> Self {
        let (pending, awaited) = (VecDeque::new(), BTreeSet::new());
        Self { ns, map: Arc::default(), pending, counted_in: None, next_batch: 1, awaited, export: None, waiters: 0 }
    }
}

impl Forest {
    pub fn new(config: Config) -> Self {
        let entry = Entry { root: Ino::ROOT, id: ROOT, parent: None, route: 1 };
        let mut forest = Self {
            map: BTreeMap::from([(ROOT_SUBTREE, entry)]),
            served: BTreeMap::from([(ROOT_SUBTREE, Served::new(Namespace::new(config.clone())))]),
            config,
            store: Store::new(),
            merged: BTreeMap::new(),
            model: Model::new(),
            now: 0,
            page: 1000,
            client: client::Client::default(),
            cluster: map::new_cluster(),
            objects: Objects::default(),
            snapshots: snapshots::Snapshots::default(),
            sweep: sweep::Sweep::default(),
            trash: trash::Trashes::default(),
            lent: None,
            limits: None,
            slice_inodes: 512,
            serial: 0,
        };
        forest.map_changed();
        let served = forest.at(ROOT_SUBTREE);
        let root = served.ns.create_root(&Context::default()).unwrap();
        commit(served, root);
        forest.flush(ROOT_SUBTREE);
        forest
    }

    pub fn at(&mut self, subtree: SubtreeId) -> &mut Served {
        self.served.get_mut(&subtree).unwrap()
    }

    fn context(&self, subtree: SubtreeId, client: u64) -> Context {
        let Served { awaited, map, .. } = &self.served[&subtree];
        Context {
            now: self.now,
            client: ClientId(client),
            awaited: awaited.contains(&client),
            keeping: Trash::of(map, subtree).map(|trash| trash.keeping(map, self.now)),
            map_epoch: map.epoch.0,
            limits: self.limits.clone(),
            ..Context::default()
        }
    }

    /// Makes the oldest batch of a subtree durable.
    pub fn durable(&mut self, subtree: SubtreeId) {
        let served = self.served.get_mut(&subtree).unwrap();
        let Some((batch, writes, follow_up)) = served.pending.pop_front() else { return };
        self.serial += 1;
        let key = || Key::UsageChanges(ShardId(0), subtree, Epoch(1), self.serial);
        self.store.extend(served.ns.ledger_mut().seal(batch, key).map(|record| (record.key, record.value)));
        writes.iter().for_each(|one| write(&mut self.store, one));
        served.ns.durable(batch);
        for FollowUp::Purge(ino, record) in follow_up {
            self.objects.purge(ino, &record);
            let done = served.ns.purge_done(ino);
            commit(served, done);
        }
    }

    pub fn flush(&mut self, subtree: SubtreeId) {
        while !self.served[&subtree].pending.is_empty() {
            self.durable(subtree);
        }
    }

    pub fn flush_all(&mut self) {
        self.subtrees().into_iter().for_each(|subtree| self.flush(subtree));
    }

    fn subtrees(&self) -> Vec<SubtreeId> {
        self.served.keys().copied().collect()
    }

    /// Runs a change that no client has asked for.
    fn run_own(&mut self, subtree: SubtreeId, change: impl Fn(&mut Namespace, &Context) -> Outcome) {
        let context = self.context(subtree, 0);
        let served = self.at(subtree);
        served.waiters += 1;
        let waiter = served.waiters;
        loop {
            match change(&mut self.at(subtree).ns, &context) {
                Outcome::Missing(fetches) => self.fetch(subtree, &fetches, Some(waiter)),
                Outcome::NeedInos(shard) => self.add_inos(subtree, shard),
                Outcome::Wait(ino) => self.unblock(subtree, ino),
                Outcome::Done(done) => {
                    self.at(subtree).ns.unpin(waiter);
                    done.result.unwrap();
                    if let Some(change) = done.change {
                        commit(self.at(subtree), change);
                    }
                    return;
                }
                other => panic!("{other:?}"),
            }
        }
    }

    /// Ends the purge that blocks an inode.
    fn unblock(&mut self, subtree: SubtreeId, ino: Ino) {
        assert!(self.at(subtree).ns.is_blocked(ino), "Wait names a blocked inode");
        self.flush(subtree);
    }

    fn fetch(&mut self, subtree: SubtreeId, fetches: &[Fetch], waiter: Option<u64>) {
        assert!(!fetches.is_empty());
        for fetch in fetches {
            if let Fetch::Fill(dir) = fetch {
                self.fill(subtree, *dir);
                continue;
            }
            let served = self.served.get_mut(&subtree).unwrap();
            let token = served.ns.begin_fetch(fetch);
            if let Some(waiter) = waiter {
                served.ns.pin(waiter, fetch);
            }
            served.ns.install(token, read_store(&self.store, self.page, fetch)).unwrap();
            served.ns.evict(20);
        }
    }

    /// Looks up an inode by its number in this subtree, and stops after the first records were fetched.
    pub fn look_at(&mut self, subtree: SubtreeId, ino: Ino) {
        let target = Some(Target { base: ino.0, path: Default::default() });
        let stat = mds::StatRequest { caller: None, target, follow: true };
        let operation = Operation { op: Some(Op::Stat(stat)) };
        let context = self.context(subtree, 1);
        for _ in 0..2 {
            if let Outcome::Missing(fetches) = self.at(subtree).ns.apply(&operation, &context) {
                self.fetch(subtree, &fetches, None);
            }
        }
    }

    /// Runs an operation in one subtree until it has an answer.
    pub fn run_at(&mut self, subtree: SubtreeId, client: u64, operation: &Operation) -> Answer {
        let mut context = self.context(subtree, client);
        if matches!(operation.op, Some(Op::Rename(_) | Op::Link(_) | Op::Unlink(_) | Op::Rmdir(_))) {
            // The caller knows that earlier operations are done. So their changes to inodes of other subtrees are in
            // the pool.
            let others: Vec<_> = self.served.keys().copied().filter(|other| *other != subtree).collect();
            others.into_iter().for_each(|other| self.flush(other));
        }
        let served = self.at(subtree);
        served.waiters += 1;
        let waiter = served.waiters;
        let op = operation.op.as_ref().unwrap();
        match self.read_source(subtree, client, op) {
            Ok(source) => context.source = source,
            Err(error) => return Answer::Done(Err(error)),
        }
        for _ in 0..5000 {
            let served = self.at(subtree);
            let outcome = served.ns.apply(operation, &context);
            if let Err(error) = served.ns.check_quotas(&served.map, ClientId(client), op, &outcome, std::iter::empty())
            {
                if let Some(ino) = file_of_refused_report(op, &outcome) {
                    let truncation = served.ns.drop_unreported(ino, &context).unwrap();
                    commit(served, truncation);
                }
                served.ns.unpin(waiter);
                return Answer::Done(Err(error));
            }
            match outcome {
                Outcome::Wait(ino) => self.unblock(subtree, ino),
                Outcome::NeedSpill(ino) => self.spill(subtree, ino, waiter),
                Outcome::TruncateFirst(_, change) => {
                    commit(served, change);
                    self.flush(subtree);
                }
                Outcome::Missing(fetches) => self.fetch(subtree, &fetches, Some(waiter)),
                Outcome::NeedInos(shard) => self.add_inos(subtree, shard),
                Outcome::NeedRoutes(children) => {
                    assert!(!children.is_empty());
                    for child in children {
                        assert!(!context.routes.contains(&child), "R16: {child} is asked for once");
                        assert_eq!(self.map[&child].parent.unwrap().0, subtree, "R16: a child");
                        context.routes.push(child);
                        self.raise(child);
                    }
                }
                Outcome::NeedMerge(child) => {
                    self.at(subtree).ns.unpin(waiter);
                    return match self.merge_if_empty(child) {
                        Ok(()) => self.run_at(subtree, client, operation),
                        Err(error) => Answer::Done(Err(error)),
                    };
                }
                Outcome::Cross { crossings, reads } => {
                    let last = reads.iter().max().copied();
                    let pending = |served: &Served| served.pending.front().map(|(batch, ..)| *batch);
                    while last.is_some_and(|last| pending(&self.served[&subtree]).is_some_and(|batch| batch <= last)) {
                        self.durable(subtree);
                    }
                    self.at(subtree).ns.unpin(waiter);
                    return Answer::Cross(crossings.into_vec());
                }
                Outcome::CrossSubtree(across, _) => {
                    match self.transact(subtree, *across) {
                        TransactionOutcome::Done(result) => {
                            self.at(subtree).ns.unpin(waiter);
                            return Answer::Done(result);
                        }
                        TransactionOutcome::Cross(crossing) => {
                            self.at(subtree).ns.unpin(waiter);
                            return Answer::Cross(vec![crossing]);
                        }
                        TransactionOutcome::Retry => {}
                    }
                    context.awaited = self.context(subtree, client).awaited;
                }
                Outcome::Done(Done { result: Err(error), .. }) if error.reason == Reason::Unavailable => {
                    // R19: all handles of an inode must be known before it is given away.
                    CLIENTS.iter().for_each(|client| self.come_back(*client, true));
                    context.awaited = self.context(subtree, client).awaited;
                }
                Outcome::Done(done) => {
                    let read = served.ns.snapshot_read(op, &served.map);
                    served.ns.unpin(waiter);
                    if let Some(read) = read {
                        return Answer::Done(self.answer_from_snapshot(subtree, read));
                    }
                    if let Some(change) = done.change {
                        self.check_old_records(subtree, &change);
                        commit(self.at(subtree), change);
                    }
                    return Answer::Done(done.result.map(|result| result.result.unwrap()));
                }
                other => panic!("{operation:?}: {other:?}"),
            }
        }
        panic!("no progress: {operation:?}");
    }

    /// Checks that the stored inodes of a change are in memory, where leases and journals look for their directories.
    fn check_old_records(&self, subtree: SubtreeId, change: &Change) {
        for (ino, _) in change.inodes() {
            let is_stored = self.store.contains_key(&Key::Inode(ino).encode());
            let is_cached = self.served[&subtree].ns.cached_inode(ino).is_some();
            assert!(is_cached || !is_stored, "R68: the old record of {ino} is not in memory");
        }
    }

    /// Raises the route versions of a subtree and of all subtrees below it (R16).
    fn raise(&mut self, subtree: SubtreeId) {
        let mut raised = vec![subtree];
        while let Some(subtree) = raised.pop() {
            self.map.get_mut(&subtree).unwrap().route += 1;
            let below = |entry: &Entry| entry.parent.is_some_and(|(parent, _)| parent == subtree);
            raised.extend(self.map.iter().filter(|(_, entry)| below(entry)).map(|(id, _)| *id));
        }
    }

    /// Gives the current map to all subtrees.
    fn map_changed(&mut self) {
        let roots = self.map.iter().map(|(id, entry)| (entry.root, *id)).collect();
        let forest = Arc::new(pando_mds_core::SubtreeIndex { roots, merged: self.merged.clone() });
        for (subtree, served) in &mut self.served {
            let children = self.map.iter().filter_map(|(id, entry)| {
                let (parent, dir) = entry.parent?;
                (parent == *subtree).then_some((*id, dir))
            });
            served.ns.set_bounds(SubtreeBounds {
                subtree: *subtree,
                parent: self.map[subtree].parent,
                index: Arc::clone(&forest),
                children: children.collect(),
                inherited_limit: None,
            });
        }
        self.deliver_map();
    }

    /// Opens a subtree under a new epoch, which waits for the handles of all sessions (R19).
    fn open(&mut self, subtree: SubtreeId, ns: Namespace) {
        let mut served = Served::new(ns);
        served.ns.begin_grace();
        served.awaited = CLIENTS.into();
        self.served.insert(subtree, served);
    }

    /// Marks the handles of a session as reclaimed. After the last session, orphans without handles are removed.
    pub fn reclaimed(&mut self, subtree: SubtreeId, client: u64) {
        let served = self.at(subtree);
        if !served.awaited.remove(&client) || !served.awaited.is_empty() {
            return;
        }
        let mut orphans: BTreeSet<Ino> = served.ns.end_grace().into_iter().collect();
        let records = self.store.range(bytes::Bytes::from_static(b"o")..bytes::Bytes::from_static(b"p"));
        for (key, value) in records {
            let tag = OrphanRecord::decode(&value[1..]).unwrap().subtree;
            let mut owner = SubtreeId(tag.max(1));
            while let Some(into) = self.merged.get(&owner) {
                owner = *into;
            }
            if owner == subtree {
                orphans.insert(ino_of(key));
            }
        }
        orphans.into_iter().for_each(|ino| self.remove_orphan(subtree, ino));
    }

    pub fn remove_orphan(&mut self, subtree: SubtreeId, ino: Ino) {
        self.run_own(subtree, |ns, context| ns.remove_orphan(ino, context));
    }

    fn cancel_export(&mut self, subtree: SubtreeId) {
        let served = self.at(subtree);
        if let Some((export, _)) = served.export.take() {
            served.ns.cancel_export(export);
        }
    }

    /// Splits off the directory at a path, in whatever subtree it is. Returns false if that is not possible.
    pub fn split(&mut self, path: &str, warm: bool) -> bool {
        let mut target = Target { base: 0, path: path.to_owned().into() };
        let mut subtree = ROOT_SUBTREE;
        for _ in 0..40 {
            let context = self.context(subtree, 0);
            let located = self.at(subtree).ns.locate(&target, &context);
            if !matches!(located, Located::Missing(_)) {
                self.at(subtree).ns.unpin(SPLIT_WAITER);
            }
            match located {
                Located::Missing(fetches) => self.fetch(subtree, &fetches, Some(SPLIT_WAITER)),
                Located::Cross(crossings) => {
                    let crossing = &crossings[0];
                    subtree = crossing.subtree;
                    target = Target { base: crossing.base.0, path: crossing.path.clone() };
                }
                Located::Refused(_) => return false,
                Located::Directory { ino, parent_dir, .. } => {
                    let id = self.model.find(0, path, true).unwrap();
                    self.split_at(subtree, ino, parent_dir, id, warm);
                    return true;
                }
            }
        }
        false
    }

    fn split_at(&mut self, parent: SubtreeId, root: Ino, parent_dir: Ino, id: Id, warm: bool) {
        // A fetch begins and never ends.
        let fetch = Fetch::Record(Key::Inode(root));
        let ns = &mut self.at(parent).ns;
        ns.begin_fetch(&fetch);
        ns.pin(u64::MAX, &fetch);
        let mut rounds = 0;
        let adopted = loop {
            match self.at(parent).ns.children_below(root) {
                Ok(children) => break children,
                Err(fetches) => self.fetch(parent, &fetches, Some(SPLIT_WAITER)),
            }
            rounds += 1;
            assert!(rounds < 5000, "the fetched records stay in memory until the split has used them");
        };
        self.at(parent).ns.unpin(SPLIT_WAITER);
        self.cancel_export(parent);
        self.drain(parent);
        assert!(self.at(parent).ns.is_unblocked());
        let child = self.split_in_map(parent, (parent_dir, root), id, &adopted);
        self.map.insert(child, Entry { root, id, parent: Some((parent, parent_dir)), route: 1 });
        for adopted in adopted {
            self.map.get_mut(&adopted).unwrap().parent.as_mut().unwrap().0 = child;
        }
        let config = Config { subtree: child, root, ..self.config.clone() };
        let mut old = self.served.remove(&parent).unwrap().ns;
        let (old, new) = if warm {
            let before = old.usage();
            let mut splitting = old.begin_split(root, config);
            while old.split_slice(&mut splitting, 3) {}
            let new = old.finish_split(splitting);
            old.begin_epoch();
            let after = old.usage().inodes + new.usage().inodes;
            assert!(after <= before.inodes, "nothing is in both");
            (old, new)
        } else {
            (Namespace::new(old.config().clone()), Namespace::new(config))
        };
        self.open(parent, old);
        self.open(child, new);
        self.map_changed();
    }

    /// Merges the subtree if it is empty, as a shell does before the root of a subtree is removed or replaced.
    fn merge_if_empty(&mut self, child: SubtreeId) -> Result<(), Error> {
        let entry = self.map[&child].clone();
        let parents = self.map.values().any(|entry| entry.parent.is_some_and(|(above, _)| above == child));
        if parents || !self.model.node(entry.id).names.is_empty() {
            return Err(Error::posix(Errno::ENOTEMPTY));
        }
        let warm = [Warmth::Both, Warmth::Parent, Warmth::None][self.now as usize % 3];
        // A directory with a quota, a trash or snapshots stays.
        if self.merge(child, warm) { Ok(()) } else { Err(Error::posix(Errno::EBUSY)) }
    }

    /// Merges a subtree without children into its parent, with the caches of both, of the parent, or of none. Returns false
    /// if the map refuses that.
    pub fn merge(&mut self, child: SubtreeId, warm: Warmth) -> bool {
        let Some((parent, _)) = self.map[&child].parent else { return false };
        if self.map.values().any(|entry| entry.parent.is_some_and(|(above, _)| above == child)) {
            return false;
        }
        self.flush(parent);
        self.rename_root(child);
        if !self.merge_in_map(child, parent) {
            return false;
        }
        self.cancel_export(parent);
        self.map.remove(&child);
        let part = self.served.remove(&child).unwrap().ns;
        self.merged.insert(child, parent);
        let mut whole = self.served.remove(&parent).unwrap().ns;
        let part = if warm == Warmth::Both { part } else { Namespace::new(part.config().clone()) };
        if warm == Warmth::None {
            whole = Namespace::new(whole.config().clone());
        } else {
            let before = whole.usage().inodes + part.usage().inodes;
            let mut joining = whole.begin_merge(part);
            while whole.merge_slice(&mut joining, 3) {}
            whole.finish_merge(joining);
            whole.begin_epoch();
            assert!(whole.usage().inodes <= before, "nothing is made up");
        }
        self.open(parent, whole);
        self.map_changed();
        true
    }

    /// Begins or continues a copy of the cache. After the first pass, the rounds copy what has changed.
    pub fn copy(&mut self, subtree: SubtreeId, max_bytes: usize) {
        let served = self.at(subtree);
        let mut copying = served.export.take().unwrap_or_else(|| (served.ns.begin_export(), Vec::new()));
        let slice = served.ns.export_slice(&mut copying.0, max_bytes);
        let slice = slice.or_else(|| served.ns.export_round(&mut copying.0, max_bytes));
        copying.1.extend(slice.unwrap_or_default());
        served.export = Some(copying);
    }

    /// Moves the subtree to another rank, with the copied cache and the last changes.
    pub fn move_subtree(&mut self, subtree: SubtreeId, cramped: bool) {
        self.drain(subtree);
        let served = self.at(subtree);
        let (export, mut items) = served.export.take().unwrap_or_else(|| (served.ns.begin_export(), Vec::new()));
        let mut delta = served.ns.export_delta(export);
        while let Some(slice) = delta.next(&mut served.ns, 100) {
            items.extend(slice);
        }
        let budget_bytes = served.ns.config().budget_bytes;
        let mut ns = Namespace::new(served.ns.config().clone());
        if cramped {
            let usage = served.ns.usage();
            ns.set_budget((usage.meta_bytes + usage.body_bytes) / 2);
        }
        for item in items {
            // Each item is encoded and decoded, as on the way to the other rank.
            let item = CacheItem::decode(item.encode_to_vec().as_slice()).unwrap();
            ns.import(vec![item]).unwrap();
        }
        ns.set_budget(budget_bytes);
        self.open(subtree, ns);
        self.map_changed();
    }

    /// Lets another rank take over a subtree, with nothing but the records.
    pub fn take_over(&mut self, subtree: SubtreeId) {
        self.flush(subtree);
        let ns = Namespace::new(self.at(subtree).ns.config().clone());
        self.open(subtree, ns);
        self.map_changed();
        self.recover_usage_changes(subtree);
    }

    /// The subtree that contains a directory of the model.
    pub fn subtree_of(&self, mut id: Id) -> SubtreeId {
        loop {
            if let Some((subtree, _)) = self.map.iter().find(|(_, entry)| entry.id == id) {
                return *subtree;
            }
            id = self.model.node(id).parent;
        }
    }

    /// The subtrees that contain a name of this inode.
    pub fn subtrees_with(&self, id: Id) -> BTreeSet<SubtreeId> {
        let dirs = self.model.nodes.iter().filter(|(_, node)| node.names.values().any(|named| *named == id));
        dirs.map(|(dir, _)| self.subtree_of(*dir)).collect()
    }

    pub fn is_root(&self, id: Id) -> bool {
        self.map.values().any(|entry| entry.id == id)
    }

    /// Closes all files, ends all that keeps earlier states, and checks that the records are exactly those of the model.
    pub fn end(mut self) {
        for client in CLIENTS {
            self.close_all(client);
        }
        self.end_features();
        let subtrees = self.subtrees();
        for subtree in &subtrees {
            CLIENTS.iter().for_each(|client| self.reclaimed(*subtree, *client));
            self.cancel_export(*subtree);
            self.rename_root(*subtree);
            self.flush(*subtree);
        }
        self.sweep_until_done();
        let was_counted = self.store.extract_if(.., |key, _| key[0] == b'u').count() > 0;
        crate::random::check_store(&self.store, &self.model, &self.objects);
        for subtree in subtrees {
            let ns = &mut self.at(subtree).ns;
            while ns.evict(100) {}
            let usage = ns.usage();
            // The counting keeps records in memory.
            if was_counted {
                continue;
            }
            assert_eq!(usage.pinned_bytes, 0, "nothing is dirty, open or pinned");
            assert!(usage.meta_bytes + usage.body_bytes <= ns.config().budget_bytes, "I8: {usage:?}");
        }
        assert!(!self.store.contains_key(&Key::Orphan(Ino::ROOT).encode()));
    }
}

fn commit(served: &mut Served, change: Change) {
    if change.writes.is_empty() {
        return served.ns.commit_memory(change);
    }
    let batch = BatchId(served.next_batch);
    served.next_batch += 1;
    served.pending.push_back((batch, change.writes.clone(), change.follow_up.to_vec()));
    served.ns.commit(change, batch);
}
