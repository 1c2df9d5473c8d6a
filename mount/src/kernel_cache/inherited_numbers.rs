//! The inode numbers that the mount of a job shows (R151).
//!
//! git takes a file as unchanged if its times, size and inode number are those in the index. So a file shows the number that it
//! had when the base was built, which each clone passes on. The kernel still knows the file by its real number.

use std::collections::{HashMap, HashSet};

use pando_proto::random::mix;
use parking_lot::Mutex;

/// The bits of an inode number that git compares.
const LOWER_BITS: u64 = u32::MAX as u64;

/// The tables have one entry for each file of the base that the job has seen.
#[derive(Default)]
pub struct InheritedNumbers(Mutex<Tables>);

#[derive(Default)]
struct Tables {
    shown_by_real: HashMap<u64, u64>,
    taken: HashSet<u64>,
}

impl InheritedNumbers {
    /// Gives a file its number, unless it has one. A file that has inherited none keeps its real one.
    ///
    /// Several files may have inherited the same number, such as the names of a hard link. Programs would take them for one
    /// file, so all but the first one differ in the upper bits.
    pub fn add(&self, real: u64, inherited: u64) {
        if inherited == 0 {
            return;
        }
        let Tables { shown_by_real, taken } = &mut *self.0.lock();
        shown_by_real.entry(real).or_insert_with(|| {
            let mut shown = inherited;
            let mut seed = real;
            while !taken.insert(shown) {
                seed = mix(seed.wrapping_add(1));
                // No real number has the highest bit.
                shown = 1 << 63 | seed & !LOWER_BITS | inherited & LOWER_BITS;
            }
            shown
        });
    }

    pub fn get(&self, real: u64) -> Option<u64> {
        self.0.lock().shown_by_real.get(&real).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r151_copies_of_one_file_have_lasting_numbers_that_differ_except_for_git() {
        let numbers = InheritedNumbers::default();
        let inherited = 3 << 48 | 77;
        let show = |real| {
            numbers.add(real, inherited);
            numbers.get(real).unwrap()
        };
        let shown = Vec::from_iter((100..1100).map(show));
        assert_eq!(shown[0], inherited);
        assert_eq!(HashSet::<&u64>::from_iter(&shown).len(), shown.len());
        assert!(shown.iter().all(|number| number & LOWER_BITS == 77));
        assert_eq!(Vec::from_iter((100..1100).map(show)), shown);
        numbers.add(5, 0);
        assert_eq!(numbers.get(5), None);
    }
}
