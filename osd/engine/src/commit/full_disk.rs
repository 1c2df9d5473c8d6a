//! The order and the pace of commits while the disk is full (R46).
//!
//! Transactions are then tried one at a time, because one may fit where all together do not. If one does not fit, all
//! transactions of its PG move to the end of the queue. So the deletes and fences of other PGs still reach the disk.

use std::collections::{BTreeSet, VecDeque};

use pando_proto::PgId;

use super::Waiting;
use crate::SAVED_MAP_PG;

/// State of a queue whose disk is full.
#[derive(Default)]
pub(super) struct FullDisk {
    /// PGs whose first waiting transaction has not fitted on its own.
    stalled_pgs: BTreeSet<PgId>,
    /// A failed batch of several transactions may be on disk. Repeating a part of it would undo the rest.
    pub repeats_batch: bool,
    /// The next commit only repeats a failed one.
    pub needs_pause: bool,
}

impl FullDisk {
    /// Notes that the first `transactions` of the queue have not fitted.
    pub fn note_refusal(&mut self, waiting: &mut VecDeque<Waiting>, transactions: usize, may_be_on_disk: bool) {
        self.needs_pause = true;
        if transactions > 1 {
            self.repeats_batch |= may_be_on_disk;
            return;
        }
        let Some(pg) = waiting.front().map(|first| first.transaction.pg) else { return };
        // Later commits of all placement groups rely on a saved map (R57).
        if pg == SAVED_MAP_PG {
            return;
        }
        self.stalled_pgs.insert(pg);
        // The sort is stable, so each PG keeps its order.
        waiting.make_contiguous().sort_by_key(|it| it.transaction.pg == pg);
        // Only the first transaction of a PG can run, and only after its preparation.
        let mut seen = self.stalled_pgs.clone();
        self.needs_pause = !waiting.iter().any(|it| seen.insert(it.transaction.pg) && it.is_ready());
    }

    /// Notes a commit that has fitted. Returns whether another PG still waits for space.
    pub fn note_commit(&mut self, pgs: impl Iterator<Item = PgId>, waiting: &VecDeque<Waiting>) -> bool {
        self.repeats_batch = false;
        self.needs_pause = false;
        for pg in pgs {
            self.stalled_pgs.remove(&pg);
        }
        waiting.iter().any(|it| self.stalled_pgs.contains(&it.transaction.pg))
    }
}
