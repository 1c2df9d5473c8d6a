//! Changes of the copy together with the log: new entries, acknowledgements and losses (R38, R42).

use pando_mds_core::api::{BatchId, Done, Outcome};
use pando_mds_core::leases::LeasedCopy;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::{LogDurable, LogEntry};
use pando_proto::{Ino, ShardId, SubtreeId};

use super::log::Log;
use super::losses::LossReason;
use super::state::State;
use super::types::Need;

/// The place of a new entry in the log.
#[derive(Clone, Copy)]
pub(super) enum Place {
    /// The entry follows all others.
    Last,
    /// The entry frees the space of this file, and overtakes the entries that wait for space (R61).
    Ahead(Ino),
    /// The entry reports that the buffer of this file with this reservation is in objects (R41).
    Report(Ino, BatchId),
}

impl State {
    /// Makes the change of a decided entry in the copy, and adds the entry to the log. The entry needs the leases on
    /// `dirs`.
    pub fn commit(
        &mut self,
        subtree: SubtreeId,
        dirs: &[Ino],
        entry: LogEntry,
        outcome: Outcome,
        place: Place,
    ) -> Outcome {
        let batch = BatchId(self.last_batch.0 + 1);
        let outcome = self.copy.commit(&entry, outcome, batch);
        if !matches!(outcome, Outcome::Done(Done { result: Ok(_), .. })) {
            return outcome;
        }
        for dir in dirs {
            self.leases.note_entry(*dir, batch, matches!(place, Place::Ahead(_)));
        }
        self.add_entry(subtree, |log, batch| match place {
            Place::Last => log.append(batch, entry),
            Place::Ahead(ino) => log.append_ahead(batch, ino, entry),
            Place::Report(ino, reservation) => log.append_report(batch, ino, reservation, entry),
        });
        outcome
    }

    /// Adds an entry under the next number.
    fn add_entry(&mut self, subtree: SubtreeId, add: impl FnOnce(&mut Log, BatchId)) {
        self.last_batch.0 += 1;
        let batch = self.last_batch;
        self.change_log(subtree, |log| add(log, batch));
    }

    /// Changes a log, and arranges that the entries are sent which are free to go afterwards.
    pub fn change_log(&mut self, subtree: SubtreeId, change: impl FnOnce(&mut Log)) {
        let Some(stream) = self.streams.get_mut(&subtree) else { return };
        let had_unsent = stream.log.has_unsent();
        change(&mut stream.log);
        let has_ended_barrier = stream.log.release(|ino| self.buffers.is_filling(ino));
        if stream.waiting.is_none() && stream.log.awaits_rank() {
            stream.waiting = self.session.begin_wait(subtree);
        }
        stream.time_entries(self.session.clock.boottime());
        // The entries behind a barrier have waited already.
        if has_ended_barrier || stream.has_full_group() {
            stream.send_log();
        }
        if !had_unsent && stream.log.has_unsent() {
            stream.wake.notify_one();
        }
    }

    /// Sends the entries of a log without delay, because a call waits for them.
    pub fn send_log(&mut self, subtree: SubtreeId) {
        if let Some(stream) = self.streams.get_mut(&subtree) {
            stream.send_log();
        }
    }

    /// Asks the rank for inode numbers.
    pub fn request_inos(&mut self, subtree: SubtreeId, shard: ShardId) -> Need {
        if self.log(subtree).is_some_and(|log| !log.awaits_inos(shard)) {
            let entry = LogEntry { action: Some(Action::TakeInos(shard.0.into())), ..LogEntry::default() };
            self.add_entry(subtree, |log, batch| log.append(batch, entry));
            self.send_log(subtree);
        }
        Need::Progress("inode numbers")
    }

    fn is_in_objects(&mut self, ino: Ino) -> bool {
        self.copy.inode(ino).is_some_and(|inode| LeasedCopy::object_placement(&inode).is_some())
    }

    /// Asks the rank for the placement of a file after a change of its layout, if the file is in objects.
    pub fn request_placement(&mut self, subtree: SubtreeId, ino: Ino, size_before: u64) {
        if self.is_in_objects(ino) {
            let kept_bytes = self.copy.inode(ino).map_or(0, |inode| inode.size.min(size_before));
            self.add_entry(subtree, |log, batch| log.request_placement(batch, ino, kept_bytes));
        }
    }

    /// Asks the rank for a signed token to write a file, if the session needs one (R76). A barrier may wait for the write.
    pub fn request_write_token(&mut self, subtree: SubtreeId, ino: Ino) {
        if self.needs_signed_tokens(subtree) && !self.awaits_placement(subtree, ino) {
            self.add_entry(subtree, |log, batch| log.repeat_placement_request(batch, ino));
            self.send_log(subtree);
        }
    }

    /// Returns true if the objects of a file must not be used yet.
    pub fn awaits_placement(&self, subtree: SubtreeId, ino: Ino) -> bool {
        self.log(subtree).is_some_and(|log| log.awaits_placement(ino))
    }

    /// Removes the entries that are durable.
    pub fn acknowledge(&mut self, subtree: SubtreeId, ack: &LogDurable) {
        let Some(stream) = self.streams.get_mut(&subtree) else { return };
        if let Some(token) = ack.token {
            self.tokens.insert(token);
        }
        let before = stream.log.position();
        let acknowledged = stream.log.acknowledge(ack);
        if stream.log.position() > before {
            let now = self.session.clock.boottime();
            stream.window.acknowledged(stream.log.position(), now);
            stream.time_entries(now);
            // R59: the wait for the next acknowledgement begins now.
            stream.waiting = if stream.log.awaits_rank() { self.session.begin_wait(subtree) } else { None };
        }
        for batch in acknowledged.batches {
            self.copy.durable(batch);
        }
        for (ino, placement) in acknowledged.placements {
            if let Some(placement) = placement {
                self.copy.set_layout(ino, &placement);
            } else if self.is_in_objects(ino) {
                self.add_entry(subtree, |log, batch| log.repeat_placement_request(batch, ino));
            }
        }
    }

    /// Drops the written data of a file. Returns false if it has none.
    pub fn discard_data(&mut self, ino: Ino) -> bool {
        let Some(subtree) = self.buffers.discard(ino) else { return false };
        self.copy.unpin(ino);
        self.change_log(subtree, |log| log.cancel_barriers(ino));
        true
    }

    /// Drops the written data of a file that cannot be stored, and records the loss (R42).
    pub fn lose_data(&mut self, ino: Ino, reason: &LossReason) {
        let name = self.copy.inode(ino).map(|inode| inode.name.clone()).unwrap_or_default();
        if self.discard_data(ino) {
            self.losses.add(ino, &name, self.open.contains_key(&ino), reason);
        }
    }

    /// Removes the change of a lost entry from the copy, and records the loss for its inodes (R42).
    pub fn lose_change(&mut self, batch: BatchId, reason: &LossReason) {
        for (ino, name) in self.copy.discard(batch) {
            // An earlier entry has removed the inode from the copy, if the name is unknown.
            if !name.is_empty() || !self.losses.is_unreported(ino) {
                self.losses.add(ino, &name, self.open.contains_key(&ino), reason);
            }
        }
    }
}
