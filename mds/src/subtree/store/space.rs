//! Checks whether the pool has space for writes, as far as this rank knows (I9, R7, R42).

use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_mds_core::Namespace;
use pando_mds_core::api::{Change, FollowUp, Purpose, Write};
use pando_mds_core::pipeline::frees_space;
use pando_mds_core::records::{Key, VersionKind};
use pando_mds_core::snapshots::Filling;
use pando_proto::generation::vintage_of;
use pando_proto::mds::ChangeCloneRequest;
use pando_proto::mds::change_clone_request::Change as CloneChange;
use pando_proto::mds::operation::Op;
use pando_proto::osd::Fullness;
use pando_proto::{Error, Ino, Reason, ShardId};

use crate::full_pgs::{FullPgs, Slice};
use crate::subtree::actor::job::Work;

/// The bytes that a record takes beside its value: its key, and its part of the engine's indexes.
const RECORD_OVERHEAD_BYTES: u64 = 64;
/// The pause before a removal that was put off is repeated.
const RECOVERY_PAUSE: Duration = Duration::from_millis(250);

/// The full placement groups, with the map that leads from shards to them.
pub(in crate::subtree) struct Space<'a> {
    pub full_pgs: &'a FullPgs,
    pub map: &'a ClusterMap,
}

impl Space<'_> {
    /// Refuses the change of a job that lacks space. Returns true if the change may use the reserve (I9).
    pub fn admit(&self, work: &Work, change: &Change, namespace: &Namespace) -> Result<bool, Error> {
        if self.may_use_reserve(work, change) {
            return Ok(true);
        }
        if work.asks_for_reserve() {
            self.put_off(&change.writes)?;
        }
        // R102: a truncation may copy an object, and free nothing.
        let copies = |FollowUp::Purge(_, record): &FollowUp| record.from > 0 && vintage_of(record.generation) > 0;
        let may_copy = self.full_pgs.is_any_pool_full() && namespace.coverage().newest > 0;
        // R148: a new file takes space, also if it is empty and replaces another.
        let is_put = matches!(work, Work::Operation(operation) if matches!(operation.op, Some(Op::PutFile(_))));
        if is_put && change.new_ino().is_some() && self.is_any_full(&change.writes) {
            return Err(Error::no_space());
        }
        if self.is_lacking_for(&change.writes) || may_copy && change.follow_up.iter().any(copies) {
            if frees_space(&change.writes) {
                self.put_off(&change.writes)?;
            }
            let text = match (
                stores_version(&change.writes),
                enters_trash(&change.writes) && frees_space(&change.writes),
            ) {
                (_, true) => {
                    "the cluster is full, and has no room to keep this deletion in the trash: run `pando trash empty DIR`, \
                     or delete for good after `pando trash off DIR`"
                }
                (true, false) => {
                    "the cluster is full, and snapshots or clones keep this file: remove some, as with `pando snapshot rm`"
                }
                (false, false) => return Err(Error::no_space()),
            };
            return Err(Error::new(Reason::NoSpace, text));
        }
        Ok(false)
    }

    /// Lets the client repeat a step of a removal or a promotion, while the reserve that the step needs may still return.
    pub fn put_off(&self, writes: &[Write]) -> Result<(), Error> {
        // A database has no reserve.
        let is_passing = self.full_pgs.may_recover() && !self.map.stores.metadata_in_database;
        if !is_passing || self.fullness_for(writes) != Fullness::Exhausted {
            return Ok(());
        }
        let text = "the cluster is full, and is still freeing space";
        Err(Error::new(Reason::Unavailable, text).retry_after(RECOVERY_PAUSE))
    }

    fn may_use_reserve(&self, work: &Work, change: &Change) -> bool {
        let is_reserve_low = || self.log_needs_reserve(&change.writes);
        let operation = match work {
            Work::Operation(operation) => operation,
            // R83: a body leaves a full disk for one with space.
            Work::MoveBody(_) => return true,
            // R15: the rename is done, and after a merge nothing would correct the inode.
            Work::RenameRoot => return true,
            // R110: the mark of a file with a writer takes no space.
            Work::SettleWrites(_) => return !(stores_version(&change.writes) && is_reserve_low()),
            _ => return false,
        };
        match &operation.op {
            // Programs lock files that they only read or delete.
            Some(Op::Lock(_)) => true,
            _ if change.purpose == Purpose::Mark && change.writes.len() == 1 => true,
            // R106: a cloned directory gives up its origin. That is a part of its removal.
            Some(Op::Unshare(request)) if request.discards => !(stores_version(&change.writes) && is_reserve_low()),
            // R128: so is the change of the end of a clone, but not a new link in it.
            Some(Op::ChangeClone(ChangeCloneRequest { change: Some(CloneChange::Join(_)), .. })) => false,
            Some(Op::ChangeClone(_)) => !(stores_version(&change.writes) && is_reserve_low()),
            // R130: nothing in a replaced directory can be read or deleted before its clearing.
            _ if change.purpose == Purpose::Clearing => !is_reserve_low(),
            // R146: the promotion of a mirror's target stores names, and no contents.
            _ if work.asks_for_reserve() && !stores_body(&change.writes) => !is_reserve_low(),
            // R105: the operation stores a version only because a handle may write the file. Programs also open a file
            // in order to empty it, so that works until the reserve runs low.
            _ if stores_version(&change.writes) => {
                let is_open = operation.opens_handles() && change.new_ino().is_none() && change.follow_up.is_empty();
                operation.is_read() || is_open && !is_reserve_low()
            }
            _ => false,
        }
    }

    /// True if the pool would refuse the writes. The pool accepts writes that free space. A deletion that a snapshot
    /// or a trash keeps frees nothing, and may use only the first half of the reserve.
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

    /// True if the placement group of a shard has no space for a new record of this work.
    pub fn is_full_for(&self, work: &Work, shard: ShardId) -> bool {
        self.fullness_of(shard) >= if work.asks_for_reserve() { Fullness::Exhausted } else { Fullness::Full }
    }

    /// True if these writes of a log fit only into the reserve for deletes.
    pub fn log_needs_reserve(&self, writes: &[Write]) -> bool {
        self.fullness_for(writes) == Fullness::Exhausted
            && (!frees_space(writes) || stores_version(writes) || enters_trash(writes))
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

    /// Returns the space of the inodes that a change deletes to the fills. A version or a trash would keep that space.
    pub fn note_deletes(&self, change: &Change) {
        if self.full_pgs.is_empty() {
            return;
        }
        for (ino, inode) in change.inodes() {
            let is_kept = |write: &Write| matches!(write.key, Key::Version(of, VersionKind::Until(_)) | Key::SavedInode(of) if of == ino);
            if inode.is_none() && !change.writes.iter().any(is_kept) {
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

fn stores_body(writes: &[Write]) -> bool {
    writes.iter().any(|write| write.key.file_of_body().is_some() && write.value.is_some())
}

/// True if the writes keep a removed name in a trash (R99).
fn enters_trash(writes: &[Write]) -> bool {
    writes.iter().any(|write| matches!(write.key, Key::RemovedName(..)))
}

/// True if the writes keep an earlier state for a snapshot (R104).
fn stores_version(writes: &[Write]) -> bool {
    writes.iter().any(|write| matches!(write.key, Key::Version(_, VersionKind::Until(_)) | Key::NameVersion(..)))
}

#[cfg(test)]
mod tests;
