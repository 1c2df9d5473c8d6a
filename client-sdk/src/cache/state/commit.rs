//! Changes of the copy together with the log: new entries, acknowledgements and losses (R38, R42).

use std::time::Duration;

use pando_crash_records::kinds::LostLocks;
use pando_mds_core::api::{BatchId, Done, Outcome};
use pando_mds_core::leases::LeasedCopy;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{LockKind, LockRequest, LogDurable, LogEntry, Operation};
use pando_proto::{Errno, Ino, ShardId, SubtreeId};

use super::parts::authors::LostChanges;
use super::parts::effects::Effect;
use super::parts::log::Log;
use super::parts::losses::LossReason;
use super::parts::mappings::{ClaimLock, is_claim};
use super::parts::unstored::Waiting;
use super::{CacheState, Claims};
use crate::cache::types::Need;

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

fn lock_request(entry: &LogEntry) -> Option<&LockRequest> {
    match &entry.action {
        Some(Action::Operation(Operation { op: Some(Op::Lock(request)) })) => Some(request),
        _ => None,
    }
}

impl CacheState {
    /// Makes the change of a decided entry in the copy, and adds the entry to the log. The entry needs the leases on
    /// `dirs`.
    pub(super) fn commit(
        &mut self,
        subtree: SubtreeId,
        dirs: &[Ino],
        entry: LogEntry,
        outcome: &mut Outcome,
        place: Place,
    ) {
        let batch = BatchId(self.last_batch.0 + 1);
        // R93: an amendment becomes durable or is lost with its carrier, so it shares that number and its crash record.
        let log = if matches!(place, Place::Last) { self.log(subtree) } else { None };
        let carrier = log.and_then(|log| log.carrier_of(&entry));
        if carrier.is_none() {
            self.unstored.add_entry(batch, &entry, outcome);
        }
        self.copy.commit(&entry, outcome, carrier.unwrap_or(batch));
        // R38: the rank refuses the rest of a log after an entry that fails, so such an entry stays out of the log.
        if !matches!(outcome, Outcome::Done(Done { result: Ok(_), .. })) {
            return self.unstored.remove(Waiting::InLog(batch));
        }
        if lock_request(&entry).is_none() {
            self.unstored.authors.add_entry(subtree, batch);
        }
        // R61: a recall has to know the last entry that needs each lease.
        for dir in dirs {
            self.leases.note_entry(*dir, batch, matches!(place, Place::Ahead(_)));
        }
        self.add_entry(subtree, |log, batch| match place {
            Place::Last if carrier.is_some() => log.amend(entry),
            Place::Last => log.append(batch, entry),
            Place::Ahead(ino) => log.append_ahead(batch, ino, entry),
            Place::Report(ino, reservation) => log.append_report(batch, ino, reservation, entry),
        });
    }

    /// Adds an entry under the next number.
    fn add_entry(&mut self, subtree: SubtreeId, add: impl FnOnce(&mut Log, BatchId)) {
        self.last_batch.0 += 1;
        let batch = self.last_batch;
        self.change_log(subtree, |log| add(log, batch));
    }

    /// Adds an entry that changes nothing, but needs the lease that covers a file.
    fn add_request_about(&mut self, subtree: SubtreeId, ino: Ino, add: impl FnOnce(&mut Log, BatchId)) {
        self.add_entry(subtree, add);
        if let Some(dir) = self.copy.covering_dir(ino) {
            self.leases.note_entry(dir, self.last_batch, false);
        }
    }

    /// Changes a log, and arranges that the entries are sent which are free to go afterwards.
    pub(super) fn change_log(&mut self, subtree: SubtreeId, change: impl FnOnce(&mut Log)) {
        let Some(stream) = self.streams.get_mut(&subtree) else { return };
        let had_unsent = stream.log.has_unsent();
        change(&mut stream.log);
        let has_ended_barrier = stream.log.release(|ino| self.buffers.is_filling(ino));
        if !stream.is_waiting() && stream.log.awaits_rank() {
            stream.begin_wait(&mut self.effects);
        }
        stream.time_entries(self.clock.boottime());
        // The entries behind a barrier have waited already.
        if has_ended_barrier || stream.has_full_group() {
            stream.send_log(&mut self.effects);
        }
        // R38: the first unsent entry starts the delay, and later ones leave with it.
        if !had_unsent && stream.log.has_unsent() {
            self.effects.push(Effect::WakeStream(subtree));
        }
    }

    /// Sends the entries of a log without delay, because a call waits for them.
    pub fn send_log(&mut self, subtree: SubtreeId) {
        if let Some(stream) = self.streams.get_mut(&subtree) {
            stream.send_log(&mut self.effects);
        }
    }

    /// Asks the rank for inode numbers.
    pub(super) fn request_inos(&mut self, subtree: SubtreeId, shard: ShardId) -> Need {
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
    pub(super) fn request_placement(&mut self, subtree: SubtreeId, ino: Ino, size_before: u64) {
        if self.is_in_objects(ino) {
            let kept_bytes = self.copy.inode(ino).map_or(0, |inode| inode.size.min(size_before));
            self.add_request_about(subtree, ino, |log, batch| log.request_placement(batch, ino, kept_bytes));
        }
    }

    /// Asks the rank for a signed token to write a file, if the session needs one (R76). A barrier may wait for the write.
    pub fn request_write_token(&mut self, subtree: SubtreeId, ino: Ino) {
        if self.needs_signed_tokens(subtree) && !self.awaits_placement(subtree, ino) {
            self.add_request_about(subtree, ino, |log, batch| log.repeat_placement_request(batch, ino));
            self.send_log(subtree);
        }
    }

    /// Returns true if the objects of a file must not be used yet.
    pub(super) fn awaits_placement(&self, subtree: SubtreeId, ino: Ino) -> bool {
        self.log(subtree).is_some_and(|log| log.awaits_placement(ino))
    }

    /// Removes the entries that are durable.
    pub(super) fn acknowledge(&mut self, subtree: SubtreeId, ack: &LogDurable) {
        let Some(stream) = self.streams.get_mut(&subtree) else { return };
        if let Some(token) = ack.token {
            self.tokens.insert(token);
        }
        let before = stream.log.position();
        let acknowledged = stream.log.acknowledge(ack);
        if stream.log.position() > before {
            self.unstored.authors.take_from_log(subtree, |last| stream.log.is_durable(last));
            let now = self.clock.boottime();
            stream.window.set_short(ack.wants_short_log);
            stream.window.acknowledged(stream.log.position(), now);
            stream.time_entries(now);
            // R59: the wait for the next acknowledgement begins now.
            if stream.log.awaits_rank() {
                stream.begin_wait(&mut self.effects);
            } else {
                stream.end_wait(&mut self.effects);
            }
        }
        // The copy may evict these records now, because the rank can send them again.
        for batch in acknowledged.batches {
            self.copy.durable(batch);
            self.unstored.remove(Waiting::InLog(batch));
        }
        for (ino, placement) in acknowledged.placements {
            if let Some(placement) = placement {
                self.copy.set_layout(ino, &placement);
            } else if self.is_in_objects(ino) {
                // The acknowledgement has no answer to this request, for example because it was lost with a stream.
                self.add_request_about(subtree, ino, |log, batch| log.repeat_placement_request(batch, ino));
            }
        }
    }

    /// Drops the written data of a file. Returns false if it has none.
    pub(super) fn discard_data(&mut self, ino: Ino) -> bool {
        let has_writer = self.buffers.first_sealed(ino).is_some();
        let Some(subtree) = self.buffers.discard(ino) else { return false };
        if has_writer {
            self.effects.push(Effect::AbortWriter(ino));
        }
        self.copy.unpin(ino);
        // Earlier buffers of these writers may still be in the log.
        self.unstored.authors.move_to_log(ino, subtree, self.last_batch);
        self.unstored.remove(Waiting::InBuffers(ino));
        // R41: no report follows, so the entries behind the barriers of the file must not wait for one.
        self.change_log(subtree, |log| log.cancel_barriers(ino));
        true
    }

    /// Drops the written data of a file that cannot be stored, and records the loss (R42).
    pub(super) fn lose_data(&mut self, ino: Ino, reason: &LossReason) {
        let name = self.copy.inode(ino).map(|inode| inode.name.clone()).unwrap_or_default();
        let sessions = self.unstored.authors.writers_of(ino);
        if self.discard_data(ino) {
            self.losses.add(ino, &name, self.open.contains_key(&ino), reason);
            // Nobody relies on the data of a removed file.
            if !matches!(reason, LossReason::RemovedWhileFull) {
                self.effects.push(Effect::ReportLoss(LostChanges { inodes: vec![ino.0], sessions }));
            }
        }
    }

    /// Removes the change of a lost entry from the copy, and records the loss for its inodes (R42). Returns these.
    fn lose_change(&mut self, batch: BatchId, reason: &LossReason) -> Vec<u64> {
        self.unstored.remove(Waiting::InLog(batch));
        let inodes = self.copy.discard(batch);
        for (ino, name) in &inodes {
            // An earlier entry has removed the inode from the copy, if the name is unknown.
            if !name.is_empty() || !self.losses.is_unreported(*ino) {
                self.losses.add(*ino, name, self.open.contains_key(ino), reason);
            }
        }
        inodes.iter().map(|(ino, _)| ino.0).collect()
    }

    /// Discards the changes that the rank will not get, and stops all use of the subtree's leases (R42).
    pub(super) fn lose_log(&mut self, subtree: SubtreeId, reason: &LossReason) {
        // The stream ends first, so that the rank gets no entry that the following steps release.
        self.disconnect(subtree);
        // The copy shows changes that the rank lacks, so reads stop at once. As shared leases, the leases then end
        // with the stream, and the next stream does not name them (R36).
        for dir in self.leases.dirs_where(|lease| lease.subtree == subtree) {
            self.leases.downgrade(dir);
            self.leases.end_reads_at(dir, Duration::ZERO);
        }
        for (ino, dir) in Claims::of(self).deferred() {
            if self.leases.get(dir).is_some_and(|lease| lease.subtree == subtree) {
                Claims::of(self).end_deferral(ino, ClaimLock::Lost);
            }
        }
        let dirty = self.buffers.files().filter(|ino| self.buffers.subtree_of(*ino) == Some(subtree));
        for ino in dirty.collect::<Vec<_>>() {
            self.lose_data(ino, reason);
        }
        let Some(stream) = self.streams.get_mut(&subtree) else { return };
        stream.end_wait(&mut self.effects);
        let log = std::mem::take(&mut stream.log);
        self.unstored.authors.take_from_log(subtree, |last| log.is_durable(last));
        let mut lost =
            LostChanges { inodes: Vec::new(), sessions: self.unstored.authors.take_from_log(subtree, |_| true) };
        for (batches, entry) in log.into_changes() {
            match lock_request(&entry) {
                Some(request) => self.lose_lock_request(&batches, request.clone(), reason),
                None => lost.inodes.extend(batches.into_iter().flat_map(|batch| self.lose_change(batch, reason))),
            }
        }
        if !lost.inodes.is_empty() {
            self.effects.push(Effect::ReportLoss(lost));
        }
    }

    /// Repeats an unlock of a lost log, or notes that a lock was not taken (R49). No file is damaged by that.
    fn lose_lock_request(&mut self, batches: &[BatchId], request: LockRequest, reason: &LossReason) {
        let is_of_claim = request.lock.as_ref().is_some_and(is_claim);
        for &batch in batches {
            if is_of_claim {
                self.unstored.remove(Waiting::InLog(batch));
                self.copy.discard(batch);
            } else {
                self.lose_change(batch, reason);
            }
        }
        // Such a request only marks locks, and neither takes nor releases one.
        if request.announces_close {
            return;
        }
        let ino = Ino(request.target.as_ref().map_or(0, |target| target.base));
        let is_unlock = request.lock.is_some_and(|lock| lock.kind() == LockKind::Unspecified);
        if is_of_claim {
            match self.mappings.lock_of(ino) {
                Some(_) if !is_unlock => self.mappings.set_lock(ino, ClaimLock::Lost),
                // The release goes the way of all others, so that it cannot overtake a later claim.
                None if is_unlock => Claims::of(self).release_unused(ino),
                _ => {}
            }
            return;
        }
        // The repeated unlock may also end a lock that the owner takes meanwhile.
        if let Some(open) = self.open.get_mut(&ino) {
            open.lost_locks = Some(self.unstored.crash_records.add(&LostLocks { ino: ino.0 }));
        }
        if is_unlock {
            self.effects.push(Effect::RepeatUnlock(ino, request));
        }
    }

    /// Returns true if changes of any file were lost, as far as the cache remembers.
    pub fn has_losses(&self) -> bool {
        !self.losses.is_empty()
    }

    /// Returns the error of an inode's unreported loss, and counts the loss as reported.
    pub fn report_loss(&mut self, ino: Ino) -> Option<Errno> {
        self.losses.report(ino)
    }

    /// Returns the number of losses of an open file with the last error, and counts them as reported.
    pub fn report_losses_of_open_file(&mut self, ino: Ino) -> Option<(u64, Errno)> {
        let reported = self.losses.report_open(ino)?;
        // A further open has to report the loss also after a hand-over.
        if self.open.get(&ino).is_some_and(|open| open.count == 1) {
            self.losses.remove_record(ino);
        }
        Some(reported)
    }

    /// Returns the error of the last loss since the previous call.
    pub fn report_all_losses(&mut self) -> Option<Errno> {
        self.losses.report_all()
    }

    /// Takes over the unreported losses of a cache whose session has ended.
    pub fn inherit_losses(&mut self, ended: &mut Self) {
        self.losses.inherit(&mut ended.losses, |ino| self.open.contains_key(&ino));
    }
}
