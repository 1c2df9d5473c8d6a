//! Transactions that have ended in this subtree. A late copy of a prepare request must not begin them again (R18),
//! because the map has forgotten the decision by then, and would accept a late copy of the proposal to commit.
//!
//! The list is only in memory. After a takeover, the subtree has another epoch, and the map commits nothing that was
//! prepared under an earlier one.

use std::collections::{BTreeMap, BTreeSet};

use pando_cluster_map::TransactionId;
use pando_proto::{Epoch, SubtreeId};

/// Transactions of one coordinator whose numbers are stored one by one.
const MAX_REMEMBERED: usize = 256;

/// The finished transactions of each coordinator.
#[derive(Default)]
pub(super) struct FinishedTransactions(BTreeMap<SubtreeId, Numbers>);

#[derive(Default)]
struct Numbers {
    /// The newest epoch of the coordinator from which a transaction has ended here.
    epoch: Epoch,
    /// Every transaction up to this number counts as finished. A coordinator with such an old transaction tries again
    /// under a new number.
    floor: u64,
    /// Numbers of finished transactions above the floor.
    above: BTreeSet<u64>,
}

impl FinishedTransactions {
    /// Adds a finished transaction.
    pub fn add(&mut self, id: TransactionId) {
        let numbers = self.0.entry(id.coordinator).or_default();
        if id.epoch > numbers.epoch {
            *numbers = Numbers { epoch: id.epoch, ..Numbers::default() };
        }
        if id.epoch == numbers.epoch && id.number > numbers.floor {
            numbers.above.insert(id.number);
        }
        if numbers.above.len() > MAX_REMEMBERED {
            numbers.floor = numbers.above.pop_first().unwrap_or(numbers.floor);
        }
    }

    /// Forgets coordinators that no longer exist. Their transactions cannot commit, because the map checks the epochs.
    pub fn retain_coordinators(&mut self, is_there: impl Fn(SubtreeId) -> bool) {
        self.0.retain(|coordinator, _| is_there(*coordinator));
    }

    /// True if a transaction has ended, and so must not begin again.
    pub fn contains(&self, id: TransactionId) -> bool {
        let Some(numbers) = self.0.get(&id.coordinator) else { return false };
        let ended = || id.number <= numbers.floor || numbers.above.contains(&id.number);
        id.epoch < numbers.epoch || id.epoch == numbers.epoch && ended()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(epoch: u64, number: u64) -> TransactionId {
        TransactionId { coordinator: SubtreeId(7), epoch: Epoch(epoch), number }
    }

    #[test]
    fn r18_finished_transactions_do_not_begin_again_and_late_ones_may_begin() {
        let mut finished = FinishedTransactions::default();
        assert!(!finished.contains(id(2, 5)));
        finished.add(id(2, 5));
        assert!(
            finished.contains(id(2, 5))
                && !finished.contains(id(2, 4))
                && !finished.contains(id(2, 6))
                && !finished.contains(id(3, 5))
        );
        for number in 10..10 + MAX_REMEMBERED as u64 {
            finished.add(id(2, number));
        }
        assert!(
            finished.contains(id(2, 5)) && finished.contains(id(2, 4)) && !finished.contains(id(2, 9)),
            "I8: the oldest numbers all count as finished"
        );
        finished.add(id(3, 1));
        assert!(
            finished.contains(id(2, 9)) && finished.contains(id(3, 1)) && !finished.contains(id(3, 2)),
            "transactions of an earlier epoch count as finished"
        );
        finished.retain_coordinators(|coordinator| coordinator == SubtreeId(7));
        assert!(finished.contains(id(3, 1)));
        finished.retain_coordinators(|_| false);
        assert!(finished.0.is_empty(), "I8");
    }
}
