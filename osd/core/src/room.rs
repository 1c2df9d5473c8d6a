//! Bytes that a primary may still accept, between two looks at its disk (I9).

use pando_proto::osd::Fullness;

/// The bytes that are left until a disk is full, and until it is exhausted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// The bytes until writes of objects are refused.
    pub until_full: u64,
    /// The bytes until batches are refused too.
    pub until_exhausted: u64,
}

impl Room {
    /// The room of a store whose size is not known.
    pub const UNLIMITED: Self = Self { until_full: u64::MAX, until_exhausted: u64::MAX };

    /// Returns the fullness of a disk with this room.
    pub fn fullness(self) -> Fullness {
        match self {
            Self { until_exhausted: 0, .. } => Fullness::Exhausted,
            Self { until_full: 0, .. } => Fullness::Full,
            _ => Fullness::NotFull,
        }
    }

    pub(crate) fn spend(&mut self, bytes: u64) {
        self.until_full = self.until_full.saturating_sub(bytes);
        self.until_exhausted = self.until_exhausted.saturating_sub(bytes);
    }
}
