//! Undecided and recent entries of the log.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::message::Entry;
use crate::{Change, Position};

/// Decided entries that are kept for members that return soon.
const MAX_KEPT_ENTRIES: usize = 1024;
const MAX_KEPT_BYTES: usize = 1 << 20;
/// Larger buffers are most of the network frame that contains them, and do not stay long. So they are not copied.
const MAX_DETACHED_BYTES: usize = 256 << 10;

/// Consecutive entries: each follows the one before it.
#[derive(Default)]
pub(crate) struct Log {
    entries: VecDeque<(Entry, usize)>,
    bytes: usize,
}

impl Log {
    pub(crate) fn push(&mut self, entry: Entry) {
        if self.entries.back().is_some_and(|(last, _)| last.position != entry.previous) {
            self.clear();
        }
        let entry = detached(entry);
        let weight = entry.changes.iter().map(Change::weight).sum::<usize>() + 64;
        self.bytes += weight;
        self.entries.push_back((entry, weight));
    }

    /// Returns the memory that the entries take, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Removes old entries up to `decided`, the last write that all members hold.
    pub(crate) fn trim(&mut self, decided: u64) {
        while self.entries.len() > MAX_KEPT_ENTRIES || self.bytes > MAX_KEPT_BYTES {
            match self.entries.front() {
                Some((entry, weight)) if entry.position.seq <= decided => {
                    self.bytes -= weight;
                    self.entries.pop_front();
                }
                _ => return,
            }
        }
    }

    /// Returns the entries after `position`, or `None` if the log does not reach back to it.
    pub(crate) fn after(&self, position: Position) -> Option<Vec<Entry>> {
        let start = self.entries.iter().position(|(entry, _)| entry.previous == position)?;
        Some(self.entries.iter().skip(start).map(|(entry, _)| entry.clone()).collect())
    }

    /// Returns whether the log has all entries above `seq`; `tail` is the number of the last write.
    pub(crate) fn reaches_back_to(&self, seq: u64, tail: u64) -> bool {
        tail <= seq || self.entries.front().is_some_and(|(first, _)| first.position.seq <= seq + 1)
    }

    /// Returns the entries with numbers above `seq`.
    pub(crate) fn above(&self, seq: u64) -> impl Iterator<Item = &Entry> {
        let start = self.entries.partition_point(|(entry, _)| entry.position.seq <= seq);
        self.entries.range(start..).map(|(entry, _)| entry)
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }
}

/// Copies the buffers of an entry into one. Data from the network is a slice of its frame, which may have megabytes: a
/// few bytes kept here would keep the whole frame in memory.
fn detached(entry: Entry) -> Entry {
    let is_copied = |bytes: &Bytes| bytes.len() <= MAX_DETACHED_BYTES;
    let total = entry.changes.iter().flat_map(Change::buffers).filter(|bytes| is_copied(bytes)).map(Bytes::len).sum();
    let mut copies = BytesMut::with_capacity(total);
    let mut own = |bytes: &Bytes| {
        if !is_copied(bytes) {
            return bytes.clone();
        }
        copies.extend_from_slice(bytes);
        copies.split().freeze()
    };
    let changes = entry.changes.iter().map(|change| match change {
        Change::Put { key, value } => Change::Put { key: own(key), value: own(value) },
        Change::Delete { key } => Change::Delete { key: own(key) },
        Change::DeleteRange { start, end } => Change::DeleteRange { start: own(start), end: own(end) },
        Change::Write { object, offset, data, checksums } => {
            Change::Write { object: *object, offset: *offset, data: own(data), checksums: own(checksums) }
        }
        other => other.clone(),
    });
    Entry { changes: Arc::new(changes.collect()), ..entry }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_does_not_keep_the_frame_that_it_came_in() {
        let frame = Bytes::from(vec![7; 1 << 20]);
        let changes = vec![
            Change::Put { key: frame.slice(..5), value: frame.slice(5..100) },
            Change::Delete { key: frame.slice(100..109) },
        ];
        let entry = Entry { position: Position::default(), previous: Position::default(), changes: Arc::new(changes) };
        let mut log = Log::default();
        log.push(entry.clone());
        assert_eq!(log.entries[0].0, entry);
        drop(entry);
        assert!(frame.is_unique(), "the log has its own buffer");
    }
}
