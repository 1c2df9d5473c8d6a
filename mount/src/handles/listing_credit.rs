//! The choice of the listings that also answer the lookups of their files (R43).
//!
//! The kernel makes an inode for each such answer. A program like find(1) uses none of them.
//! The mount does not see whether an answer is used. So after many files without a sign of use, small directories come
//! without answers, until a program asks for a file.

use std::sync::atomic::{AtomicU64, Ordering};

/// The entries that are listed with answers after each sign of use.
const CREDIT_ENTRIES: u64 = 4096;
/// A larger directory always has answers, so that a wrong choice costs few lookups.
const MAX_BARE_ENTRIES: u64 = 128;

/// See the [module](self).
#[derive(Debug, Default)]
pub struct ListingCredit {
    /// The entries that were listed since the last sign of use.
    spent: AtomicU64,
}

impl ListingCredit {
    /// Notes that a program has looked up or opened a file.
    pub fn note_use(&self) {
        self.spent.store(0, Ordering::Relaxed);
    }

    /// Counts an opened directory. Returns true if its listing has only names.
    pub fn is_bare(&self, entries: u64) -> bool {
        self.spent.fetch_add(entries, Ordering::Relaxed) >= CREDIT_ENTRIES && entries <= MAX_BARE_ENTRIES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of bare listings in a walk through 1,000 directories.
    fn bare_listings(entries: u64, uses_files: bool) -> usize {
        let credit = ListingCredit::default();
        let mut count = 0;
        for _ in 0..1000 {
            if credit.is_bare(entries) {
                count += 1;
                if uses_files {
                    credit.note_use();
                }
            }
        }
        count
    }

    #[test]
    fn r43_only_a_walk_that_uses_no_file_gets_many_bare_listings() {
        assert_eq!(bare_listings(16, false), 744);
        assert_eq!(bare_listings(16, true), 3);
        assert_eq!(bare_listings(MAX_BARE_ENTRIES + 1, false), 0);
    }
}
