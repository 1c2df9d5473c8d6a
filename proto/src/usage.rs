//! Sums of usage, and their comparison with quotas (R96, R97).

use std::ops::{Add, Sub};

use crate::mds::{Quota, ReachedLimits, Totals, Usage, UsageRecord};

/// A sum below this has wrapped around, by huge sparse files.
const WRAPPED_BELOW: i64 = -(1 << 56);

/// One of the limits of a quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// The sizes of the files.
    Bytes,
    /// The number of files and directories.
    Files,
    /// The sizes of the open files without a name.
    UnnamedBytes,
    /// The number of snapshots.
    Snapshots,
    /// The sizes of the files that snapshots hold.
    SnapshotBytes,
}

impl Totals {
    /// The totals of a directory of which nothing is counted yet.
    pub const UNCOUNTED: Self =
        Self { bytes: 0, files: 0, directories: 1, uncounted: 1, shared_bytes: 0, unfilled_inodes: 0, unindexed: 0 };

    /// Returns the totals of one file.
    pub fn of_file(bytes: u64, shared_bytes: u64) -> Self {
        Self { bytes: bytes.cast_signed(), shared_bytes: shared_bytes.cast_signed(), files: 1, ..Self::default() }
    }

    /// Returns true if a walk has yet to visit some directories.
    pub fn needs_walk(&self) -> bool {
        self.uncounted != 0 || self.unindexed != 0
    }

    /// Returns the numbers for users. A sum may be negative for a moment, because changes are added in any order.
    pub fn to_usage(self) -> Usage {
        let shown = |sum: i64| if sum < WRAPPED_BELOW { sum.cast_unsigned() } else { sum.max(0).cast_unsigned() };
        let [bytes, files, directories] = [self.bytes, self.files, self.directories].map(shown);
        let [shared_bytes, unfilled_inodes] = [self.shared_bytes, self.unfilled_inodes].map(shown);
        let is_complete = self.uncounted == 0;
        Usage { bytes, files, directories, is_complete, unnamed_bytes: 0, shared_bytes, unfilled_inodes }
    }

    /// The sums wrap around, so that they are right again when huge sparse files are gone.
    fn combine(self, other: Self, combine: fn(i64, i64) -> i64) -> Self {
        Self {
            bytes: combine(self.bytes, other.bytes),
            files: combine(self.files, other.files),
            directories: combine(self.directories, other.directories),
            uncounted: combine(self.uncounted, other.uncounted),
            shared_bytes: combine(self.shared_bytes, other.shared_bytes),
            unfilled_inodes: combine(self.unfilled_inodes, other.unfilled_inodes),
            unindexed: combine(self.unindexed, other.unindexed),
        }
    }
}

impl Add for Totals {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.combine(other, i64::wrapping_add)
    }
}

impl Sub for Totals {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        self.combine(other, i64::wrapping_sub)
    }
}

impl UsageRecord {
    /// Returns the record that counts in a subtree with this `counted_since`: the stored one, or else an empty one.
    pub fn valid_since(stored: Option<Self>, since: u64) -> Self {
        stored.filter(|record| record.since >= since).unwrap_or(Self { since, ..Self::default() })
    }

    /// Returns the numbers for users, if the directory is the root of a subtree.
    pub fn usage_of_root(&self) -> Usage {
        Usage { unnamed_bytes: self.unnamed_bytes, ..self.totals().to_usage() }
    }

    /// Returns the totals of the directory and of all directories below it.
    pub fn totals(&self) -> Totals {
        let itself = Totals { directories: 1, uncounted: i64::from(!self.is_counted), ..Totals::default() };
        itself + self.own.unwrap_or_default() + self.below.unwrap_or_default() + self.in_origin.unwrap_or_default()
    }
}

impl Usage {
    /// Returns the number of files and directories below the directory, which a quota limits.
    pub fn inodes(&self) -> u64 {
        self.files.saturating_add(self.directories.saturating_sub(1))
    }
}

impl Quota {
    /// Returns true if the quota has a limit.
    pub fn is_set(&self) -> bool {
        *self != Self::default()
    }

    /// Returns the used parts of the limits for bytes and for inodes, as far as the quota has these limits.
    pub fn shares(&self, usage: &Usage) -> [Option<f64>; 2] {
        let share = |limit: u64, used: u64| (limit > 0).then(|| used as f64 / limit as f64);
        [share(self.bytes, usage.bytes), share(self.files, usage.inodes())]
    }
}

impl ReachedLimits {
    /// Returns true if one of the limits is reached.
    pub fn is_any(&self) -> bool {
        self.bytes || self.files || self.unnamed_bytes
    }
}
