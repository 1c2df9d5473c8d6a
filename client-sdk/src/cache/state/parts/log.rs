//! Log of the changes in one subtree that the rank has not acknowledged (R38).
//!
//! The close of a file whose data are on their way to objects puts a *barrier* into the log (R41). Later entries are
//! *held*: they are not sent before the report of the file's size. So that report has to go *ahead* of them. The copy
//! needs its changes acknowledged in their own order, and therefore a *stand-in* without effect takes the place of each
//! report. `order.rs` has the changes that amend an entry, and the entries that overtake held ones. These become durable
//! for the copy as *companions* of an earlier entry.

mod entry;
mod order;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use pando_mds_core::api::BatchId;
use pando_mds_core::leases::MAX_LOG_ENTRIES;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::{LogDurable, LogEntry, Placement};
use pando_proto::{Ino, ShardId};

use self::entry::{Entry, subject_of};

/// Entries leave without delay when they have so many bytes.
const GROUP_BYTES: usize = 512 << 10;

/// A closed file whose data are not reported yet.
struct Barrier {
    ino: Ino,
    /// The last entry before the close.
    closed_at: BatchId,
    /// The reservation of the last buffer before the close.
    reservation: BatchId,
    /// The reports of the buffers that are written. They wait for the earlier barriers.
    reports: Vec<Entry>,
    /// No further report follows.
    is_complete: bool,
}

/// The effects of an acknowledgement on the copy.
#[derive(Debug, Default, PartialEq)]
pub(in crate::cache) struct Acknowledged {
    /// The changes that are durable, in their order.
    pub batches: Vec<BatchId>,
    /// The files whose placement was asked for, each with the answer. An answer may have been lost with a stream.
    pub placements: Vec<(Ino, Option<Placement>)>,
}

/// The client's side of a log.
#[derive(Default)]
pub(in crate::cache) struct Log {
    /// The entries after `position` whose order is final.
    released: VecDeque<Entry>,
    /// The entries that wait for barriers.
    held: VecDeque<Entry>,
    barriers: VecDeque<Barrier>,
    /// The number of the newest report whose barrier has ended.
    last_report: BatchId,
    /// The position up to which the log is durable.
    position: u64,
    /// The number of released entries that were sent on the present stream.
    sent: usize,
    /// The number of released entries that were sent on any stream. The rank may have run them.
    ever_sent: usize,
    /// A held entry may have become able to overtake others.
    has_new_overtakers: bool,
    /// The entries that reserve objects, and are not durable.
    open_reservations: BTreeSet<BatchId>,
    /// The memory of all entries.
    bytes: usize,
    /// The memory of the released entries that were not sent.
    unsent_bytes: usize,
    /// The unused inode numbers by shard.
    inos: BTreeMap<ShardId, Range<u64>>,
    /// The shards in which the rank wants new inodes (R82).
    placement: pando_mds_core::Placement,
    /// The shards for which an entry asks for inode numbers.
    awaited_inos: BTreeSet<ShardId>,
    /// The files whose objects must not be used until the rank has answered this entry with their placement.
    awaited_placements: BTreeMap<Ino, AwaitedPlacement>,
}

/// A request for the placement of a file.
#[derive(Clone, Copy, Debug)]
struct AwaitedPlacement {
    batch: BatchId,
    /// The changes that wait for the answer keep this many bytes at the start of the objects. The rest reads as zeros.
    /// `None` if the request is ahead of the held entries.
    kept_bytes: Option<u64>,
}

/// Returns the entry that asks for the placement of a file. The entry changes nothing, also if the file is gone.
fn get_placement(ino: Ino) -> LogEntry {
    LogEntry { action: Some(Action::GetPlacement(ino.0)), ..LogEntry::default() }
}

impl Log {
    pub fn position(&self) -> u64 {
        self.position
    }

    pub fn len(&self) -> usize {
        self.released.len() + self.held.len()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns true if entries wait for the rank, and not only for barriers.
    pub fn awaits_rank(&self) -> bool {
        !self.released.is_empty()
    }

    pub fn has_unsent(&self) -> bool {
        self.sent < self.released.len()
    }

    pub fn unsent_len(&self) -> usize {
        self.released.len() - self.sent
    }

    /// Returns true if so many entries can be sent that they need not wait for further ones.
    pub fn has_full_group(&self) -> bool {
        self.unsent_bytes >= GROUP_BYTES
    }

    /// Returns the shards in which the rank wants new inodes.
    pub fn shard_placement(&self) -> &pando_mds_core::Placement {
        &self.placement
    }

    /// Returns the number for the next new inode in a shard.
    pub fn next_ino(&self, shard: ShardId) -> Option<u64> {
        self.inos.get(&shard)?.clone().next()
    }

    /// Forgets the unused inode numbers, because the rank has closed the log since it gave them.
    pub fn forget_inos(&mut self) {
        self.inos.clear();
    }

    pub fn awaits_inos(&self, shard: ShardId) -> bool {
        self.awaited_inos.contains(&shard)
    }

    pub fn awaits_any_inos(&self) -> bool {
        !self.awaited_inos.is_empty()
    }

    /// Returns true if the objects of a file must not be used yet.
    pub fn awaits_placement(&self, ino: Ino) -> bool {
        self.awaited_placements.contains_key(&ino)
    }

    /// If a barrier holds the request for the placement of a file, returns how many bytes of its objects are still valid.
    pub fn kept_bytes_if_held(&self, ino: Ino) -> Option<u64> {
        self.awaited_placements.get(&ino).filter(|awaited| self.holds_up_to(awaited.batch))?.kept_bytes
    }

    /// Returns true if all changes up to this number are durable.
    pub fn is_durable(&self, batch: BatchId) -> bool {
        let first = self.released.iter().chain(&self.held).find(|entry| !entry.is_ahead);
        first.is_none_or(|entry| entry.batch > batch)
    }

    /// Returns true if a reservation is durable, also if it has overtaken entries that are not.
    pub fn is_reserved(&self, reservation: BatchId) -> bool {
        !self.open_reservations.contains(&reservation)
    }

    /// Returns true if the entry with this number has gone ahead, and is not durable yet.
    pub fn has_ahead(&self, batch: BatchId) -> bool {
        batch > BatchId(0) && self.released.iter().any(|entry| entry.is_ahead && entry.batch == batch)
    }

    /// Returns true if a file that was closed before the change after this number has unreported data.
    pub fn has_barrier_up_to(&self, batch: BatchId) -> bool {
        self.barriers.front().is_some_and(|barrier| barrier.closed_at <= batch)
    }

    /// Returns the number of the newest report whose barrier has ended.
    pub fn last_report(&self) -> BatchId {
        self.last_report
    }

    /// Returns true if a barrier holds an entry up to this number.
    pub fn holds_up_to(&self, batch: BatchId) -> bool {
        self.held.front().is_some_and(|entry| entry.batch <= batch)
    }

    pub fn has_barrier_of(&self, ino: Ino) -> bool {
        self.barriers.iter().any(|barrier| barrier.ino == ino)
    }

    /// Returns true if a report about the data of a file, or its separation, is not released yet. These entries may leave
    /// the inode as it is.
    pub fn holds_report_of(&self, ino: Ino) -> bool {
        let mut waiting = self.held.iter().chain(self.barriers.iter().flat_map(|barrier| &barrier.reports));
        waiting.any(|entry| match &entry.message.action {
            Some(Action::ObjectsWritten(report)) => report.ino == ino.0,
            Some(Action::LeaseFile(file)) => *file == ino.0,
            _ => false,
        })
    }

    /// Returns true if a held entry changes the attributes of an inode.
    pub fn holds_change_of(&self, ino: Ino) -> bool {
        self.held.iter().any(|entry| subject_of(&entry.message) == Some(ino))
    }

    /// Appends an entry. [`release`](Self::release) has to follow, as after each of the calls below.
    pub fn append(&mut self, batch: BatchId, message: LogEntry) {
        // The entry has used the next inode number of its shard.
        if let Some(inos) = self.inos.get_mut(&Ino(message.new_ino).shard()).filter(|_| message.new_ino != 0) {
            inos.start += 1;
        }
        match message.action {
            Some(Action::TakeInos(shard)) => {
                self.awaited_inos.insert(ShardId(shard as u16));
            }
            Some(Action::ReserveObjects(_)) => {
                self.open_reservations.insert(batch);
                self.has_new_overtakers = true;
            }
            _ => {}
        }
        let entry = Entry::new(batch, message);
        self.bytes += entry.bytes;
        self.held.push_back(entry);
    }

    /// Appends a request for the placement of a file, after a change that keeps the first `kept_bytes` of its objects.
    pub fn request_placement(&mut self, batch: BatchId, ino: Ino, kept_bytes: u64) {
        // The shortest truncate that waits for its answer decides.
        let kept_so_far = self.awaited_placements.get(&ino).and_then(|awaited| awaited.kept_bytes);
        let kept_bytes = Some(kept_bytes.min(kept_so_far.unwrap_or(u64::MAX)));
        self.awaited_placements.insert(ino, AwaitedPlacement { batch, kept_bytes });
        self.append(batch, get_placement(ino));
        self.has_new_overtakers = true;
    }

    /// Repeats a request for a placement ahead of the held entries, because a barrier may wait for the answer.
    pub fn repeat_placement_request(&mut self, batch: BatchId, ino: Ino) {
        self.awaited_placements.insert(ino, AwaitedPlacement { batch, kept_bytes: None });
        let entry = self.entry_ahead(batch, get_placement(ino));
        self.push_released(entry);
    }

    /// Adds a change of the file `ino` ahead of the held entries. The change must not depend on them, nor they on it.
    pub fn append_ahead(&mut self, batch: BatchId, ino: Ino, message: LogEntry) {
        let entry = self.entry_ahead(batch, message);
        self.push_released(entry);
        // The stand-in takes the place of the entry in the order of the copy.
        self.append(batch, get_placement(ino));
    }

    /// Adds the report that the buffer with this reservation is in objects.
    pub fn append_report(&mut self, batch: BatchId, ino: Ino, reservation: BatchId, message: LogEntry) {
        let awaits_it = |barrier: &Barrier| barrier.ino == ino && barrier.reservation >= reservation;
        // A report that no barrier awaits is an entry like all others.
        let Some(index) = self.barriers.iter().position(awaits_it) else { return self.append(batch, message) };
        let report = self.entry_ahead(batch, message);
        let barrier = &mut self.barriers[index];
        barrier.reports.push(report);
        barrier.is_complete = barrier.reservation == reservation;
        self.append(batch, get_placement(ino));
    }

    /// Holds the entries after `closed_at` until the buffer with this reservation is reported.
    pub fn add_barrier(&mut self, ino: Ino, reservation: BatchId, closed_at: BatchId) {
        // A further close without new data needs no further barrier.
        if !self.barriers.iter().rev().any(|barrier| barrier.reservation == reservation) {
            self.barriers.push_back(Barrier { ino, closed_at, reservation, reports: Vec::new(), is_complete: false });
        }
    }

    /// Stops waiting for the data of a file, because they were discarded.
    pub fn cancel_barriers(&mut self, ino: Ino) {
        for barrier in self.barriers.iter_mut().filter(|barrier| barrier.ino == ino) {
            barrier.is_complete = true;
        }
    }

    fn entry_ahead(&mut self, batch: BatchId, message: LogEntry) -> Entry {
        let entry = Entry { is_ahead: true, ..Entry::new(batch, message) };
        self.bytes += entry.bytes;
        entry
    }

    fn push_released(&mut self, entry: Entry) {
        self.unsent_bytes += entry.bytes;
        self.released.push_back(entry);
    }

    /// Releases the entries that no barrier holds. `is_in_flight` tells if an empty file has data on their way to objects.
    /// Returns true if a barrier has ended.
    pub fn release(&mut self, is_in_flight: impl Fn(Ino) -> bool) -> bool {
        let mut has_ended_barrier = false;
        loop {
            while let Some(entry) = self.pop_held(&is_in_flight) {
                self.push_released(entry);
            }
            // Barriers end in the order of their closes, also if a later file is written first.
            if !self.barriers.front().is_some_and(|barrier| barrier.is_complete) {
                if std::mem::take(&mut self.has_new_overtakers) || has_ended_barrier {
                    self.release_overtakers(&is_in_flight);
                }
                return has_ended_barrier;
            }
            // The reports go first. The next round releases the entries that this barrier has held.
            for report in self.barriers.pop_front().into_iter().flat_map(|barrier| barrier.reports) {
                self.last_report = self.last_report.max(report.batch);
                self.push_released(report);
            }
            has_ended_barrier = true;
        }
    }

    /// Takes the first held entry, if it may pass the barriers.
    fn pop_held(&mut self, is_in_flight: impl Fn(Ino) -> bool) -> Option<Entry> {
        let entry = self.held.front()?;
        let may_pass = match entry.message.action {
            _ if self.barriers.front().is_none_or(|barrier| entry.batch <= barrier.closed_at) => true,
            // A request for inode numbers changes no file, and a call may wait for its answer.
            Some(Action::TakeInos(_)) => true,
            // A stand-in must not become durable before the report for which it stands.
            Some(Action::GetPlacement(_)) => {
                !self.barriers.iter().flat_map(|barrier| &barrier.reports).any(|report| report.batch == entry.batch)
            }
            // The objects of many files are written at the same time. These files stay empty until their turn.
            _ => subject_of(&entry.message).is_some_and(is_in_flight),
        };
        if may_pass { self.held.pop_front() } else { None }
    }

    /// Returns the next entries to send, and counts them as sent.
    pub fn next_group(&mut self) -> Option<Vec<LogEntry>> {
        let mut group = Vec::with_capacity(self.unsent_len().min(MAX_LOG_ENTRIES));
        let mut bytes = 0;
        for entry in self.released.range(self.sent..).take(MAX_LOG_ENTRIES) {
            // The largest entry beside a full group would exceed the size of a request.
            if !group.is_empty() && bytes + entry.bytes > GROUP_BYTES {
                break;
            }
            bytes += entry.bytes;
            group.push(entry.message.clone());
        }
        self.sent += group.len();
        self.ever_sent = self.ever_sent.max(self.sent);
        self.unsent_bytes = self.unsent_bytes.saturating_sub(bytes);
        (!group.is_empty()).then_some(group)
    }

    /// Counts all entries as not sent, for a new stream.
    pub fn rewind(&mut self) {
        self.sent = 0;
        self.unsent_bytes = self.released.iter().map(|entry| entry.bytes).sum();
    }

    /// Removes the entries that are durable.
    pub fn acknowledge(&mut self, ack: &LogDurable) -> Acknowledged {
        if let Some(advice) = &ack.advice {
            let shard = |number: &u32| ShardId(*number as u16);
            self.placement.fill_shard = advice.fill_shard.as_ref().map(shard);
            self.placement.crowded = std::sync::Arc::new(advice.crowded.iter().map(shard).collect());
        }
        let mut acknowledged = Acknowledged::default();
        while self.position < ack.position
            && let Some(entry) = self.released.pop_front()
        {
            self.position += 1;
            self.sent = self.sent.saturating_sub(1);
            self.ever_sent = self.ever_sent.saturating_sub(1);
            self.bytes -= entry.bytes;
            // For the copy, an entry that went ahead becomes durable with its stand-in, or as a companion.
            if !entry.is_ahead {
                acknowledged.batches.extend(entry.batches());
            }
            // An acknowledgement has the answer to its last entry only.
            let is_answered = self.position == ack.position;
            match entry.message.action {
                Some(Action::TakeInos(shard)) => {
                    let shard = ShardId(shard as u16);
                    self.awaited_inos.remove(&shard);
                    if is_answered {
                        self.inos.insert(shard, ack.first_ino..ack.end_ino);
                    }
                }
                Some(Action::ReserveObjects(_)) => {
                    self.open_reservations.remove(&entry.batch);
                }
                // Only the newest request for a file counts. Stand-ins and earlier requests end no wait.
                Some(Action::GetPlacement(ino))
                    if self.awaited_placements.get(&Ino(ino)).is_some_and(|awaited| awaited.batch == entry.batch) =>
                {
                    self.awaited_placements.remove(&Ino(ino));
                    acknowledged.placements.push((Ino(ino), ack.placement.filter(|_| is_answered)));
                }
                _ => {}
            }
        }
        acknowledged
    }

    /// Returns the entries that are not durable, in their order, each with the numbers of its changes in the copy.
    pub fn into_changes(self) -> impl Iterator<Item = (Vec<BatchId>, LogEntry)> {
        let in_order = self.released.into_iter().chain(self.held).filter(|entry| !entry.is_ahead);
        in_order.map(|entry| (entry.batches().collect(), entry.message))
    }
}

#[cfg(test)]
mod tests;
