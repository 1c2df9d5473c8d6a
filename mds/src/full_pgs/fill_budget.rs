//! The part of the reserve that fills of clones may borrow on a full cluster (I9, R106).
//!
//! `rm -r` on a mount lists each directory of a clone before it removes the entries, and so looks like any reader at first.
//! But it returns the space of each slice by its deletes, and so can remove a tree of any size. A reader returns nothing,
//! and gets ENOSPC soon. A clone may borrow no more than it leaves to the others.

use std::collections::BTreeMap;

use pando_proto::Ino;

/// The slices that a rank has committed since the cluster became full, as far as their inodes still exist.
#[derive(Debug, Default)]
pub(super) struct FillBudget {
    /// The slices, by their first inode numbers.
    slices: BTreeMap<Ino, Slice>,
    /// The borrowed bytes of each clone.
    by_clone: BTreeMap<Ino, u64>,
    /// The borrowed bytes of all clones.
    total_bytes: u64,
}

/// The new inodes of one fill. Their numbers are consecutive.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Slice {
    /// The top directory of the clone.
    clone: Ino,
    /// The lowest inode number.
    first: Ino,
    /// The number of inodes that the fill has made.
    count: u64,
    /// The bytes of the records that are not deleted yet.
    bytes: u64,
    /// The bytes that the delete of one inode returns.
    bytes_per_inode: u64,
}

impl Slice {
    /// Describes `count` inodes from `first` on, whose records have so many bytes. `count` is at least 1.
    pub fn new(clone: Ino, first: Ino, count: u64, bytes: u64) -> Self {
        let bytes_per_inode = bytes.div_ceil(count);
        Self { clone, first, count, bytes: bytes_per_inode * count, bytes_per_inode }
    }
}

impl FillBudget {
    /// Counts a slice. Returns false if its clone would have more of `limit_bytes` than it leaves.
    pub fn claim(&mut self, slice: Slice, limit_bytes: u64) -> bool {
        let of_clone = self.by_clone.get(&slice.clone).copied().unwrap_or(0) + slice.bytes;
        let left = limit_bytes.saturating_sub(self.total_bytes + slice.bytes);
        if of_clone > left {
            return false;
        }
        self.by_clone.insert(slice.clone, of_clone);
        self.total_bytes += slice.bytes;
        self.slices.insert(slice.first, slice);
        true
    }

    /// Takes back the space of a deleted inode, if a slice has borrowed it.
    pub fn repay(&mut self, ino: Ino) {
        let Some((_, slice)) = self.slices.range_mut(..=ino).next_back() else { return };
        if ino.0 - slice.first.0 >= slice.count {
            return;
        }
        slice.bytes -= slice.bytes_per_inode;
        let Slice { clone, first, bytes, bytes_per_inode, .. } = *slice;
        if bytes == 0 {
            self.slices.remove(&first);
        }
        self.total_bytes -= bytes_per_inode;
        let of_clone = self.by_clone.remove(&clone).unwrap_or(0).saturating_sub(bytes_per_inode);
        if of_clone > 0 {
            self.by_clone.insert(clone, of_clone);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT_BYTES: u64 = 1000;

    /// Returns ten inodes with 99 bytes, which are rounded to 100.
    fn slice(clone: u64, first: u64) -> Slice {
        Slice::new(Ino(clone), Ino(first), 10, 99)
    }

    #[test]
    fn r106_a_reader_gets_half_of_the_budget_and_a_removal_any_number_of_slices() {
        let mut budget = FillBudget::default();
        let read = (1..20).take_while(|number| budget.claim(slice(1, number * 100), LIMIT_BYTES)).count();
        assert_eq!(read, 5);
        for first in (10_000..20_000).step_by(10) {
            assert!(budget.claim(slice(2, first), LIMIT_BYTES));
            (first..first + 10).for_each(|ino| budget.repay(Ino(ino)));
        }
        // These inodes are older than the shortage.
        (0..100).chain(110..200).for_each(|ino| budget.repay(Ino(ino)));
        assert!(!budget.claim(slice(1, 900), LIMIT_BYTES));
        (100..600).for_each(|ino| budget.repay(Ino(ino)));
        assert!(budget.slices.is_empty() && budget.by_clone.is_empty() && budget.total_bytes == 0);
    }

    #[test]
    fn r106_each_clone_gets_half_of_the_rest_and_a_delete_repays_its_own_clone() {
        let mut budget = FillBudget::default();
        let mut claim = |clone, first, bytes| budget.claim(Slice::new(Ino(clone), Ino(first), 1, bytes), LIMIT_BYTES);
        assert_eq!([claim(1, 10, 501), claim(1, 10, 500), claim(1, 11, 1)], [false, true, false]);
        assert_eq!([claim(2, 20, 251), claim(2, 20, 200), claim(2, 21, 50)], [false, true, true]);
        for (ino, of_first, of_second) in [(9, 500, 250), (11, 500, 250), (21, 500, 200), (21, 500, 200)] {
            budget.repay(Ino(ino));
            assert_eq!(budget.by_clone, [(Ino(1), of_first), (Ino(2), of_second)].into());
            assert_eq!(budget.total_bytes, of_first + of_second);
        }
    }
}
