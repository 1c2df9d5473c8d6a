//! The space that the entries of the trashes take, by the times of their removal.

use std::collections::BTreeMap;

/// Largest number of periods (I8).
const MAX_PERIODS: usize = 4096;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Ages {
    /// A period has 2 to the power of this number of nanoseconds.
    shift: u32,
    bytes_by_period: BTreeMap<i64, u64>,
}

impl Ages {
    pub fn add(&mut self, removed_at: i64, bytes: u64) {
        let sum = self.bytes_by_period.entry(removed_at >> self.shift).or_default();
        *sum = sum.saturating_add(bytes);
        while self.bytes_by_period.len() > MAX_PERIODS {
            let shift = self.shift;
            self.shift += 1;
            for (period, bytes) in std::mem::take(&mut self.bytes_by_period) {
                let sum = self.bytes_by_period.entry(period << shift >> self.shift).or_default();
                *sum = sum.saturating_add(bytes);
            }
        }
    }

    /// Returns the time until which the oldest entries were removed that take one part in so many of the space.
    pub fn end_of_oldest(&self, divisor: u64) -> Option<i64> {
        let mut missing = self.bytes_by_period.values().fold(0_u64, |sum, bytes| sum.saturating_add(*bytes)) / divisor;
        let (period, _) = self.bytes_by_period.iter().find(|(_, bytes)| {
            missing = missing.saturating_sub(**bytes);
            missing == 0
        })?;
        Some(period << self.shift | ((1 << self.shift) - 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_part_is_found_in_limited_memory() {
        let mut ages = Ages::default();
        assert_eq!(ages.end_of_oldest(16), None);
        (0..160_000).rev().for_each(|second| ages.add(second * 1_000_000_000, 100));
        assert!(ages.bytes_by_period.len() <= MAX_PERIODS);
        let seconds = |divisor| ages.end_of_oldest(divisor).unwrap() / 1_000_000_000;
        assert!((9_999..10_100).contains(&seconds(16)) && seconds(1) >= 159_999);
    }
}
