//! A cache takes over from that of an earlier process (R139). Only mounts use these calls, which may change in any release.
//!
//! 1. [`Cache::inherit`] gives each open file a handle, while the earlier leases and handles still keep it.
//! 2. The caller waits until the outer cache has dropped what these leases cover.
//! 3. [`Cache::end_predecessor`] ends the earlier leases, writes and handles.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::{join_all, try_join_all};
use pando_crash_records::kinds::{Claim, Handle, LockChange, LostLocks, Scratch, ScratchWrites};
use pando_proto::mds::Caller;
use pando_proto::{Ino, SubtreeId};

use super::claim::MappingClaim;
use super::file::CachedFile;
use super::handle::Cache;
use super::sync::SYNC_PATIENCE;
use crate::Result;
use crate::cache::state::{Claims, store_claims_in};

/// A file that an earlier process has had open.
#[derive(Debug, Default)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the fields are those of an open")]
pub struct InheritedFile {
    pub ino: u64,
    pub caller: Caller,
    pub is_writable: bool,
    pub is_running: bool,
    pub may_be_mapped: bool,
}

/// The state that an earlier process has left.
#[derive(Debug)]
#[non_exhaustive]
pub struct Inheritance {
    /// The open files, in the order of the call.
    pub files: Vec<CachedFile>,
    /// Changes had succeeded, and may not be durable.
    pub has_lost_changes: bool,
    /// These scratch files have lost writes.
    pub lost_contents: BTreeSet<u64>,
    /// These files had lost their locks before.
    pub lost_locks: BTreeSet<u64>,
    /// The rank may lack the last change of these locks.
    pub doubtful_locks: BTreeSet<LockChange>,
}

#[doc(hidden)]
impl Cache {
    /// Opens the files of an earlier process, and takes over its losses. No other call may come before.
    pub async fn inherit(&self, wanted: &[InheritedFile]) -> Inheritance {
        let session = self.client().session();
        let crash_records = &session.crash_records;
        for Handle { ino, subtree, .. } in crash_records.inherited() {
            self.lock().note_subtree(Ino(ino), SubtreeId(subtree));
        }
        let mut files = Vec::new();
        let mut by_subtree = BTreeMap::<SubtreeId, BTreeSet<Ino>>::new();
        for file in wanted {
            let ino = Ino(file.ino);
            let mut state = self.lock();
            files.push(self.inode(file.ino, file.caller.clone()).opened(&mut state, ino, file.is_writable, None));
            by_subtree.entry(state.subtree_of(&[ino])).or_default().insert(ino);
        }
        let has_lost_changes = self.lock().inherit_recorded_losses();
        let register = |(subtree, inodes)| self.clone().register_open_files(subtree, Vec::from_iter(inodes));
        join_all(by_subtree.into_iter().map(register)).await;
        for (file, wanted) in files.iter_mut().zip(wanted) {
            if wanted.is_running {
                file.mark_running().await;
            }
            if wanted.may_be_mapped {
                file.continue_mapping().await;
            }
        }
        session.end_inheritance().await;
        let scratch_files = BTreeSet::from_iter(crash_records.inherited().into_iter().map(|Scratch { ino }| ino));
        for file in wanted.iter().filter(|file| scratch_files.contains(&file.ino)) {
            let mut state = self.lock();
            state.note_created(Ino(file.ino));
            state.begin_scratch(Ino(file.ino));
        }
        Inheritance {
            files,
            has_lost_changes,
            lost_contents: crash_records.inherited().into_iter().map(|ScratchWrites { ino }| ino).collect(),
            lost_locks: crash_records.inherited().into_iter().map(|LostLocks { ino }| ino).collect(),
            doubtful_locks: crash_records.inherited().into_iter().collect(),
        }
    }

    /// Ends the leases, the open writes and the handles of the earlier processes of this session.
    pub async fn end_predecessor(&self) {
        let session = self.client().session();
        if session.is_continued {
            self.lock().end_inherited_leases();
            // R110: no write may arrive after the close of its handle, nor after the next unlock.
            session.objects.cancel_inherited().await;
            session.close_inherited_handles();
            for Claim { ino } in session.crash_records.inherited() {
                Claims::of(&mut self.lock()).release_unused(Ino(ino));
            }
            // A deferred lock has ended with the earlier process.
            let doubtful = self.lock().mappings.doubtful();
            for storing in doubtful.into_iter().filter_map(|ino| MappingClaim::store(self, ino)) {
                pando_rpc::spawn(storing);
            }
        }
    }

    /// Stores all changes so far, also those of scratch files. Reports no loss.
    ///
    /// Errors: ENOSPC, EDQUOT.
    pub async fn store_everything(&self) -> Result<()> {
        store_claims_in(&mut self.lock(), |_| true);
        let scratch_files = Vec::from_iter(self.lock().io().scratch_files.values().cloned());
        try_join_all(scratch_files.iter().map(|file| file.sync())).await?;
        self.client().session().objects.wait_for_all_cancellations().await;
        Ok(self.store_all(SYNC_PATIENCE).await?)
    }

    /// Returns true if no change of a file with a name, and no lock, waits for the cluster.
    pub fn is_stored(&self) -> bool {
        self.lock().is_stored()
    }
}
