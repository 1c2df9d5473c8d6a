//! Several subtrees over one store, compared with a model of one tree. Splits, merges and moves at any time must not
//! change a result. A client follows crossings and remembers routes. Operations on several subtrees are transactions.
//!
//! A random history mixes files in objects, ACLs, snapshots, clones, shared copies, trashes, usage, quotas and the sweep.
//! All decisions are those of the cores, under a real cluster map. The files here only play the shells.

mod cases;
mod changes;
mod client;
mod clone_ends;
mod clones;
mod data;
mod expiry;
mod indexes;
mod listings;
mod map;
mod old_trees;
mod paths;
mod puts;
mod random;
mod reads;
mod replacements;
mod run;
mod signs_of_change;
mod snapshots;
mod subtrees;
mod summaries;
mod sweep;
mod transaction;
mod trash;
mod usage;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use pando_cluster_map::ClusterMap;
use pando_mds_core::api::{BatchId, Change, Context, FollowUp, Limits, Write};
use pando_mds_core::records::Key;
use pando_mds_core::trash::Trash;
use pando_mds_core::{Config, Export, Namespace};
use pando_proto::mds::CacheItem;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::{ClientId, Epoch, Error, Ino, ShardId, SubtreeId};

use crate::model::{Id, Model, ROOT};
use crate::rig::{Objects, Store, write};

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
    /// Those of them whose handles were lost in a failover.
    unknown: BTreeSet<u64>,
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
    indexes: indexes::Indexes,
    seen_files: signs_of_change::SeenFiles,
    /// The inode number of each node that was seen, by itself or through a clone.
    numbers: BTreeMap<Id, u64>,
    sweep: sweep::Sweep,
    trash: trash::Trashes,
    expiry: expiry::Rules,
    /// The top directories of the clones in the model, each with its end.
    clones: BTreeMap<Id, Option<clone_ends::End>>,
    /// The replaced trees in the model, by the directories of their remains.
    remains: BTreeMap<Ino, replacements::Remains>,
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
        let (map, pending, awaited, unknown) = Default::default();
        Self { ns, map, pending, unknown, counted_in: None, next_batch: 1, awaited, export: None, waiters: 0 }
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
            indexes: indexes::Indexes::default(),
            seen_files: signs_of_change::SeenFiles::default(),
            numbers: BTreeMap::new(),
            sweep: sweep::Sweep::default(),
            trash: trash::Trashes::default(),
            expiry: expiry::Rules::default(),
            clones: BTreeMap::new(),
            remains: BTreeMap::new(),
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
            keeping: Trash::of(map, subtree).map(|trash| trash.keeping(map, self.now, false)),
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
