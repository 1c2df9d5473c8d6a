//! Written data under an exclusive lease (R41).
//!
//! Writes collect in a buffer. When the buffer is *sealed*, the content of an inline file goes into the log. For a larger
//! file, the log reserves objects, a task writes them, and then the log reports the size.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_mds_core::api::{Done, Outcome};
use pando_mds_core::leases::LeasedCopy;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::{InodeRecord, LogEntry, ObjectsWritten, Placement, ReserveObjects, StoreBody};
use pando_proto::{Ino, PoolId, Reason, SubtreeId};

use super::CacheState;
use super::commit::Place;
use super::parts::buffers::{SealedBuffer, TakenBuffer, Write};
use super::parts::effects::Effect;
use super::parts::losses::{LossReason, SealError};
use super::parts::unstored::Waiting;
use crate::cache::extents::overlay;
use crate::cache::types::Need;
use crate::{Error, Result};

/// A buffer is sealed when it has so many bytes.
const MAX_BUFFER_BYTES: usize = 4 << 20;
/// A buffer is sealed when it has this age.
const MAX_BUFFER_AGE: Duration = Duration::from_secs(1);

/// Reason why the writer of a file may not begin a further buffer now.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::cache) enum WriteBlocker {
    /// The data of this writer were discarded.
    Discarded,
    /// No further buffer is sealed, or the next one has to wait for those that are being written.
    NoBuffer,
    /// The reservation of the objects is not durable yet (R23).
    Reservation,
    /// The rank has not answered the request for the placement yet.
    Placement,
    /// The exclusive leases have no time left (R40).
    LeaseTime,
    /// The copy lacks the inode, or the inode is not in objects.
    NoObjects,
}

impl CacheState {
    /// Adds a write to the buffer of a file. Without an offset, the data go to the end of the file.
    pub fn buffer_write(&mut self, ino: Ino, offset: Option<u64>, data: &Bytes) -> Result<(), Need> {
        // R61: no further data are accepted while earlier ones wait for space.
        if self.buffers.waits_for_space() {
            return Err(Need::Space);
        }
        let (inode, lease) = self.leased_inode(ino)?;
        let size = self.buffers.size_of(ino).unwrap_or(inode.size);
        let offset = offset.unwrap_or(size);
        let size = size.max(offset.saturating_add(data.len() as u64));
        let fits_inline = LeasedCopy::fits_inline(&inode, lease.grant.inline_limit, size);
        // A spill can fail for lack of space, and an entry of the log must not fail (R42).
        let has_body = inode.size > 0 && LeasedCopy::object_placement(&inode).is_none();
        if LeasedCopy::has_privileges(&inode)
            || LeasedCopy::object_placement(&inode).is_some_and(|placement| placement.shared.is_some())
            || self.may_hit_lost_object(ino, &inode)
            || size > self.copy.max_file_size()
            || !fits_inline && (has_body || self.space.is_low)
        {
            self.separate_before_request(ino, &lease);
            return Err(Need::Rank);
        }
        let subtree = self.check_change(&[Ino(lease.grant.dir)])?;
        // Sealing needs the former body and cannot wait for it, so the body is fetched now, and pinned below.
        self.inline_body(ino, &inode)?;
        // The memory for written data is spent. All buffers start on their way, and the write waits for room.
        // A file that is small so far goes on for a moment: once its body is inline, further writes need a spill.
        let limit = self.eighth_of_budget();
        let slack =
            if self.buffers.size_of(ino).is_some_and(|size| size <= lease.grant.inline_limit) { limit / 8 } else { 0 };
        if self.buffers.bytes() > limit + slack {
            self.seal_older(Duration::ZERO);
            return Err(Need::Progress("OSDs to store earlier writes"));
        }
        if !self.buffers.contains(ino) {
            self.copy.pin(ino);
            self.note_writing(ino);
            self.unstored.add_buffers(ino, &inode.name);
        }
        self.unstored.authors.add_write(ino);
        let write = Write {
            subtree,
            offset,
            data,
            size,
            is_empty: inode.size == 0,
            at: self.now(),
            modified: self.clock.wall_nanos(),
        };
        if self.buffers.write(ino, &write) >= MAX_BUFFER_BYTES {
            self.seal(ino);
            // The objects are written only when their reservation is durable, so the reservation leaves at once.
            self.send_log(subtree);
        }
        Ok(())
    }

    /// Returns true if an OSD may refuse a write because of a loss (R125). The writer has to get that error itself.
    fn may_hit_lost_object(&self, ino: Ino, inode: &InodeRecord) -> bool {
        let placement = LeasedCopy::object_placement(inode).filter(|_| !self.buffers.contains(ino));
        placement.is_some_and(|it| self.map.current().has_doubts(PoolId(it.pool), ino, it.losses_before))
    }

    /// Seals the buffers that have waited for long enough.
    pub(super) fn seal_old_buffers(&mut self) {
        self.seal_older(MAX_BUFFER_AGE);
    }

    fn seal_older(&mut self, age: Duration) {
        let Some(time) = self.now().checked_sub(age) else { return };
        for ino in self.buffers.buffered_until(time) {
            self.seal(ino);
        }
    }

    /// Seals the buffer of a file, if it has one.
    pub(super) fn seal(&mut self, ino: Ino) {
        let Some(buffer) = self.buffers.take_buffer(ino) else { return };
        if let Err(error) = self.try_seal(ino, buffer) {
            self.lose_data(ino, &LossReason::Seal(error));
        }
    }

    /// Seals the buffer of a file, and orders all later changes in the subtree after its data (R41).
    pub fn seal_at_close(&mut self, ino: Ino) {
        self.seal(ino);
        // An inline body is in the log by now, and needs no barrier.
        let Some(last) = self.buffers.last_sealed(ino).cloned() else { return };
        let closed_at = self.last_batch;
        self.change_log(last.content.subtree, |log| log.add_barrier(ino, last.reservation, closed_at));
    }

    /// Turns a buffer into an entry of the log: the whole body of an inline file, or else a reservation of objects.
    fn try_seal(&mut self, ino: Ino, buffer: TakenBuffer) -> Result<(), SealError> {
        let inode = self.copy.inode(ino).ok_or(SealError::NoInode)?;
        let limit = self.lease_of(ino).ok_or(SealError::NoLease)?.grant.inline_limit;
        if LeasedCopy::fits_inline(&inode, limit, buffer.size) {
            let body = self.inline_body(ino, &inode).map_err(|_| SealError::NoBody)?;
            let data = overlay(0..buffer.size, body, &buffer.parts);
            self.commit_data(ino, buffer.modified, Action::StoreBody(StoreBody { ino: ino.0, data }), Place::Last)?;
            self.forget_if_clean(ino);
            return Ok(());
        }
        // The task that writes the earlier buffers also writes this one.
        let continues = self.buffers.first_sealed(ino).is_some();
        let subtree = buffer.subtree;
        let reservation = Action::ReserveObjects(ReserveObjects { ino: ino.0, size: buffer.end, continues });
        self.commit_data(ino, buffer.modified, reservation, Place::Last)?;
        let sealed = Arc::new(SealedBuffer { reservation: self.last_batch, content: buffer });
        self.buffers.push_sealed(ino, Arc::clone(&sealed));
        if !continues {
            self.effects.push(Effect::StartWriter(ino, sealed));
            // The rank chooses the layout of the objects, so the writer waits for this answer too.
            self.request_placement(subtree, ino, inode.size);
        }
        Ok(())
    }

    /// Checks that all data of a file are in the log or in objects, and starts the work for that.
    pub(super) fn check_written_back(&mut self, ino: Ino) -> Result<(), Need> {
        self.seal(ino);
        let Some(subtree) = self.buffers.subtree_of(ino) else { return Ok(()) };
        self.send_log(subtree);
        Err(Need::Progress("OSDs to store the data of the file"))
    }

    /// Discards the data of a file that an OSD has refused for good (R42).
    pub fn fail_write_back(&mut self, subtree: SubtreeId, ino: Ino, error: Error) {
        let reason = &LossReason::WriteFailed(error);
        // R41: the changes after the close of the file must not become durable without its data.
        if self.log(subtree).is_some_and(|log| log.has_barrier_of(ino)) {
            return self.lose_log(subtree, reason);
        }
        // The end of the lease also removes the lost data from the outer cache.
        if let (Some(stream), Some(dir)) = (self.streams.get(&subtree), self.copy.covering_dir(ino)) {
            stream.give_back(&[dir], false, &mut self.effects);
        }
        self.lose_data(ino, reason);
    }

    /// Runs an entry about the data of a file on the copy, and adds it to the log.
    fn commit_data(&mut self, ino: Ino, now: i64, action: Action, place: Place) -> Result<(), SealError> {
        let lease = self.lease_of(ino).ok_or(SealError::NoLease)?;
        let entry = LogEntry { now, action: Some(action), ..LogEntry::default() };
        let mut outcome = self.copy.decide(&entry);
        self.commit(lease.subtree, &[Ino(lease.grant.dir)], entry, &mut outcome, place);
        match &outcome {
            Outcome::Done(Done { result: Ok(_), .. }) => Ok(()),
            refused => Err(SealError::Refused(format!("{refused:?}"))),
        }
    }

    fn forget_if_clean(&mut self, ino: Ino) {
        let Some(subtree) = self.buffers.subtree_of(ino) else { return };
        if self.buffers.remove_if_clean(ino) {
            self.unstored.authors.move_to_log(ino, subtree, self.last_batch);
            self.copy.unpin(ino);
            self.unstored.remove(Waiting::InBuffers(ino));
        }
    }

    /// Notes that OSDs have no space for the data of a file (R61). Returns true if no data waited before.
    pub fn note_no_space(&mut self, ino: Ino) -> bool {
        self.buffers.note_refusal(ino)
    }

    /// Returns true if the exclusive leases in a subtree may be used now (R40).
    pub fn has_exclusive_time(&self, subtree: SubtreeId) -> bool {
        self.streams.get(&subtree).is_some_and(|stream| self.now() < stream.exclusive_until)
    }

    /// Returns the sealed buffer after the `running` ones that begin with `first`, if it may be written now. Returns the
    /// placement and the token for it too, or an error if a signed token is missing.
    pub fn next_to_write(
        &mut self,
        ino: Ino,
        first: &Arc<SealedBuffer>,
        running: usize,
    ) -> Result<(Arc<SealedBuffer>, Result<Placement>), WriteBlocker> {
        // R54: a buffer that was lost with its lease must not get the token of a later lease.
        if !self.buffers.is_first_sealed(ino, first) {
            return Err(WriteBlocker::Discarded);
        }
        let next = Arc::clone(self.buffers.next_sealed(ino, running).ok_or(WriteBlocker::NoBuffer)?);
        let subtree = next.content.subtree;
        if !self.log(subtree).is_some_and(|log| log.is_reserved(next.reservation)) {
            return Err(WriteBlocker::Reservation);
        }
        if self.awaits_placement(subtree, ino) {
            return Err(WriteBlocker::Placement);
        }
        if !self.has_exclusive_time(subtree) {
            return Err(WriteBlocker::LeaseTime);
        }
        let inode = self.copy.inode(ino).ok_or(WriteBlocker::NoObjects)?;
        let mut placement = self.object_placement(subtree, &inode).ok_or(WriteBlocker::NoObjects)?;
        if self.needs_signed_tokens(subtree) {
            placement.token = self.tokens.for_write(ino, &placement, next.content.end);
            if placement.token.is_none() {
                return Ok((next, Err(Error::new(Reason::StaleEpoch, "the cache lacks a token for the write"))));
            }
        }
        Ok((next, Ok(placement)))
    }

    /// Reports the first sealed buffer of a file as written. Returns the next one.
    pub fn finish_sealed(&mut self, ino: Ino, sealed: &Arc<SealedBuffer>) -> Option<Arc<SealedBuffer>> {
        // The data may have been discarded on another thread, after their write had ended.
        if !self.buffers.is_first_sealed(ino, sealed) {
            return None;
        }
        self.buffers.pop_sealed(ino);
        // The writer ends with its last buffer. A buffer that is sealed later gets a new writer.
        if self.buffers.first_sealed(ino).is_none() {
            self.effects.push(Effect::ForgetWriter(ino));
        }
        let written = sealed.content.parts.iter().map(|(_, bytes)| bytes.len() as u64).sum();
        let (size, ranges) = (sealed.content.end, sealed.content.bounds());
        let report = Action::ObjectsWritten(ObjectsWritten { ino: ino.0, size, written, ranges, raises_version: true });
        if let Err(error) = self.commit_data(ino, 0, report, Place::Report(ino, sealed.reservation)) {
            self.lose_data(ino, &LossReason::Seal(error));
            return None;
        }
        self.forget_if_clean(ino);
        self.buffers.first_sealed(ino).cloned()
    }
}
