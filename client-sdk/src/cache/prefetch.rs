//! Credit for inline bodies that are fetched before a call needs them (R69).

use pando_mds_core::leases::MAX_MORE_BODY_BYTES;

/// A directory gets so many bytes on trial, beginning with its second miss.
const TRIAL_BYTES: usize = 2 << 20;
/// Bytes of the trial for the second miss. Each later miss gets twice as many.
const FIRST_TRIAL_BYTES: usize = 128 << 10;
/// Each byte that a call finds in the copy earns credit for so many further ones.
const HIT_FACTOR: usize = 2;

/// The credit of one directory. A program that reads the directory through earns credit faster than it is spent. Reads at
/// random in a directory that is much larger than the cache earn none, so they waste only the trial.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PrefetchCredit {
    misses: u32,
    trial_spent: usize,
    /// The credit from hits, in bytes. It is negative until the read that has missed a body finds it.
    earned: isize,
}

impl PrefetchCredit {
    /// Counts the start of a read of a body that the copy has.
    pub fn count_hit(&mut self, bytes: usize) {
        self.earned = (self.earned + (bytes * HIT_FACTOR).cast_signed()).min(2 * MAX_MORE_BODY_BYTES.cast_signed());
    }

    /// Counts a body that has to be fetched. Returns the bytes that may be fetched with it.
    pub fn count_miss(&mut self, bytes: usize) -> usize {
        let trial = match self.misses {
            0 => 0,
            misses => (FIRST_TRIAL_BYTES << (misses - 1).min(4)).min(TRIAL_BYTES - self.trial_spent),
        };
        self.misses = self.misses.saturating_add(1);
        let allowed = trial + self.earned.max(0).cast_unsigned();
        self.earned = self.earned.max(0) - (bytes * HIT_FACTOR).cast_signed();
        allowed.min(MAX_MORE_BODY_BYTES)
    }

    /// Counts bodies that are fetched ahead. The trial pays first.
    pub fn spend(&mut self, bytes: usize) {
        let on_trial = bytes.min(TRIAL_BYTES - self.trial_spent);
        self.trial_spent += on_trial;
        self.earned -= (bytes - on_trial).cast_signed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE_BYTES: usize = 4096;

    /// Reads files. Returns the number of misses, and the bytes that were fetched ahead.
    fn read(files: usize, finds_prefetched: bool) -> (usize, usize) {
        let mut credit = PrefetchCredit::default();
        let mut waiting = 0;
        let mut misses = 0;
        let mut fetched = 0;
        for _ in 0..files {
            if waiting > 0 && finds_prefetched {
                waiting -= 1;
            } else {
                waiting = credit.count_miss(FILE_BYTES) / FILE_BYTES;
                credit.spend(waiting * FILE_BYTES);
                misses += 1;
                fetched += waiting * FILE_BYTES;
            }
            credit.count_hit(FILE_BYTES);
        }
        (misses, fetched)
    }

    #[test]
    fn r69_one_read_fetches_nothing_ahead() {
        assert_eq!(read(1, true), (1, 0));
    }

    #[test]
    fn r69_a_directory_that_is_read_through_needs_few_requests() {
        assert!(read(10_000, true).0 < 100);
    }

    #[test]
    fn r69_reads_that_never_hit_waste_only_the_trial() {
        assert_eq!(read(10_000, false).1, TRIAL_BYTES);
    }
}
