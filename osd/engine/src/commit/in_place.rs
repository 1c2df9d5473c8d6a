//! Decision when a transaction is committed on the runtime's thread instead of the commit thread.
//!
//! Each change to another thread costs a wakeup, and a client that works alone waits for two of them in each OSD. A
//! commit on the runtime's thread saves both, but the OSD does nothing else meanwhile. So only lone transactions are
//! committed there, after many quick ones, and if nobody reads.

use std::time::Duration;

/// Largest transaction that is committed in place.
const MAX_BYTES: usize = 64 << 10;
/// A commit that takes longer shows that the disk is slow or busy.
const MAX_COMMIT_TIME: Duration = Duration::from_millis(1);
/// Quick commits of lone transactions before the first one in place.
const MIN_STREAK: u32 = 16;
/// A commit in place that takes longer could cost the OSD its lease, because no heartbeat leaves meanwhile. After such a
/// commit, the disk is not trusted any more.
const MAX_SAFE_COMMIT_TIME: Duration = Duration::from_millis(500);

/// The last commits that were quick and had one transaction each.
#[derive(Debug, Default)]
pub(super) struct LoneCommits {
    /// Number of these commits.
    streak: u32,
    /// Reads that had started at the end of the last commit.
    reads: u64,
    /// A commit has taken longer than [`MAX_SAFE_COMMIT_TIME`].
    has_stalled: bool,
}

impl LoneCommits {
    /// Counts a commit of so many transactions. `reads` is the number of reads that have started until now.
    pub fn count(&mut self, transactions: usize, took: Duration, reads: u64) {
        let continues = transactions == 1 && took <= MAX_COMMIT_TIME;
        self.streak = if continues { self.streak.saturating_add(1) } else { 0 };
        self.reads = reads;
        self.has_stalled |= took > MAX_SAFE_COMMIT_TIME;
    }

    /// Returns whether the next commit, with these transactions, may run in place.
    pub fn may_continue(&self, transactions: usize, bytes: usize, reads: u64) -> bool {
        let is_quick = self.streak >= MIN_STREAK && !self.has_stalled;
        is_quick && transactions == 1 && bytes <= MAX_BYTES && reads == self.reads
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_quick_commits() -> LoneCommits {
        let mut commits = LoneCommits::default();
        for _ in 0..MIN_STREAK {
            assert!(!commits.may_continue(1, 100, 0));
            commits.count(1, Duration::from_micros(200), 0);
        }
        commits
    }

    #[test]
    fn a_small_lone_transaction_is_committed_in_place_after_many_quick_ones() {
        let commits = after_quick_commits();
        assert!(commits.may_continue(1, 100, 0));
        assert!(!commits.may_continue(2, 100, 0), "two clients");
        assert!(!commits.may_continue(1, MAX_BYTES + 1, 0), "a large transaction");
    }

    #[test]
    fn a_read_moves_one_commit_to_the_commit_thread() {
        let mut commits = after_quick_commits();
        assert!(!commits.may_continue(1, 100, 1));
        commits.count(1, Duration::from_micros(200), 1);
        assert!(commits.may_continue(1, 100, 1));
    }

    #[test]
    fn a_disk_that_has_stalled_gets_no_more_commits_in_place() {
        let mut commits = after_quick_commits();
        commits.count(1, 2 * MAX_SAFE_COMMIT_TIME, 0);
        for _ in 0..10 * MIN_STREAK {
            commits.count(1, Duration::from_micros(200), 0);
        }
        assert!(!commits.may_continue(1, 100, 0));
    }

    #[test]
    fn a_slow_commit_or_a_group_ends_commits_in_place() {
        for (transactions, took) in [(1, 2 * MAX_COMMIT_TIME), (2, Duration::from_micros(200))] {
            let mut commits = after_quick_commits();
            commits.count(transactions, took, 0);
            assert!(!commits.may_continue(1, 100, 0));
        }
    }
}
