//! [`RunningRecall`]: a recall between its arrival and its answer.

use pando_proto::mds::Recall;
use pando_proto::{Ino, SubtreeId};

/// A recall that the cache is working on. The lists describe the leases at the arrival of the recall.
#[derive(Debug, PartialEq)]
pub(in crate::cache) struct RunningRecall {
    /// The subtree whose owner has granted the leases.
    pub subtree: SubtreeId,
    /// The number of the stream on which the recall has arrived.
    pub stream: u64,
    /// The message of the rank.
    pub recall: Recall,
    /// The directories of the recall on which the cache has leases.
    pub held: Vec<Ino>,
    /// The directories in `held` whose leases are exclusive.
    pub exclusive: Vec<Ino>,
}

impl RunningRecall {
    /// Returns true if changes may have to become durable before the answer (R39).
    pub fn has_exclusive(&self) -> bool {
        !self.exclusive.is_empty()
    }

    /// Returns true if the leases end, and false if they only become shared ones.
    pub fn ends_reads(&self) -> bool {
        !self.recall.keeps_shared
    }

    /// Returns true if the recall pauses all changes in the subtree (R32).
    pub fn pauses_changes(&self) -> bool {
        self.recall.ends_all && self.has_exclusive()
    }
}
