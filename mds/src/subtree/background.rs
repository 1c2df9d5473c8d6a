//! States of the work that runs beside the turns of the actor: inode numbers, spills and purges.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use pando_proto::mds::PurgeRecord;
use pando_proto::{Ino, ShardId};
use rustc_hash::FxHashMap;

/// Purges that run at once.
const MAX_PURGES: usize = 16;
/// Purges that run at once while operations wait for them. A placement group that is down then delays no other file.
const MAX_URGENT_PURGES: usize = 256;

/// Requests to the mons for inode numbers (R20).
#[derive(Default)]
pub(super) struct InoRequests {
    /// Shards for which a range of numbers was requested.
    pub in_flight: BTreeSet<ShardId>,
    /// Shards in which inodes are created.
    pub used: BTreeSet<ShardId>,
}

/// A file whose inline body is being moved to objects (R24).
pub(super) struct Spill {
    pub layout: PurgeRecord,
    pub body: Bytes,
}

/// All files whose inline bodies are being moved to objects.
pub(super) type Spills = BTreeMap<Ino, Spill>;

/// Purges that run or wait. The queue is as long as the list of `p/` records in the pool.
#[derive(Default)]
pub(super) struct Purges {
    /// Files for which operations wait, or will wait. They are purged first.
    urgent: VecDeque<(Ino, PurgeRecord)>,
    records: FxHashMap<Ino, PurgeRecord>,
    /// Order of `records`. Files that have become urgent are skipped.
    waiting: VecDeque<Ino>,
    running: usize,
}

impl Purges {
    pub fn add(&mut self, ino: Ino, record: PurgeRecord) {
        self.records.insert(ino, record);
        self.waiting.push_back(ino);
    }

    /// Adds a purge for which operations wait, or will wait.
    pub fn add_urgent(&mut self, ino: Ino, record: PurgeRecord) {
        self.urgent.push_back((ino, record));
    }

    /// Makes a purge urgent that waits.
    pub fn prioritize(&mut self, ino: Ino) {
        if let Some(record) = self.records.remove(&ino) {
            self.urgent.push_back((ino, record));
        }
    }

    /// Returns the next purge to start, and counts it as running.
    pub fn start_next(&mut self) -> Option<(Ino, PurgeRecord)> {
        let next = self.next();
        self.running += usize::from(next.is_some());
        next
    }

    fn next(&mut self) -> Option<(Ino, PurgeRecord)> {
        if self.running < MAX_URGENT_PURGES
            && let Some(urgent) = self.urgent.pop_front()
        {
            return Some(urgent);
        }
        while self.running < MAX_PURGES {
            let ino = self.waiting.pop_front()?;
            if let Some(record) = self.records.remove(&ino) {
                return Some((ino, record));
            }
        }
        None
    }

    /// A purge has ended.
    pub fn ended(&mut self) {
        self.running -= 1;
    }
}
