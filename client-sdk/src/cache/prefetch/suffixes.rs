//! The kinds of files whose guessed bodies are read, by the suffixes of their names (R69).
//!
//! `make` reads the `.d` files of each directory, but few of the sources beside them. Without this table, the sources would
//! take all credit.

use std::num::NonZeroUsize;
use std::time::Duration;

use lru::LruCache;

use super::limits::{Credit, REFILL_TIME};

const MAX_SUFFIXES: NonZeroUsize = NonZeroUsize::new(256).unwrap();
/// A new suffix has one part in so many of the largest credit.
const TRIAL_SHARE: usize = 8;

/// The letters after the last dot of a name. All names that end in another way have the default suffix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(in crate::cache) struct Suffix(u64);

impl Suffix {
    pub fn of(name: &[u8]) -> Self {
        let letters = name.iter().rposition(|byte| *byte == b'.').map_or(&[][..], |dot| &name[dot + 1..]);
        if letters.len() > size_of::<u64>() || !letters.iter().all(u8::is_ascii_alphabetic) {
            return Self::default();
        }
        Self(letters.iter().fold(0, |number, letter| number << 8 | u64::from(*letter)))
    }
}

/// A credit for each suffix.
pub(in crate::cache) struct Suffixes {
    /// The bytes that may be guessed of each suffix.
    credits: LruCache<Suffix, Credit>,
    /// The largest credit.
    limit: usize,
    /// The suffix of the last missed body. It needs no credit, so a program that begins to use it is noticed.
    last_missed: Suffix,
    /// The time from which each suffix gets a new trial.
    refills_at: Duration,
}

impl Suffixes {
    pub fn new(limit: usize) -> Self {
        Self { credits: LruCache::new(MAX_SUFFIXES), limit, last_missed: Suffix::default(), refills_at: Duration::ZERO }
    }

    pub fn is_worth_a_guess(&self, suffix: Suffix) -> bool {
        suffix == self.last_missed || self.credits.peek(&suffix).is_none_or(|credit| credit.available() > 0)
    }

    pub fn note_miss(&mut self, suffix: Suffix, now: Duration) {
        self.last_missed = suffix;
        if now >= self.refills_at {
            self.refills_at = now + REFILL_TIME;
            for (_, credit) in &mut self.credits {
                credit.refill(self.limit / TRIAL_SHARE);
            }
        }
    }

    pub fn count_guess(&mut self, suffix: Suffix, cost: usize) {
        self.credit_of(suffix).spend(cost);
    }

    pub fn count_hit(&mut self, suffix: Suffix, cost: usize) {
        self.credit_of(suffix).count_hit(cost);
    }

    fn credit_of(&mut self, suffix: Suffix) -> &mut Credit {
        self.credits.get_or_insert_mut(suffix, || Credit::new(self.limit / TRIAL_SHARE, self.limit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_hashes_are_no_suffixes() {
        assert_eq!(Suffix::of(b".fork.o.cmd"), Suffix::of(b"a.cmd"));
        assert_ne!(Suffix::of(b"a.c"), Suffix::of(b"a.h"));
        for name in ["Makefile", "part.0017", "a.deadbeefcafe", "a."] {
            assert_eq!(Suffix::of(name.as_bytes()), Suffix::default(), "{name}");
        }
    }

    #[test]
    fn r69_an_unread_suffix_is_guessed_again_after_a_miss_or_a_pause() {
        let [source, header] = [b"a.c", b"a.h"].map(|name| Suffix::of(name));
        let mut suffixes = Suffixes::new(800);
        suffixes.note_miss(header, Duration::ZERO);
        suffixes.count_guess(source, 100);
        assert!(!suffixes.is_worth_a_guess(source) && suffixes.is_worth_a_guess(header));
        suffixes.note_miss(source, Duration::ZERO);
        assert!(suffixes.is_worth_a_guess(source));
        suffixes.count_hit(source, 10);
        suffixes.note_miss(header, Duration::ZERO);
        assert!(suffixes.is_worth_a_guess(source));
        suffixes.count_guess(source, 500);
        suffixes.note_miss(header, REFILL_TIME);
        assert!(suffixes.is_worth_a_guess(source));
    }
}
