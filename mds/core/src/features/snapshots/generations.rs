//! The snapshots in which a tree has origins, and the choice of those that a promotion merges (R152).
//!
//! Each promotion leaves a hidden snapshot, a *generation*, which stays for as long as the base has one of its files. A
//! promotion therefore copies the newest generations into its own one when the base has too many, as a log-structured
//! merge tree does with its runs.

use std::collections::BTreeMap;

use pando_proto::mds::IndexHead;

use crate::store::inode::{Inode, is_dir};

/// The generations that a base keeps at most.
const MAX_GENERATIONS: u64 = 8;
/// A base takes one part in so many of a limit for snapshots. The snapshot of its jobs may keep as many earlier ones.
const SHARE_OF_LIMIT: u64 = 4;
/// The bytes that take as long to copy as one inode.
const INODE_COST: u64 = 16 << 10;

/// For each generation, the work of copying its inodes, in bytes.
type CopyCosts = BTreeMap<u32, u64>;

/// Adds an entry of a directory. `below` is the head of a directory that has entries.
pub(super) fn add_copy_costs(costs: &mut CopyCosts, entry: &Inode, below: Option<&IndexHead>) {
    // A lent content keeps no snapshot.
    let Some(snapshot) = entry.origin.as_ref().map(|origin| origin.snapshot).filter(|snapshot| *snapshot != 0) else {
        return;
    };
    let mut add = |snapshot: u32, cost: u64| {
        let sum = costs.entry(snapshot).or_default();
        *sum = sum.saturating_add(cost);
    };
    add(snapshot, INODE_COST.saturating_add(if is_dir(entry) { 0 } else { entry.size }));
    match below {
        // A head of release 0.5 has only the totals.
        Some(below) if below.copy_costs.is_empty() => {
            add(snapshot, below.descendants.saturating_mul(INODE_COST).saturating_add(below.bytes));
        }
        Some(below) => {
            for (snapshot, cost) in &below.copy_costs {
                add(*snapshot, *cost);
            }
        }
        None => {}
    }
}

/// Returns the generations that a base may have below the lowest limit for snapshots, if there is one.
pub fn max_generations(limit: Option<u64>) -> usize {
    limit.map_or(MAX_GENERATIONS, |limit| (limit / SHARE_OF_LIMIT).clamp(1, MAX_GENERATIONS)) as usize
}

/// Returns the oldest generation that a promotion has to copy, together with all later ones, so that the base has at most
/// `max` afterwards.
///
/// The sizes are to fall by equal factors, from each generation down to the smallest. The oldest one that is too small for its
/// place is copied. So a large generation is copied rarely.
pub fn first_to_merge(costs: &CopyCosts, max: usize) -> Option<u32> {
    if costs.len() < max {
        return None;
    }
    let sizes = Vec::from_iter(costs.values().map(|cost| *cost as f64));
    let smallest = sizes.iter().copied().reduce(f64::min)?;
    let is_too_small = |at: &usize| {
        let total: f64 = sizes[*at..].iter().sum();
        let factor = (total / smallest).powf(1.0 / (max - at) as f64);
        sizes[*at] < (factor - 1.0) * (total - sizes[*at])
    };
    let first = (0..max - 1).find(is_too_small).unwrap_or(max - 1);
    costs.keys().nth(first).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Promotes a base again and again, each time with one more unit that stays. Returns the units that were copied.
    fn promote(first_size: u64, promotions: u32, max: usize) -> u64 {
        let mut costs = CopyCosts::from([(0, first_size)]);
        let mut copied = 0;
        for number in 1..=promotions {
            let merged: u64 = first_to_merge(&costs, max).map_or(0, |first| costs.split_off(&first).values().sum());
            costs.insert(number, merged + 1);
            copied += merged;
            assert!(costs.len() <= max, "{costs:?}");
        }
        copied
    }

    #[test]
    fn r152_fifty_promotions_a_day_for_five_years_copy_each_byte_a_few_times() {
        let promotions = 50 * 365 * 5;
        for first_size in [1, 1000, 1_000_000] {
            let copied = promote(first_size, promotions, max_generations(None));
            assert!(copied < 15 * u64::from(promotions), "{first_size}: {copied}");
        }
    }

    #[test]
    fn r152_a_large_first_generation_is_not_copied_for_small_ones() {
        for limit in [8, 12, 100] {
            assert!(promote(1_000_000, 100, max_generations(Some(limit))) < 1_000_000, "{limit}");
        }
    }

    #[test]
    fn r152_a_base_keeps_within_a_quarter_of_its_limit() {
        assert_eq!([1, 8, 12, 4096].map(|limit| max_generations(Some(limit))), [1, 2, 3, 8]);
        assert_eq!(promote(5, 3, 1), 5 + 6 + 7);
    }
}
