//! [`SnapshotTable`]: the snapshots by their numbers, with indexes.
//!
//! Each subtree of a rank looks at each new map. Without indexes, that would cost the product of subtrees and snapshots.

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use pando_proto::mon::Snapshot;

use crate::table::Table;

/// Snapshots, each as its subtree and its number.
pub type SnapshotList = Arc<[(u64, u32)]>;

/// The lists of the snapshots that are not removed.
#[derive(Clone, Debug)]
pub(super) struct Indexes {
    /// All, in the order of their subtrees.
    pub by_subtree: SnapshotList,
    /// The watched ones, the oldest first, and the sessions that hold any of them.
    pub watched: SnapshotList,
    pub holders_of_watched: Vec<u64>,
}

/// See the [module](self). The first query makes the indexes, and each change drops them.
#[derive(Clone, Debug, Default)]
pub struct SnapshotTable {
    by_number: Table<u32, Snapshot>,
    indexes: OnceLock<Indexes>,
}

impl SnapshotTable {
    pub(super) fn indexes(&self) -> &Indexes {
        self.indexes.get_or_init(|| {
            let present = || self.by_number.values().filter(|snapshot| !snapshot.is_removed);
            let watched = || present().filter(|snapshot| snapshot.watched_until > 0);
            let mut by_subtree = Vec::from_iter(present().map(|it| (it.subtree, it.number)));
            by_subtree.sort_unstable();
            Indexes {
                by_subtree: by_subtree.into(),
                watched: watched().map(|it| (it.subtree, it.number)).collect(),
                holders_of_watched: watched().map(|it| it.holder).filter(|holder| *holder != 0).collect(),
            }
        })
    }

    /// Returns the snapshots of a subtree that are not removed, the oldest first.
    pub(super) fn of_subtree(&self, subtree: u64) -> impl DoubleEndedIterator<Item = &Snapshot> {
        let all = &self.indexes().by_subtree;
        let own = all.partition_point(|it| it.0 < subtree)..all.partition_point(|it| it.0 <= subtree);
        all[own].iter().filter_map(|(_, number)| self.by_number.get(number))
    }
}

impl Deref for SnapshotTable {
    type Target = Table<u32, Snapshot>;

    fn deref(&self) -> &Self::Target {
        &self.by_number
    }
}

impl DerefMut for SnapshotTable {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.indexes.take();
        &mut self.by_number
    }
}

impl PartialEq for SnapshotTable {
    fn eq(&self, other: &Self) -> bool {
        self.by_number == other.by_number
    }
}

impl Eq for SnapshotTable {}

impl FromIterator<(u32, Snapshot)> for SnapshotTable {
    fn from_iter<I: IntoIterator<Item = (u32, Snapshot)>>(snapshots: I) -> Self {
        Self { by_number: snapshots.into_iter().collect(), indexes: OnceLock::new() }
    }
}
