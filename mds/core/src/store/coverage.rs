//! The records that snapshots may read, so that a change has to store a version of them (R104).

use std::sync::Arc;

use pando_cluster_map::ClusterMap;
use pando_cluster_map::snapshots::{SnapshotList, list_watched};
use pando_proto::generation::{vintage_of, with_vintage};
use pando_proto::mds::{Readers, VersionRecord};
use pando_proto::{Ino, SubtreeId};

use super::inode::{Inode, encode, is_file, is_linked};
use super::pool_io::Write;
use super::records::{Key, VersionKind};

/// The part of the cluster map that says which records of a subtree are due. The copy of a client has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// The number of the last cut.
    pub stamp: u32,
    /// The highest snapshot in the cluster, or 0.
    pub newest: u32,
    /// The subtrees whose snapshots may read records of this one, each with the highest such snapshot.
    pub covers: Vec<(u64, u32)>,
    /// The watched snapshots of all subtrees, each with its subtree (R129).
    pub watched: SnapshotList,
    /// The root directory shows `.snapshots`.
    pub shows_snapshots: bool,
}

impl Coverage {
    /// Returns the coverage of a subtree.
    pub fn of(map: &ClusterMap, subtree: SubtreeId) -> Self {
        let covers: Vec<(u64, u32)> = map.covers_of(subtree).map(|(top, number)| (top.0, number)).collect();
        // Few subtrees are their own top, and only these need the search.
        let has_snapshots =
            covers.iter().any(|(top, _)| *top == subtree.0) && map.snapshots_of(subtree).next_back().is_some();
        Self {
            stamp: map.last_cut(),
            newest: map.all_snapshots().next_back().map_or(0, |snapshot| snapshot.number),
            covers,
            watched: list_watched(map),
            shows_snapshots: has_snapshots || map.schedule_of(subtree).is_some(),
        }
    }

    pub(crate) fn has_snapshots(&self) -> bool {
        self.newest > 0
    }

    pub(crate) fn is_covered(&self) -> bool {
        !self.covers.is_empty()
    }

    /// Returns true if a snapshot may read the inode as it is, so that a change has to store a version.
    pub fn is_due(&self, inode: &Inode) -> bool {
        self.newest > inode.stamp
            && !inode.dead
            && (is_linked(inode) || self.covers.iter().any(|(_, number)| *number > inode.stamp))
    }

    /// Returns the readers of an inode that is due.
    pub(crate) fn readers_of(&self, inode: &Inode) -> Option<Readers> {
        match self.is_due(inode) {
            true if is_linked(inode) => Some(Readers::default()),
            true => self.readers_above(inode.stamp),
            false => None,
        }
    }

    /// Returns the readers of a record of this subtree that has this stamp, if there are any.
    pub(crate) fn readers_above(&self, stamp: u32) -> Option<Readers> {
        let tops: Vec<u64> = self.covers.iter().filter(|(_, number)| *number > stamp).map(|(top, _)| *top).collect();
        (!tops.is_empty()).then_some(Readers { tops })
    }

    /// Returns the watched snapshots that may read the version of a record with this stamp.
    pub(crate) fn watching<'a>(&'a self, stamp: u32, readers: &'a Readers) -> impl Iterator<Item = u32> {
        let may_read = |top: &u64| readers.tops.is_empty() || readers.tops.contains(top);
        self.watched.iter().filter(move |(top, number)| *number > stamp && may_read(top)).map(|(_, number)| *number)
    }

    /// Gives a file that is due its next vintage. So each placement, purge and spill of an operation has that vintage.
    pub(crate) fn for_change(&self, mut inode: Arc<Inode>) -> Arc<Inode> {
        if self.is_due(&inode) && is_file(&inode) {
            let generation = with_vintage(inode.generation, vintage_of(inode.generation) + 1);
            Arc::make_mut(&mut inode).generation = generation;
        }
        inode
    }
}

/// Returns the record by which the sweep frees the content of an inode, as far as nothing else needs it.
pub fn leftover(ino: Ino, inode: &Inode) -> Write {
    let record = VersionRecord { inode: Some(inode.clone()), ..VersionRecord::default() };
    Write { key: Key::Version(ino, VersionKind::Leftover(inode.version)), value: Some(encode(&record)) }
}
