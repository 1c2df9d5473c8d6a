//! [`Tally`]: the sizes of the files that a walk has seen, and the oldest ones among them that exceed a limit.
//!
//! A walk takes time, so it may see a file that has left meanwhile, and then the one that has taken its room. But all files
//! that had arrived before its start were there at once. So only these count, unless the tree has not changed at all.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use pando_cluster_map::MAX_STEP_NANOS;
use xxhash_rust::xxh3::xxh3_64;

use super::Candidate;
use super::walk::Seniority;
use crate::store::inode::MAX_LAG_NANOS;

/// The files that a walk remembers (I8). A tree with no more than these loses no file that fits.
pub const MAX_LISTED_FILES: usize = 1 << 14;
/// A larger tree loses one part in so many of its limit too, so that its walks stay rare.
pub(super) const MARGIN_DIVISOR: u64 = 20;
/// An open file may still grow beyond the limit for so long after its last change. It pushes no file out meanwhile.
const GROWING_NANOS: i64 = 600_000_000_000;
/// The bins of the histogram. Its standard error is 0.8 % of the limit at most, which is a sixth of the margin.
const BINS: u64 = 1 << 14;

/// The files that have to go.
#[derive(Debug)]
pub(super) enum Surplus {
    /// These, the oldest one first.
    Files(Vec<Candidate>),
    /// All up to this one.
    UpTo(Seniority),
}

/// A histogram of the newest bytes. Its bins have equal weights instead of equal times, so it also divides a million files
/// that have arrived at one moment. A file below that weight is an edge with the matching chance, which its path decides.
#[derive(Debug, Default)]
struct Histogram {
    max_bytes: u64,
    /// The exact sum of all files, also of those that did not fit.
    total_bytes: u64,
    bins: BTreeMap<Seniority, u64>,
    bytes: u64,
    /// The newest edge that did not fit.
    cut: Option<Seniority>,
}

impl Histogram {
    fn add(&mut self, file: &Candidate, bytes: u64) {
        self.total_bytes = self.total_bytes.saturating_add(bytes);
        let weight = self.max_bytes.div_ceil(BINS);
        if xxh3_64(&file.path) % weight >= bytes || Some(file.seniority()) <= self.cut {
            return;
        }
        *self.bins.entry(file.seniority()).or_default() += bytes.max(weight);
        self.bytes += bytes.max(weight);
        let margin = self.max_bytes / MARGIN_DIVISOR;
        // No file that is larger than the margin goes for its sake.
        while let Some(oldest) = self.bins.first_entry()
            && self.bytes > self.max_bytes - if *oldest.get() <= margin { margin } else { 0 }
        {
            let (oldest, bytes) = oldest.remove_entry();
            self.bytes -= bytes;
            self.cut = Some(oldest);
        }
    }
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Tally {
    max_bytes: u64,
    /// The times of the files that may have arrived during the walk. Later ones are from a wrong clock.
    recent: Range<i64>,
    /// All files, unless they are too many.
    files: Option<Vec<Candidate>>,
    growing_bytes: u64,
    /// The files that do not grow, with and without the recent ones.
    all: Histogram,
    earlier: Histogram,
}

impl Tally {
    /// Begins for a walk that starts now. `max_bytes` is above 0.
    pub fn new(max_bytes: u64, now: i64) -> Self {
        // No sum of two sizes overflows with this limit.
        let max_bytes = max_bytes.min(u64::MAX / 4);
        Self {
            max_bytes,
            recent: now.saturating_sub(MAX_LAG_NANOS)..now.saturating_add(MAX_STEP_NANOS),
            files: Some(Vec::new()),
            growing_bytes: 0,
            all: Histogram { max_bytes, ..Histogram::default() },
            earlier: Histogram { max_bytes, ..Histogram::default() },
        }
    }

    pub fn add(&mut self, file: Candidate) {
        // Nothing can remember the inodes of a large tree, so each name counts with its part.
        let bytes = file.size.div_ceil(file.nlink.max(1).into());
        let growing = self.recent.start.saturating_sub(GROWING_NANOS)..self.recent.end;
        if file.is_open && growing.contains(&file.arrived_at) {
            self.growing_bytes = self.growing_bytes.saturating_add(bytes);
            return;
        }
        self.all.add(&file, bytes);
        if !self.recent.contains(&file.arrived_at) {
            self.earlier.add(&file, bytes);
        }
        self.files.take_if(|files| files.len() == MAX_LISTED_FILES);
        if let Some(files) = &mut self.files {
            files.push(file);
        }
    }

    /// Returns true if the files exceed the limit, together with the recent ones.
    pub fn may_exceed(&self) -> bool {
        self.all.total_bytes > self.max_bytes
    }

    /// Returns true if the files that do not count yet may bring the others above the limit, without any further change.
    pub fn needs_another_pass(&self) -> bool {
        let bytes = self.all.total_bytes.saturating_add(self.growing_bytes);
        bytes > self.earlier.total_bytes && bytes > self.max_bytes
    }

    /// Ends the tally. `is_unchanged`: the tree has not changed during the walk.
    pub fn surplus(self, is_unchanged: bool) -> Surplus {
        let Some(mut files) = self.files else {
            let counted = if is_unchanged { self.all } else { self.earlier };
            return match counted.cut {
                Some(cut) if counted.total_bytes > self.max_bytes => Surplus::UpTo(cut),
                _ => Surplus::Files(Vec::new()),
            };
        };
        files.retain(|file| is_unchanged || !self.recent.contains(&file.arrived_at));
        files.sort_by_key(Candidate::seniority);
        // The bytes of a file stay as long as its newest name.
        let mut counted = BTreeSet::new();
        let mut bytes = 0_u64;
        let last = files.iter().rposition(|file| {
            if counted.insert(file.ino) {
                bytes = bytes.saturating_add(file.size);
            }
            bytes > self.max_bytes
        });
        files.truncate(last.map_or(0, |last| last + 1));
        Surplus::Files(files)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1000 * MAX_LAG_NANOS;

    fn file(ino: u64, arrived_at: i64, size: u64) -> Candidate {
        Candidate { path: ino.to_string().into(), ino, arrived_at, size, nlink: 1, ..Candidate::default() }
    }

    #[test]
    fn r164_a_file_that_has_arrived_during_a_walk_pushes_none_out() {
        for (is_unchanged, expected) in [(false, 0), (true, 1)] {
            let mut tally = Tally::new(21, NOW);
            [file(1, 1, 10), file(2, 2, 10), file(3, NOW, 10)].into_iter().for_each(|file| tally.add(file));
            assert!(matches!(tally.surplus(is_unchanged), Surplus::Files(files) if files.len() == expected));
        }
    }

    #[test]
    fn r164_an_open_file_pushes_none_out_while_it_may_grow() {
        for (arrived_at, expected) in [(NOW, 0), (NOW - GROWING_NANOS / 2, 0), (2, 1)] {
            let mut tally = Tally::new(21, NOW);
            tally.add(file(1, 1, 10));
            tally.add(Candidate { is_open: true, ..file(2, arrived_at, 20) });
            assert_eq!([tally.may_exceed(), tally.needs_another_pass()], [expected > 0, expected == 0]);
            assert!(matches!(tally.surplus(true), Surplus::Files(files) if files.len() == expected));
        }
    }

    #[test]
    fn r164_a_large_tree_counts_the_files_that_have_just_arrived_if_unchanged() {
        for is_unchanged in [false, true] {
            let mut tally = Tally::new(15_000, NOW);
            (0..20_000).for_each(|ino| tally.add(file(ino, NOW, 1)));
            assert_eq!(matches!(tally.surplus(is_unchanged), Surplus::UpTo(_)), is_unchanged);
        }
    }

    #[test]
    fn r164_a_large_tree_keeps_a_new_file_that_nearly_fills_it() {
        let mut tally = Tally::new(100_000, NOW);
        (1..20_000).for_each(|ino| tally.add(file(ino, 1, 1)));
        tally.add(file(0, 2, 96_000));
        assert!(matches!(tally.surplus(true), Surplus::UpTo((1, ..))));
    }

    #[test]
    fn r164_a_large_tree_keeps_90_to_100_percent_in_bounded_memory() {
        let times: [fn(u64) -> i64; 3] = [|_| 7, |ino| ino as i64, |ino| (xxh3_64(&ino.to_le_bytes()) % 9999) as i64];
        let sizes: [fn(u64) -> u64; 3] = [|_| 1000, |ino| ino % 5000, |ino| if ino % 999 == 0 { 99_999 } else { 900 }];
        for (time_of, size_of) in times.into_iter().zip(sizes) {
            for max_bytes in [10_000_000, 40_000_000] {
                let files = (0..50_000).map(|ino| file(ino, time_of(ino), size_of(ino)));
                let mut tally = Tally::new(max_bytes, NOW);
                for file in files.clone() {
                    tally.add(file);
                    assert!(tally.all.bins.len().max(tally.earlier.bins.len()) as u64 <= BINS);
                }
                let Surplus::UpTo(cut) = tally.surplus(true) else { panic!("nothing goes") };
                let kept: u64 = files.filter(|file| file.seniority() > cut).map(|file| file.size).sum();
                assert!((max_bytes / 10 * 9..=max_bytes).contains(&kept), "{kept} of {max_bytes}");
            }
        }
    }
}
