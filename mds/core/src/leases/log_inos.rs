//! The inode numbers of one shard that a log may still use (R20, R36).

use std::ops::Range;

use bytes::Bytes;
use pando_proto::mds::LogRecord;

use super::MAX_SKIPPED_RANGES;
use crate::store::inode::encode;

/// See the [module](self). A log uses its numbers in order, unless one entry overtakes another (R41).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogInos {
    /// The numbers above all that the log has used.
    rest: Range<u64>,
    /// The lower numbers that the log has left out, in ascending order. No range is empty.
    skipped: Vec<Range<u64>>,
}

impl LogInos {
    /// Returns the numbers of a range, which are all unused.
    pub fn new(inos: Range<u64>) -> Self {
        Self { rest: inos, skipped: Vec::new() }
    }

    /// Returns the numbers in a `w/` record.
    pub fn of_record(record: &LogRecord) -> Self {
        let below = |distance: u64| record.next_ino.saturating_sub(distance);
        let skipped = record.skipped_inos.as_chunks().0.iter().map(|&[start, end]| below(start)..below(end)).collect();
        Self { rest: record.next_ino..record.end_ino, skipped }
    }

    /// Encodes the `w/` record of a log at this position.
    pub fn to_record(&self, position: u64) -> Bytes {
        let Range { start: next_ino, end: end_ino } = self.rest;
        let distances = self.skipped.iter().flat_map(|range| [next_ino - range.start, next_ino - range.end]);
        encode(&LogRecord { position, next_ino, end_ino, skipped_inos: distances.collect() })
    }

    /// Returns true if the log may use a number.
    pub fn contains(&self, ino: u64) -> bool {
        self.rest.contains(&ino) || self.skipped.iter().any(|range| range.contains(&ino))
    }

    /// Notes that the log has used a number. A log that leaves out too many ranges loses the lowest one.
    pub fn take(&mut self, ino: u64) {
        if self.rest.contains(&ino) {
            if self.rest.start < ino {
                self.skipped.push(self.rest.start..ino);
            }
            self.rest.start = ino + 1;
        } else if let Some(index) = self.skipped.iter().position(|range| range.contains(&ino)) {
            let Range { start, end } = self.skipped[index];
            let parts = [start..ino, ino + 1..end].into_iter().filter(|part| !part.is_empty());
            self.skipped.splice(index..=index, parts);
        }
        if self.skipped.len() > MAX_SKIPPED_RANGES {
            self.skipped.remove(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::pipeline::redo::decode_record;

    #[test]
    fn r20_each_number_can_be_used_once_in_any_order_also_after_a_takeover() {
        let mut inos = LogInos::new(100..110);
        let mut unused = Vec::from_iter(100..110);
        for ino in [104, 108, 102, 100, 109, 101, 107] {
            inos.take(ino);
            unused.retain(|other| *other != ino);
            inos = LogInos::of_record(&decode_record(&inos.to_record(7)).unwrap());
            assert_eq!(Vec::from_iter((0..200).filter(|ino| inos.contains(*ino))), unused);
        }
    }

    #[test]
    fn i8_a_log_that_leaves_out_too_many_ranges_loses_the_lowest() {
        let mut inos = LogInos::new(0..10_000);
        for step in 0..=MAX_SKIPPED_RANGES as u64 {
            inos.take(2 * step + 1);
        }
        assert!(!inos.contains(0) && inos.contains(2));
    }
}
