//! The space that snapshots hold, the clones that keep closed ones, and the description of both for readers (R120).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use pando_cluster_map::ClusterMap;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::{HoldingsRecord, Keeper, Keepers, KeptSnapshot, SnapshotUsage, VersionRecord};
use pando_proto::mon::Snapshot;
use pando_proto::osd::Record;
use pando_proto::{Ino, SubtreeId};

use super::Batch;
use super::pins::Clones;
use super::versions::readers_of;
use crate::store::inode::{encode, held_size, is_file};
use crate::store::records::Key;

/// The clones that get a name: of one snapshot, and in one pass.
const MAX_NAMED_OF_SNAPSHOT: usize = 4;
const MAX_NAMED: usize = 1024;
/// A longer path loses its beginning, so that the record stays small.
const MAX_PATH_BYTES: usize = 256;
/// Directories in a report to the mons, and kept snapshots of each one.
const MAX_REPORTED_DIRECTORIES: usize = 256;
const MAX_REPORTED_SNAPSHOTS: usize = 3;

/// A clone that keeps a closed snapshot, and whose path is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnnamedKeeper {
    /// The number of the snapshot.
    pub snapshot: u32,
    /// The first inode of the clone.
    pub first: Ino,
    /// An inode of the clone that has its origin in the snapshot.
    pub member: Ino,
}

/// Adds a version to the snapshots that read it, and once to each subtree above them.
pub(super) fn count(holdings: &mut HoldingsRecord, map: &ClusterMap, until: u32, version: &VersionRecord) {
    let Some(inode) = version.inode.as_ref().filter(|inode| is_file(inode)) else { return };
    let bytes = held_size(inode).saturating_sub(inode.hole_bytes);
    let mut homes = BTreeSet::new();
    for snapshot in readers_of(map, until, version) {
        let holding = holdings.by_snapshot.entry(snapshot.number).or_default();
        holding.files += 1;
        holding.bytes += bytes;
        homes.insert(map.home_of(snapshot));
    }
    let mut above: BTreeSet<SubtreeId> = homes.into_iter().flat_map(|home| map.with_ancestors(home)).collect();
    // All snapshots keep a file with names in several subtrees. It counts only where both it and one of them lie.
    if version.readers.as_ref().is_none_or(|readers| readers.tops.is_empty()) {
        let own = map.successor(SubtreeId(version.subtree)).unwrap_or(ROOT_SUBTREE);
        above = map.with_ancestors(own).filter(|subtree| above.contains(subtree)).collect();
    }
    for subtree in above {
        *holdings.by_subtree.entry(subtree.0).or_default() += bytes;
    }
}

/// Notes the number of clones of each closed snapshot that is `kept`.
pub(super) fn count_keepers(holdings: &mut HoldingsRecord, kept: Vec<u32>, clones: &BTreeMap<u32, Clones>) {
    for number in kept {
        let count = clones.get(&number).map_or(0, Clones::len) as u64;
        holdings.keepers.insert(number, Keepers { count, first: Vec::new() });
    }
}

/// Returns the first clones of each snapshot that is kept.
pub(super) fn keepers_to_name(holdings: &HoldingsRecord, clones: &BTreeMap<u32, Clones>) -> Vec<UnnamedKeeper> {
    let mut unnamed = Vec::new();
    for &snapshot in holdings.keepers.keys() {
        for (&first, &member) in clones.get(&snapshot).into_iter().flatten().take(MAX_NAMED_OF_SNAPSHOT) {
            unnamed.push(UnnamedKeeper { snapshot, first, member });
        }
    }
    unnamed.truncate(MAX_NAMED);
    unnamed
}

pub(super) fn keeper(path: &[u8], subtree: SubtreeId) -> Keeper {
    let path = match path.len().checked_sub(MAX_PATH_BYTES) {
        Some(surplus @ 1..) => [b"...", &path[surplus..]].concat(),
        _ => path.to_vec(),
    };
    Keeper { path: path.into(), subtree: subtree.0 }
}

/// Returns the batch that stores the holdings. Empty ones leave no record.
pub(super) fn store(holdings: &HoldingsRecord) -> Batch {
    let mut batch = Batch::new(Key::Holdings.shard());
    if *holdings == HoldingsRecord::default() {
        batch.deletes.push(Key::Holdings.encode());
    } else {
        batch.puts.push(Record { key: Key::Holdings.encode(), value: encode(holdings) });
    }
    batch
}

/// The snapshots as one reader may see them.
pub struct Holdings<'a> {
    /// The map with the snapshots.
    pub map: &'a ClusterMap,
    /// The result of the last pass of the sweep.
    pub record: &'a HoldingsRecord,
    /// Returns true if the reader may know the names in a subtree.
    pub is_visible: &'a dyn Fn(SubtreeId) -> bool,
}

impl Holdings<'_> {
    /// Returns the usage of the snapshots in and below a subtree, with up to `most` of those that no listing shows.
    pub fn below(&self, subtree: SubtreeId, most: usize) -> SnapshotUsage {
        let snapshots: Vec<&Snapshot> = self.map.snapshots_below(subtree).collect();
        let closed = snapshots.iter().filter(|it| !self.map.is_open(it) && (self.is_visible)(self.map.home_of(it)));
        let mut kept: Vec<KeptSnapshot> = closed.map(|snapshot| self.describe(snapshot)).collect();
        kept.sort_by_key(|snapshot| (Reverse(snapshot.held_bytes), snapshot.number));
        kept.truncate(most);
        let held_bytes = self.record.by_subtree.get(&subtree.0).copied().unwrap_or(0);
        SnapshotUsage { count: snapshots.len() as u64, held_bytes, kept }
    }

    /// Returns the usage of the counted directories whose snapshots hold the most, for the mons.
    pub fn of_counted_directories(&self) -> BTreeMap<u64, SnapshotUsage> {
        let is_counted = |subtree: &SubtreeId| self.map.subtrees.get(subtree).is_some_and(|it| it.needs_counting());
        let mut subtrees: Vec<SubtreeId> = self.map.snapshot_counts().into_keys().filter(is_counted).collect();
        subtrees.sort_by_key(|subtree| Reverse(self.record.by_subtree.get(&subtree.0)));
        subtrees.truncate(MAX_REPORTED_DIRECTORIES);
        subtrees.into_iter().map(|subtree| (subtree.0, self.below(subtree, MAX_REPORTED_SNAPSHOTS))).collect()
    }

    fn describe(&self, snapshot: &Snapshot) -> KeptSnapshot {
        let keepers = self.record.keepers.get(&snapshot.number);
        let named = keepers.into_iter().flat_map(|keepers| &keepers.first);
        KeptSnapshot {
            number: snapshot.number,
            name: snapshot.name.clone(),
            created: snapshot.created,
            held_bytes: self.record.by_snapshot.get(&snapshot.number).map_or(0, |holding| holding.bytes),
            clone_count: keepers.map_or(0, |keepers| keepers.count),
            clones: named.filter(|it| (self.is_visible)(SubtreeId(it.subtree))).map(|it| it.path.clone()).collect(),
            is_needed: keepers.is_some(),
        }
    }
}
