//! Caches with which subtrees are opened after a split or merge, without reading the pool.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use pando_cluster_map::ClusterMap;
use pando_mds_core::Namespace;
use pando_proto::mds::OpenFiles;
use pando_proto::{Epoch, Ino, SubtreeId};
use tokio::sync::Notify;

use crate::deps::RankDeps;
use crate::ownership::ownership;

/// Caches of subtrees that were just split off, or that others were merged into, until the subtrees are opened. Clones
/// share them.
#[derive(Clone, Default)]
pub(crate) struct WarmCaches(Rc<Inner>);

#[derive(Default)]
struct Inner {
    /// Roots of subtrees that are about to appear in the map. They are not opened before their cache is here.
    expected: RefCell<BTreeSet<Ino>>,
    /// Caches of subtrees that were split off.
    split_off: RefCell<BTreeMap<SubtreeId, WarmCache>>,
    /// Notified when the outcome of an expected split is known.
    changed: Notify,
    /// Subtrees into which another one is being merged. They are not opened before the merge has an outcome.
    merging: RefCell<BTreeSet<SubtreeId>>,
    /// Notified when a merge has an outcome.
    unlocked: Notify,
    /// Caches of subtrees into which others were merged.
    merged: RefCell<BTreeMap<SubtreeId, WarmCache>>,
}

/// A cache that is exact in one epoch of its subtree, and in no other.
pub(crate) struct WarmCache {
    pub epoch: Epoch,
    pub namespace: Namespace,
    /// The files that were open at the end of the previous epoch (R19).
    pub open_files: OpenFiles,
}

/// Guard of a merge that is about to be proposed. The parent is not opened while the guard exists.
pub(crate) struct MergeGuard {
    caches: Rc<Inner>,
    parent: SubtreeId,
}

impl MergeGuard {
    /// Ends the merge, and keeps the cache with which the parent is opened.
    pub fn finish(self, warm: WarmCache) {
        self.caches.merged.borrow_mut().insert(self.parent, warm);
    }
}

impl Drop for MergeGuard {
    fn drop(&mut self) {
        self.caches.merging.borrow_mut().remove(&self.parent);
        self.caches.unlocked.notify_waiters();
    }
}

impl WarmCaches {
    /// Announces that a split of this directory is about to be proposed. [`Self::end_split`] must follow.
    pub fn expect_split(&self, root: Ino) {
        self.0.expected.borrow_mut().insert(root);
    }

    /// Keeps the cache of a subtree that was split off.
    pub fn put_split_off(&self, subtree: SubtreeId, cache: WarmCache) {
        self.0.split_off.borrow_mut().insert(subtree, cache);
    }

    /// Ends the wait for a split.
    pub fn end_split(&self, root: Ino) {
        self.0.expected.borrow_mut().remove(&root);
        self.0.changed.notify_one();
    }

    /// Locks the parent of a merge. A parent has one merge at a time, because the merge freezes it.
    pub fn begin_merge(&self, parent: SubtreeId) -> MergeGuard {
        self.0.merging.borrow_mut().insert(parent);
        MergeGuard { caches: Rc::clone(&self.0), parent }
    }

    /// Waits until no merge into the subtree is under way.
    pub async fn wait_until_unlocked(&self, subtree: SubtreeId) {
        while self.0.merging.borrow().contains(&subtree) {
            self.0.unlocked.notified().await;
        }
    }

    /// Waits until an expected split has an outcome.
    pub async fn changed(&self) {
        self.0.changed.notified().await;
    }

    /// Takes the cache that a merge left for its parent.
    pub fn take_merged(&self, parent: SubtreeId) -> Option<WarmCache> {
        self.0.merged.borrow_mut().remove(&parent)
    }

    /// Returns true if a split of this directory is expected.
    pub fn is_expected(&self, root: Ino) -> bool {
        self.0.expected.borrow().contains(&root)
    }

    /// Takes the cache of a subtree that was split off.
    pub fn take_split_off(&self, subtree: SubtreeId) -> Option<WarmCache> {
        self.0.split_off.borrow_mut().remove(&subtree)
    }

    /// Drops caches whose epoch is over: a cache that was not used in its epoch is never used.
    pub fn forget_missed(&self, map: &ClusterMap, deps: &RankDeps) {
        let epoch_of = |subtree| ownership(map, subtree, deps.rank, deps.incarnation).map(|own| own.epoch);
        self.0.split_off.borrow_mut().retain(|subtree, warm| epoch_of(*subtree) == Some(warm.epoch));
        // The map of a merge may still be on its way.
        let mut merged = self.0.merged.borrow_mut();
        merged.retain(|subtree, warm| epoch_of(*subtree).is_some_and(|epoch| epoch <= warm.epoch));
    }
}
