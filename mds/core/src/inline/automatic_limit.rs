//! Automatic inline limits: the rank chooses the limit of a directory tree from the sizes of the files that are written
//! and read there.
//!
//! The choice is the smallest of four limits that holds nearly all files of the tree. Files above the largest limit do
//! not count, because no limit would make them inline. While the cache is full, the largest limit is not chosen: one
//! body of 256 KiB would displace dozens of small ones.

use std::collections::BTreeMap;

use pando_proto::{Ino, MAX_INLINE_BYTES};

/// Limits to choose from, in bytes.
const CHOICES: [u64; 4] = [4 << 10, 16 << 10, 64 << 10, MAX_INLINE_BYTES];
/// Largest choice while the cache is full.
const FULL_CACHE_CHOICE: usize = 2;
/// Files that have to be counted before the first choice.
const MIN_FILES: u32 = 100;
/// The limit changes to the smallest one that holds this share of the files, in percent.
const WANTED_PERCENT: u32 = 90;
/// The limit rises only if it holds less than this share of the files.
const RAISE_BELOW_PERCENT: u32 = 80;
/// The limit falls only if a smaller one holds this share of the files.
const LOWER_FROM_PERCENT: u32 = 97;
/// When so many files are counted, all counts are halved, so that older files count less.
const MAX_FILES: u32 = 10_000;
/// Files between two choices.
const FILES_PER_CHOICE: u32 = 64;
/// Largest number of directories with an automatic limit that a subtree measures. Others have the limit of the cluster.
const MAX_TREES: usize = 64;

/// Numbers of files by size: up to each of the [`CHOICES`], and above the one before.
type SizeCounts = [u32; CHOICES.len()];

/// The limit that was chosen for a tree, with the files on which the choice depends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Tree {
    counts: SizeCounts,
    /// Number of files since the last choice.
    files_since_choice: u32,
    /// Index of the choice. `None` while too few files are counted.
    choice: Option<usize>,
    reason: String,
}

/// Automatic limits of a subtree, by the directory on which `auto` was set.
#[derive(Debug, Default)]
pub(crate) struct AutomaticLimits(BTreeMap<Ino, Tree>);

impl AutomaticLimits {
    /// The chosen limit in bytes. `None` while too few files were seen.
    pub fn bytes(&self, directory: Ino) -> Option<u64> {
        Some(CHOICES[self.0.get(&directory)?.choice?])
    }

    /// The reason for the limit, for people.
    pub fn reason(&self, directory: Ino) -> String {
        match self.0.get(&directory) {
            Some(tree) if tree.choice.is_some() => tree.reason.clone(),
            _ => format!("the limit of the cluster, until {MIN_FILES} files were written or read"),
        }
    }

    /// Counts a file that was written or read in the tree of `directory`.
    pub fn count(&mut self, directory: Ino, size: u64, cache_is_full: bool) {
        let Some(class) = CHOICES.iter().position(|choice| size <= *choice) else { return };
        if self.0.len() >= MAX_TREES && !self.0.contains_key(&directory) {
            return;
        }
        let tree = self.0.entry(directory).or_default();
        tree.counts[class] += 1;
        tree.files_since_choice += 1;
        if tree.files_since_choice < FILES_PER_CHOICE || total(&tree.counts) < MIN_FILES {
            return;
        }
        tree.files_since_choice = 0;
        let choice = choose(&tree.counts, tree.choice, cache_is_full);
        tree.reason = reason(&tree.counts, choice, cache_is_full);
        tree.choice = Some(choice);
        if total(&tree.counts) >= MAX_FILES {
            tree.counts = tree.counts.map(|count| count / 2);
        }
    }
}

fn total(counts: &SizeCounts) -> u32 {
    counts.iter().sum()
}

/// Share of the files that a choice holds, in percent.
fn percent(counts: &SizeCounts, choice: usize) -> u32 {
    let held: u32 = counts[..=choice].iter().sum();
    held * 100 / total(counts).max(1)
}

/// Chooses a limit. `current` is kept while it holds enough files, and no smaller one holds nearly all of them.
fn choose(counts: &SizeCounts, current: Option<usize>, cache_is_full: bool) -> usize {
    let most = if cache_is_full { FULL_CACHE_CHOICE } else { CHOICES.len() - 1 };
    let smallest = |share: u32| (0..most).find(|choice| percent(counts, *choice) >= share).unwrap_or(most);
    match current.filter(|current| *current <= most) {
        None => smallest(WANTED_PERCENT),
        Some(current) if percent(counts, current) < RAISE_BELOW_PERCENT => smallest(WANTED_PERCENT).max(current),
        Some(current) => smallest(LOWER_FROM_PERCENT).min(current),
    }
}

fn reason(counts: &SizeCounts, choice: usize, cache_is_full: bool) -> String {
    let (share, kib) = (percent(counts, choice), CHOICES[choice] >> 10);
    let most = MAX_INLINE_BYTES >> 10;
    let full = if cache_is_full { "; the cache is full, so larger bodies would displace many small ones" } else { "" };
    format!("{share} % of the files up to {most} KiB that were written or read lately have at most {kib} KiB{full}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIR: Ino = Ino(7);

    fn after(limits: &mut AutomaticLimits, files: u32, size: u64, cache_is_full: bool) -> Option<u64> {
        (0..files).for_each(|_| limits.count(DIR, size, cache_is_full));
        limits.bytes(DIR)
    }

    #[test]
    fn the_smallest_limit_that_holds_nearly_all_files_is_chosen() {
        for (counts, expected) in
            [([100, 0, 0, 0], 0), ([50, 41, 9, 0], 1), ([50, 32, 15, 3], 2), ([0, 0, 0, 100], 3), ([89, 0, 0, 11], 3)]
        {
            assert_eq!(choose(&counts, None, false), expected, "{counts:?}");
        }
        assert_eq!(choose(&[0, 0, 0, 100], None, true), FULL_CACHE_CHOICE);
        assert_eq!(choose(&[0, 0, 0, 100], Some(3), true), FULL_CACHE_CHOICE, "also if it was chosen before");
    }

    #[test]
    fn a_limit_stays_while_the_sizes_change_a_little() {
        for small in 80..97 {
            let counts = [small, 100 - small, 0, 0];
            for current in [0, 1] {
                assert_eq!(choose(&counts, Some(current), false), current, "{counts:?}");
            }
        }
        assert_eq!(choose(&[79, 21, 0, 0], Some(0), false), 1);
        assert_eq!(choose(&[97, 3, 0, 0], Some(1), false), 0);
    }

    #[test]
    fn a_choice_needs_files_and_follows_new_ones() {
        let mut limits = AutomaticLimits::default();
        assert_eq!(after(&mut limits, MIN_FILES - 1, 100, false), None);
        assert!(limits.reason(DIR).contains("until 100 files"));
        assert_eq!(after(&mut limits, 100, 100, false), Some(4 << 10));
        assert_eq!(after(&mut limits, 100_000, 1 << 20, false), Some(4 << 10), "no limit holds these files");
        assert_eq!(after(&mut limits, 2000, 100_000, false), Some(256 << 10));
        assert!(limits.reason(DIR).contains("at most 256 KiB"), "{}", limits.reason(DIR));
        assert_eq!(after(&mut limits, 64, 100_000, true), Some(64 << 10));
        assert!(limits.reason(DIR).contains("cache is full"));
        assert_eq!(after(&mut limits, 1_000_000, 100, false), Some(4 << 10), "older files count less and less");
        assert!(total(&limits.0[&DIR].counts) < MAX_FILES + FILES_PER_CHOICE);
    }

    #[test]
    fn the_number_of_measured_trees_is_limited() {
        let mut limits = AutomaticLimits::default();
        (0..1000).for_each(|dir| limits.count(Ino(dir), 1, false));
        assert_eq!(limits.0.len(), MAX_TREES);
    }
}
