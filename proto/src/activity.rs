//! Sums of the figures in the reports about activity.

use std::ops::AddAssign;

use crate::mon::{WaitTimes, Work};

/// The names of the causes for which a request waits at a rank.
pub const WAIT_CAUSES: [&str; 6] = ["queue", "fetch", "recall", "commit", "move", "other"];
/// Bytes of data that are about as much work as one request.
const BYTES_PER_REQUEST: f64 = 65_536.0;

/// Returns a number by which clients with many requests and clients with many bytes can be compared.
pub fn weight(requests: f64, bytes: f64) -> f64 {
    requests + bytes / BYTES_PER_REQUEST
}

impl WaitTimes {
    /// Returns the microseconds in the order of [`WAIT_CAUSES`].
    pub fn micros(&self) -> [u64; 6] {
        [
            self.queue_micros,
            self.fetch_micros,
            self.recall_micros,
            self.commit_micros,
            self.move_micros,
            self.other_micros,
        ]
    }
}

impl From<[u64; 6]> for WaitTimes {
    fn from([queue_micros, fetch_micros, recall_micros, commit_micros, move_micros, other_micros]: [u64; 6]) -> Self {
        Self { queue_micros, fetch_micros, recall_micros, commit_micros, move_micros, other_micros }
    }
}

impl AddAssign for WaitTimes {
    fn add_assign(&mut self, other: Self) {
        *self = std::array::from_fn(|cause| self.micros()[cause].saturating_add(other.micros()[cause])).into();
    }
}

impl AddAssign for Work {
    fn add_assign(&mut self, other: Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.read_bytes = self.read_bytes.saturating_add(other.read_bytes);
        self.written_bytes = self.written_bytes.saturating_add(other.written_bytes);
    }
}
