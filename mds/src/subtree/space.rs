//! Checks whether the pool has space for writes, as far as this rank knows (I9, R7, R42).

use pando_cluster_map::ClusterMap;
use pando_mds_core::api::{Change, Write};
use pando_mds_core::pipeline::frees_space;
use pando_mds_core::records::{Key, VersionKind};
use pando_mds_core::snapshots::Filling;
use pando_proto::osd::Fullness;
use pando_proto::{Ino, ShardId};

use crate::full_pgs::{FullPgs, Slice};

/// The bytes that a record takes beside its value: its key, and its part of the engine's indexes.
const RECORD_OVERHEAD_BYTES: u64 = 64;

/// The full placement groups, with the map that leads from shards to them.
pub(super) struct Space<'a> {
    pub full_pgs: &'a FullPgs,
    pub map: &'a ClusterMap,
}

impl Space<'_> {
    /// True if the pool would refuse the writes. The pool accepts writes that free space. A deletion that stores a
    /// version for a snapshot frees nothing, and may use only the first half of the reserve.
    pub fn is_lacking_for(&self, writes: &[Write]) -> bool {
        self.is_any_full(writes) && !frees_space(writes) || self.log_needs_reserve(writes)
    }

    /// True if one of the writes goes to a placement group that is full.
    pub fn is_any_full(&self, writes: &[Write]) -> bool {
        self.fullness_for(writes) != Fullness::NotFull
    }

    /// True if the placement group of a shard is full.
    pub fn is_full(&self, shard: ShardId) -> bool {
        self.fullness_of(shard) != Fullness::NotFull
    }

    /// True if these writes of a log fit only into the reserve for deletes.
    pub fn log_needs_reserve(&self, writes: &[Write]) -> bool {
        self.fullness_for(writes) == Fullness::Exhausted && (!frees_space(writes) || stores_version(writes))
    }

    /// Finds space for writes of a log. Returns false if they would take the last space from the deletes.
    pub fn claim_for_log(&self, writes: &[Write]) -> bool {
        // A database has no reserve. The commit waits there until it has space.
        if !self.log_needs_reserve(writes) || self.map.stores.metadata_in_database {
            return true;
        }
        let bytes = writes.iter().filter_map(|write| write.value.as_ref()).map(|value| value.len() as u64).sum();
        self.full_pgs.claim_reserve_for_log(bytes, self.map)
    }

    /// Finds space for a slice of a clone. Returns false if the slice would take space that deletes need (R106).
    pub fn claim_for_fill(&self, filling: &Filling, change: &Change) -> bool {
        match self.fullness_for(&change.writes) {
            Fullness::NotFull => return true,
            Fullness::Exhausted => return false,
            Fullness::Full => {}
        }
        // A slice without inodes only changes its directory.
        let Some(first) = change.inodes().map(|(ino, _)| ino).find(|ino| *ino != filling.dir) else { return true };
        let values = change.writes.iter().filter_map(|write| write.value.as_ref());
        let bytes = values.map(|value| value.len() as u64 + RECORD_OVERHEAD_BYTES).sum();
        let slice = Slice::new(Ino(filling.origin.clone), first, filling.entries.len() as u64, bytes);
        self.full_pgs.borrow_reserve_for_fill(slice, self.map)
    }

    /// Returns the space of the inodes that a change deletes to the fills. A version would keep that space.
    pub fn note_deletes(&self, change: &Change) {
        if self.full_pgs.is_empty() {
            return;
        }
        for (ino, inode) in change.inodes() {
            let is_version = |write: &Write| matches!(write.key, Key::Version(of, VersionKind::Until(_)) if of == ino);
            if inode.is_none() && !change.writes.iter().any(is_version) {
                self.full_pgs.note_deleted(ino);
            }
        }
    }

    fn fullness_of(&self, shard: ShardId) -> Fullness {
        self.full_pgs.fullness(self.map.pg_of_shard(shard))
    }

    /// Returns the fullness of the fullest placement group that the writes concern.
    fn fullness_for(&self, writes: &[Write]) -> Fullness {
        if self.full_pgs.is_empty() {
            return Fullness::NotFull;
        }
        writes.iter().map(|write| self.fullness_of(write.key.shard())).max().unwrap_or_default()
    }
}

/// True if the writes keep an earlier state for a snapshot (R104).
pub(super) fn stores_version(writes: &[Write]) -> bool {
    writes.iter().any(|write| matches!(write.key, Key::Version(_, VersionKind::Until(_)) | Key::NameVersion(..)))
}
