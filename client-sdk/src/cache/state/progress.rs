//! Conditions for which calls wait: written data are stored, and logs are durable (R41, R61).

use pando_mds_core::api::BatchId;
use pando_proto::{Ino, SubtreeId};

use super::CacheState;

/// The state of work for which a call waits.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::cache) enum Progress {
    Done,
    UnderWay,
    /// The work cannot end before the cluster has space.
    NeedsSpace,
}

impl CacheState {
    /// Returns the progress of work that is ordered after the written data of a subtree.
    pub(super) fn progress_in(&self, subtree: SubtreeId, is_done: bool) -> Progress {
        if is_done {
            Progress::Done
        } else if self.buffers.waits_for_space_in(subtree) {
            Progress::NeedsSpace
        } else {
            Progress::UnderWay
        }
    }

    /// Returns all files that have written data.
    pub fn dirty_files(&self) -> Vec<Ino> {
        self.buffers.files().collect()
    }

    /// Seals the buffers of these files. Returns the files whose data are on their way to objects, and the number of the
    /// last entry.
    pub fn begin_write_back(&mut self, inodes: &[Ino]) -> (Vec<Ino>, BatchId) {
        let mut unwritten = Vec::new();
        for &ino in inodes {
            if self.check_written_back(ino).is_err() {
                unwritten.push(ino);
            }
        }
        (unwritten, self.last_batch)
    }

    /// Returns the progress of the buffers that were sealed up to the entry `last`. Removes the files that are done.
    pub fn progress_of_write_back(&self, unwritten: &mut Vec<Ino>, last: BatchId) -> Progress {
        // Later buffers do not count, or else a program that keeps writing would delay the wait for ever.
        unwritten.retain(|ino| self.buffers.first_sealed(*ino).is_some_and(|first| first.reservation <= last));
        let mut subtrees = unwritten.iter().filter_map(|ino| self.buffers.subtree_of(*ino));
        if unwritten.is_empty() {
            Progress::Done
        } else if self.buffers.waits_for_space() && subtrees.any(|it| self.buffers.waits_for_space_in(it)) {
            Progress::NeedsSpace
        } else {
            Progress::UnderWay
        }
    }

    /// Sends the logs of these subtrees without delay. Returns the number of the last entry.
    pub fn begin_sync(&mut self, subtrees: &[SubtreeId]) -> BatchId {
        for subtree in subtrees {
            self.send_log(*subtree);
        }
        self.last_batch
    }

    /// Returns the progress of the data of the files that were closed before the entry after `last`.
    pub fn progress_of_closed_files(&self, subtree: SubtreeId, last: BatchId) -> Progress {
        let has_barrier = self.log(subtree).is_some_and(|log| log.has_barrier_up_to(last));
        self.progress_in(subtree, !has_barrier)
    }

    /// Returns the number of the newest report whose barrier has ended, or 0.
    pub fn last_report(&self, subtree: SubtreeId) -> BatchId {
        self.log(subtree).map_or(BatchId(0), |log| log.last_report())
    }

    /// Returns the progress of the entries up to `last`. Lost entries count as done.
    pub fn progress_of_log(&self, subtree: SubtreeId, last: BatchId) -> Progress {
        match self.log(subtree) {
            // Only held entries can depend on space. The others wait for the rank alone.
            Some(log) if log.holds_up_to(last) => self.progress_in(subtree, false),
            Some(log) if !log.is_durable(last) => Progress::UnderWay,
            _ => Progress::Done,
        }
    }
}
