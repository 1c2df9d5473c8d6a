//! The closed snapshots that are still needed, as one pass over all pins finds them (R108).
//!
//! A pin is *living* if a living or saved inode in its range has its origin. Otherwise only versions have that origin, and
//! the pin matters only while a snapshot that reads one of them is needed. So a chain of removed clones ends at once.

use std::collections::{BTreeMap, BTreeSet};

use crate::store::records::Pin;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct PinCensus {
    /// The pins that were not living in the last pass. Such a pin never lives again.
    spent_before: BTreeSet<Pin>,
    /// The pins that are not living in this pass.
    spent: BTreeSet<Pin>,
    /// The snapshots that are needed whatever happens to the others.
    roots: BTreeSet<u32>,
    /// For each snapshot, the origins of the versions that it reads.
    origins: BTreeMap<u32, BTreeSet<u32>>,
}

impl PinCensus {
    /// Returns the census for the pass after this one.
    #[must_use]
    pub fn for_next_pass(self) -> Self {
        Self { spent_before: self.spent, ..Self::default() }
    }

    /// Notes a living pin.
    pub fn note_living(&mut self, pin: Pin) {
        self.roots.insert(pin.snapshot);
    }

    /// Notes a pin that is not living, with the snapshots that read its versions.
    pub fn note_spent(&mut self, pin: Pin, readers: impl IntoIterator<Item = u32>) {
        // A fill may have ended the pin during this pass, and added others in a shard that the pass has left already.
        if !self.spent_before.contains(&pin) {
            self.roots.insert(pin.snapshot);
        }
        self.spent.insert(pin);
        for reader in readers {
            self.origins.entry(reader).or_default().insert(pin.snapshot);
        }
    }

    /// Returns true if the next pass may find fewer snapshots needed, although nothing changes meanwhile.
    pub fn is_provisional(&self) -> bool {
        !self.spent.is_subset(&self.spent_before)
    }

    /// Returns the snapshots that are needed if these are open.
    pub fn needed(&self, open: impl IntoIterator<Item = u32>) -> BTreeSet<u32> {
        let mut needed = BTreeSet::new();
        let mut waiting: Vec<u32> = open.into_iter().chain(self.roots.iter().copied()).collect();
        while let Some(snapshot) = waiting.pop() {
            if needed.insert(snapshot) {
                waiting.extend(self.origins.get(&snapshot).into_iter().flatten());
            }
        }
        needed
    }
}

#[cfg(test)]
mod tests {
    use pando_proto::Ino;

    use super::*;

    fn pin(snapshot: u32, first: u64) -> Pin {
        Pin { snapshot, first: Ino(first), count: 1, version: 1 }
    }

    /// Notes a chain in which each snapshot up to 6 reads versions whose origin is the one before.
    fn note_chain(census: &mut PinCensus) {
        for snapshot in 1..6 {
            census.note_spent(pin(snapshot, 100), [snapshot + 1]);
        }
    }

    #[test]
    fn r108_a_chain_ends_in_the_second_pass_unless_its_end_is_needed() {
        let mut census = PinCensus::default();
        note_chain(&mut census);
        assert!(census.is_provisional() && census.needed([]) == (1..6).collect());
        let mut census = census.for_next_pass();
        note_chain(&mut census);
        assert!(!census.is_provisional() && census.needed([]).is_empty());
        assert_eq!(census.needed([6]), (1..=6).collect());
        census.note_living(pin(3, 200));
        assert_eq!(census.needed([]), (1..=3).collect());
    }

    #[test]
    fn r108_a_snapshot_stays_while_fills_run_ahead_of_each_pass() {
        let mut census = PinCensus::default();
        for pass in 1..5 {
            // Each pass misses the living pin, and finds the directory before it filled.
            for first in 0..pass {
                census.note_spent(pin(1, first), [2]);
            }
            assert!(census.needed([]).contains(&1));
            census = census.for_next_pass();
        }
    }
}
