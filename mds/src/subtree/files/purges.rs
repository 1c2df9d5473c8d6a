//! Purges: deletion of the objects of unlinked and truncated files (I7, R22, R23).
//!
//! 1. An operation commits a record `p/`. The purge is queued when the record is durable, or when a takeover finds it.
//! 2. A task truncates and deletes the objects, and repeats each request until it succeeds.
//! 3. The record is deleted, and the operations that wait for the file run again.
//!
//! A takeover reads all these records. So operations wait before they add a purge to a long queue (R86).
//!
//! [`Purges`] takes events, and returns the effects that the actor has to carry out.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use pando_proto::Ino;
use pando_proto::mds::PurgeRecord;
use pando_proto::osd::TrimKind;
use rustc_hash::{FxHashMap, FxHashSet};

/// Purges that run at once.
const MAX_PURGES: usize = 16;
/// Purges that run at once while operations wait for them. A placement group that is down then delays no other file.
const MAX_URGENT_PURGES: usize = 256;
/// The queue is long from one purge for so many bytes of the rank's cache on, and from this many purges in any case.
const CACHE_BYTES_PER_PURGE: u64 = 64 << 10;
const LONG_QUEUE: u64 = 8192;
/// The period of the timer. An operation waits for a place in the queue for at most two periods.
pub(in crate::subtree) const HOLD_PERIOD: Duration = Duration::from_secs(1);

/// An event that starts or ends purges.
pub(in crate::subtree) enum PurgeEvent {
    /// The actor has started after a takeover.
    Resume,
    /// The record `p/` of a file is durable.
    Durable {
        ino: Ino,
        record: PurgeRecord,
        /// The file still exists: operations wait for the purge, or will.
        is_blocked: bool,
    },
    /// An operation waits for this file, which may have a purge in the queue.
    Awaited(Ino),
    /// All objects of the purge are deleted, or already have a newer generation.
    Ended(Ino),
    /// An operation waits for a place in the queue.
    Held,
    /// The time of [`PurgeEffect::StartTimer`] is over.
    Timer,
}

/// Work of the actor that follows from an event of the purges.
#[derive(Debug, PartialEq)]
pub(in crate::subtree) enum PurgeEffect {
    /// Send the [`trims`] of a record, and report [`PurgeEvent::Ended`].
    Start(Ino, PurgeRecord),
    /// Commit the deletion of the record `p/`, which unblocks the file.
    DeleteRecord(Ino),
    /// Release the replies that wait until the objects of the file are truncated.
    ReleaseReplies(Ino),
    /// Run the operations again that wait for the file.
    WakeInode(Ino),
    /// Let so many of the operations go on that wait for a place in the queue.
    Admit(usize),
    /// Report [`PurgeEvent::Timer`] after [`HOLD_PERIOD`].
    StartTimer,
}

/// The operations that wait for a place in the queue, during one period of the timer.
#[derive(Default)]
struct Hold {
    waiting: usize,
    /// So many of them have waited since before this period. They go on at its end.
    overdue: usize,
    /// A purge has ended in this period.
    has_moved: bool,
}

impl Hold {
    /// Admits at most so many of the operations that have waited longest.
    fn admit(&mut self, count: usize) -> Option<PurgeEffect> {
        let count = count.min(self.waiting);
        self.waiting -= count;
        self.overdue = self.overdue.saturating_sub(count);
        (count > 0).then_some(PurgeEffect::Admit(count))
    }
}

/// Purges that run or wait. The queue is as long as the list of `p/` records in the pool.
#[derive(Default)]
pub(in crate::subtree) struct Purges {
    /// Files for which operations wait, or will wait. They are purged first.
    urgent: VecDeque<(Ino, PurgeRecord)>,
    /// Purges that wait and are not urgent. The map is only used for lookups, so its order has no effect.
    records: FxHashMap<Ino, PurgeRecord>,
    /// Order of `records`. Files that have become urgent are skipped.
    waiting: VecDeque<Ino>,
    /// Number of purges that have started and not ended.
    running: usize,
    /// The urgent ones among them.
    running_urgent: FxHashSet<Ino>,
    /// Number of purges whose records are not durable yet.
    expected: usize,
    /// Operations wait for a place from so many queued purges on.
    long_queue: usize,
    /// `None` while no timer runs.
    hold: Option<Hold>,
    /// No purge has ended in a whole period of the timer. Nobody waits until the queue moves again.
    is_stalled: bool,
}

impl Purges {
    /// Creates the empty queue of a subtree, on a rank with this budget for its cache.
    pub fn new(cache_bytes: u64) -> Self {
        Self { long_queue: (cache_bytes / CACHE_BYTES_PER_PURGE).clamp(1, LONG_QUEUE) as usize, ..Self::default() }
    }

    /// Returns whether an operation that adds a purge has to wait for a place in the queue.
    pub fn is_crowded(&self) -> bool {
        !self.is_stalled && self.is_long()
    }

    fn is_long(&self) -> bool {
        self.expected + self.urgent.len() + self.records.len() >= self.long_queue
    }

    /// Takes places for purges that [`PurgeEvent::Durable`] brings later.
    pub fn expect(&mut self, count: usize) {
        self.expected += count;
    }

    /// Queues a purge that is not urgent. The purge starts with a later event.
    pub fn queue(&mut self, ino: Ino, record: PurgeRecord) {
        self.records.insert(ino, record);
        self.waiting.push_back(ino);
    }

    /// Handles an event. The caller carries out the effects in their order, before the next event.
    #[must_use]
    pub fn handle(&mut self, event: PurgeEvent) -> Vec<PurgeEffect> {
        let mut effects = Vec::new();
        self.expected = self.expected.saturating_sub(usize::from(matches!(event, PurgeEvent::Durable { .. })));
        match event {
            PurgeEvent::Resume => {}
            PurgeEvent::Durable { ino, record, is_blocked: true } => self.urgent.push_back((ino, record)),
            PurgeEvent::Durable { ino, record, is_blocked: false } => self.queue(ino, record),
            PurgeEvent::Awaited(ino) => {
                if let Some(record) = self.records.remove(&ino) {
                    self.urgent.push_back((ino, record));
                }
            }
            PurgeEvent::Ended(ino) => {
                self.running -= 1;
                // Operations on the file may run before the deletion of `p/` is durable. Objects that are granted from
                // now on are in a later batch of the same shard, and the file moves to another subtree only after the
                // deletion.
                effects.push(PurgeEffect::DeleteRecord(ino));
                effects.push(PurgeEffect::ReleaseReplies(ino));
                effects.push(PurgeEffect::WakeInode(ino));
                let was_urgent = self.running_urgent.remove(&ino);
                // Urgent purges pass the others, which may still be stuck.
                self.is_stalled &= was_urgent && self.is_long();
                if let Some(hold) = &mut self.hold {
                    hold.has_moved = true;
                    // One purge takes the place of another, so a queue that is too long already stops nobody.
                    effects.extend(hold.admit(1));
                }
            }
            PurgeEvent::Held => {
                effects.extend(self.hold.is_none().then_some(PurgeEffect::StartTimer));
                self.hold.get_or_insert_default().waiting += 1;
            }
            PurgeEvent::Timer => {
                let mut hold = self.hold.take().unwrap_or_default();
                // People have to be able to remove files while a placement group is down.
                self.is_stalled = !hold.has_moved && hold.waiting > 0;
                effects.extend(hold.admit(if self.is_stalled { hold.waiting } else { hold.overdue }));
                if hold.waiting > 0 {
                    self.hold = Some(Hold { overdue: hold.waiting, has_moved: false, ..hold });
                    effects.push(PurgeEffect::StartTimer);
                }
            }
        }
        while let Some((ino, record)) = self.take_next() {
            self.running += 1;
            effects.push(PurgeEffect::Start(ino, record));
        }
        effects
    }

    /// Takes the next purge that the limits allow. Urgent purges count against both limits.
    fn take_next(&mut self) -> Option<(Ino, PurgeRecord)> {
        if self.running < MAX_URGENT_PURGES
            && let Some(urgent) = self.urgent.pop_front()
        {
            self.running_urgent.insert(urgent.0);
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
}

/// A request to an OSD that truncates or deletes objects of a file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Trim {
    pub kind: TrimKind,
    /// Index of the object in the file.
    pub index: u64,
    /// New size of a truncated object, in bytes.
    pub offset: u64,
}

/// Returns the requests that delete the data of a file from `record.from` on. The object size must not be 0.
///
/// The cost depends on the placement groups and on the existing objects, not on `max_size`, so that a sparse file does
/// not delay other purges and is not blocked for long (R23). For that, `first_index_per_pg` returns the first object in
/// each placement group, if a range has more objects than there are groups.
pub(crate) fn trims(
    record: PurgeRecord,
    first_index_per_pg: impl FnOnce(Range<u64>) -> Option<Vec<u64>>,
) -> impl Iterator<Item = Trim> {
    // If the new end of the file is inside an object, this object is truncated.
    let offset = record.from % record.object_size;
    let truncate =
        (offset > 0).then(|| Trim { kind: TrimKind::Truncate, index: record.from / record.object_size, offset });
    // All later objects are deleted.
    let deleted = record.from.div_ceil(record.object_size)..record.max_size.div_ceil(record.object_size);
    let deletes: Box<dyn Iterator<Item = (TrimKind, u64)>> = match first_index_per_pg(deleted.clone()) {
        Some(indexes) => Box::new(indexes.into_iter().map(|index| (TrimKind::DeleteFrom, index))),
        None => Box::new(deleted.map(|index| (TrimKind::Delete, index))),
    };
    truncate.into_iter().chain(deletes.map(|(kind, index)| Trim { kind, index, offset: 0 }))
}

#[cfg(test)]
mod tests;
