//! Written data under an exclusive lease (R41).
//!
//! Writes collect in a buffer. When the buffer is *sealed*, the content of an inline file goes into the log. For a larger
//! file, the log reserves objects, a task writes them, and then the log reports the size.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::FuturesOrdered;
use futures_util::{StreamExt as _, TryStreamExt as _};
use pando_mds_core::api::{Done, Outcome};
use pando_mds_core::leases::LeasedCopy;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::{LogEntry, ObjectsWritten, Placement, ReserveObjects, StoreBody};
use pando_proto::{Errno, Ino, Reason, SubtreeId};
use pando_rpc::waiting_for;

use super::buffers::{SealedBuffer, TakenBuffer, Write};
use super::commit::Place;
use super::extents::overlay;
use super::handle::Cache;
use super::losses::{LossReason, SealError};
use super::state::State;
use super::sync::Progress;
use super::types::{Need, NoSpace};
use crate::file::FileObjects;
use crate::{Error, Result};

/// A buffer is sealed when it has so many bytes.
const MAX_BUFFER_BYTES: usize = 4 << 20;
/// A buffer is sealed when it has this age.
const MAX_BUFFER_AGE: Duration = Duration::from_secs(1);
/// Buffers of one file, and ranges of one buffer, that are written at the same time.
const MAX_PARALLEL_BUFFERS: usize = 8;
const MAX_PARALLEL_RANGES: usize = 64;
/// Pause before object writes are repeated.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Pause before object writes are repeated that have found no space.
const NO_SPACE_RETRY_DELAY: Duration = Duration::from_millis(400);
/// Time between two checks of the free space, while the cache has exclusive leases.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl State {
    /// Runs an entry about the data of a file on the copy, and adds it to the log.
    fn commit_data(&mut self, ino: Ino, now: i64, action: Action, place: Place) -> Result<(), SealError> {
        let lease = self.lease_of(ino).ok_or(SealError::NoLease)?;
        let entry = LogEntry { now, action: Some(action), ..LogEntry::default() };
        let (outcome, _) = self.copy.decide(&entry);
        match self.commit(lease.subtree, &[Ino(lease.grant.dir)], entry, outcome, place) {
            Outcome::Done(Done { result: Ok(_), .. }) => Ok(()),
            refused => Err(SealError::Refused(format!("{refused:?}"))),
        }
    }

    fn forget_if_clean(&mut self, ino: Ino) {
        if self.buffers.remove_if_clean(ino) {
            self.copy.unpin(ino);
        }
    }

    fn has_exclusive_time(&self, subtree: SubtreeId) -> bool {
        self.streams.get(&subtree).is_some_and(|stream| self.now() < stream.exclusive_until)
    }

    /// Returns the sealed buffer after the `running` ones that begin with `first`, if it may be written now. Returns the
    /// placement and the token for it too, or an error if a signed token is missing.
    fn next_to_write(
        &mut self,
        ino: Ino,
        first: &Arc<SealedBuffer>,
        running: usize,
    ) -> Option<(Arc<SealedBuffer>, Result<Placement>)> {
        // R54: a buffer that was lost with its lease must not get the token of a later lease.
        self.buffers.first_sealed(ino).filter(|present| Arc::ptr_eq(present, first))?;
        let next = Arc::clone(self.buffers.next_sealed(ino, running)?);
        let subtree = next.content.subtree;
        let is_reserved = self.log(subtree)?.is_durable(next.reservation);
        if !is_reserved || self.awaits_placement(subtree, ino) || !self.has_exclusive_time(subtree) {
            return None;
        }
        let inode = self.copy.inode(ino)?;
        let mut placement = self.object_placement(subtree, &inode)?;
        if self.needs_signed_tokens(subtree) {
            placement.token = self.tokens.for_write(ino, &placement, next.content.end);
            if placement.token.is_none() {
                return Some((next, Err(Error::new(Reason::StaleEpoch, "the cache lacks a token for the write"))));
            }
        }
        Some((next, Ok(placement)))
    }

    /// Reports the first sealed buffer of a file as written. Returns the next one.
    fn finish_sealed(&mut self, ino: Ino, sealed: &Arc<SealedBuffer>) -> Option<Arc<SealedBuffer>> {
        // The data may have been discarded on another thread, after their write had ended.
        self.buffers.first_sealed(ino).filter(|first| Arc::ptr_eq(first, sealed))?;
        self.buffers.pop_sealed(ino);
        let written = sealed.content.parts.iter().map(|(_, bytes)| bytes.len() as u64).sum();
        let report = Action::ObjectsWritten(ObjectsWritten { ino: ino.0, size: sealed.content.end, written });
        if let Err(error) = self.commit_data(ino, 0, report, Place::Report(ino, sealed.reservation)) {
            self.lose_data(ino, &LossReason::Seal(error));
            return None;
        }
        self.forget_if_clean(ino);
        self.buffers.first_sealed(ino).cloned()
    }
}

impl Cache {
    /// Adds a write to the buffer of a file. Without an offset, the data go to the end of the file.
    pub(super) fn buffer_write(
        &self,
        state: &mut State,
        ino: Ino,
        offset: Option<u64>,
        data: &[u8],
    ) -> Result<(), Need> {
        if state.buffers.waits_for_space() {
            return Err(Need::Space);
        }
        let (inode, lease) = state.leased_inode(ino)?;
        let size = state.buffers.size_of(ino).unwrap_or(inode.size);
        let offset = offset.unwrap_or(size);
        let size = size.max(offset.saturating_add(data.len() as u64));
        let fits_inline = LeasedCopy::fits_inline(&inode, lease.grant.inline_limit, size);
        // A spill can fail for lack of space, and an entry of the log must not fail (R42).
        let has_body = inode.size > 0 && LeasedCopy::object_placement(&inode).is_none();
        if LeasedCopy::has_privileges(&inode)
            || size > state.copy.max_file_size()
            || !fits_inline && (has_body || state.is_space_low)
        {
            return Err(Need::Rank);
        }
        let subtree = state.check_change(&[Ino(lease.grant.dir)])?;
        state.inline_body(ino, &inode)?;
        if state.buffers.bytes() > state.eighth_of_budget() {
            self.seal_older(state, Duration::ZERO);
            return Err(Need::Progress("OSDs to store earlier writes"));
        }
        if !state.buffers.contains(ino) {
            state.copy.pin(ino);
        }
        let write = Write {
            subtree,
            offset,
            data,
            size,
            is_empty: inode.size == 0,
            at: state.now(),
            modified: state.session.clock.wall_nanos(),
        };
        if state.buffers.write(ino, &write) >= MAX_BUFFER_BYTES {
            self.seal(state, ino);
            state.send_log(subtree);
        }
        Ok(())
    }

    /// Seals the buffers that have waited for long enough.
    pub(super) fn seal_old_buffers(&self, state: &mut State) {
        self.seal_older(state, MAX_BUFFER_AGE);
    }

    fn seal_older(&self, state: &mut State, age: Duration) {
        let Some(time) = state.now().checked_sub(age) else { return };
        for ino in state.buffers.buffered_until(time) {
            self.seal(state, ino);
        }
    }

    /// Seals the buffer of a file, if it has one.
    pub(super) fn seal(&self, state: &mut State, ino: Ino) {
        let Some(buffer) = state.buffers.take_buffer(ino) else { return };
        if let Err(error) = self.try_seal(state, ino, buffer) {
            state.lose_data(ino, &LossReason::Seal(error));
        }
    }

    /// Seals the buffer of a file, and orders all later changes in the subtree after its data (R41).
    pub(super) fn seal_at_close(&self, state: &mut State, ino: Ino) {
        self.seal(state, ino);
        let Some(last) = state.buffers.last_sealed(ino).cloned() else { return };
        let closed_at = state.last_batch;
        state.change_log(last.content.subtree, |log| log.add_barrier(ino, last.reservation, closed_at));
    }

    fn try_seal(&self, state: &mut State, ino: Ino, buffer: TakenBuffer) -> Result<(), SealError> {
        let inode = state.copy.inode(ino).ok_or(SealError::NoInode)?;
        let limit = state.lease_of(ino).ok_or(SealError::NoLease)?.grant.inline_limit;
        if LeasedCopy::fits_inline(&inode, limit, buffer.size) {
            let body = state.inline_body(ino, &inode).map_err(|_| SealError::NoBody)?;
            let data = overlay(0..buffer.size, body, &buffer.parts);
            state.commit_data(ino, buffer.modified, Action::StoreBody(StoreBody { ino: ino.0, data }), Place::Last)?;
            state.forget_if_clean(ino);
            return Ok(());
        }
        // The task that writes the earlier buffers also writes this one.
        let continues = state.buffers.first_sealed(ino).is_some();
        let subtree = buffer.subtree;
        let reservation = Action::ReserveObjects(ReserveObjects { ino: ino.0, size: buffer.end, continues });
        state.commit_data(ino, buffer.modified, reservation, Place::Last)?;
        let sealed = Arc::new(SealedBuffer { reservation: state.last_batch, content: buffer });
        state.buffers.push_sealed(ino, Arc::clone(&sealed));
        if !continues {
            state.buffers.set_writer(ino, self.spawn(self.clone().write_sealed(ino, sealed)));
            state.request_placement(subtree, ino, inode.size);
        }
        Ok(())
    }

    /// Checks that all data of a file are in the log or in objects, and starts the work for that.
    pub(super) fn check_written_back(&self, state: &mut State, ino: Ino) -> Result<(), Need> {
        self.seal(state, ino);
        let Some(subtree) = state.buffers.subtree_of(ino) else { return Ok(()) };
        state.send_log(subtree);
        Err(Need::Progress("OSDs to store the data of the file"))
    }

    /// Waits until the data that were written to these files so far are in the log or in objects, or lost.
    pub(super) async fn write_back(&self, inodes: &[Ino], patience: Duration) -> Result<(), NoSpace> {
        let (mut open, last) = {
            let mut state = self.lock();
            let open: Vec<Ino> =
                inodes.iter().copied().filter(|ino| self.check_written_back(&mut state, *ino).is_err()).collect();
            (open, state.last_batch)
        };
        let writing = self.wait_unless_full(patience, |state| {
            open.retain(|ino| state.buffers.first_sealed(*ino).is_some_and(|first| first.reservation <= last));
            let mut subtrees = open.iter().filter_map(|ino| state.buffers.subtree_of(*ino));
            if open.is_empty() {
                Progress::Done
            } else if state.buffers.waits_for_space() && subtrees.any(|it| state.buffers.waits_for_space_in(it)) {
                Progress::NeedsSpace
            } else {
                Progress::UnderWay
            }
        });
        waiting_for("OSDs to store written data", writing).await
    }

    /// Writes the sealed buffers of a file to objects, beginning with `first`, and repeats what has failed.
    async fn write_sealed(self, ino: Ino, mut first: Arc<SealedBuffer>) {
        let subtree = first.content.subtree;
        loop {
            self.wait_until(|state| state.next_to_write(ino, &first, 0).is_some()).await;
            let written = tokio::select! {
                biased;
                // R40: another client may get the file soon.
                () = self.wait_until(|state| !state.has_exclusive_time(subtree)) => continue,
                written = self.write_in_parallel(ino, &mut first) => written,
            };
            match written {
                Ok(()) => return,
                Err(error) if error.errno() == Errno::ENOSPC => {
                    if self.update(|state| state.buffers.note_refusal(ino)) {
                        tracing::warn!(%ino, "written data wait for space: delete something, or add an OSD");
                    }
                    tokio::time::sleep(NO_SPACE_RETRY_DELAY).await;
                }
                // The next renewal of the leases replaces a token that is too old, unless the session needs a signed one.
                Err(error) if error.reason() == Reason::StaleEpoch => {
                    self.lock().request_write_token(subtree, ino);
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(error) if error.is_retryable() => tokio::time::sleep(RETRY_DELAY).await,
                Err(error) => {
                    // R54: other parts may still be on their way, and a lease that the client releases has no fence.
                    self.client().session().objects.wait_for_cancellations(ino).await;
                    return self
                        .update(|state| self.fail_write_back(state, subtree, ino, &LossReason::WriteFailed(error)));
                }
            }
        }
    }

    /// Writes sealed buffers until none is left, several at a time, and reports them in their order. `first` stays the
    /// oldest one that is not reported.
    async fn write_in_parallel(&self, ino: Ino, first: &mut Arc<SealedBuffer>) -> Result<()> {
        let mut running = FuturesOrdered::new();
        loop {
            let count = running.len();
            let mut next = None;
            let has_next = |state: &mut State| {
                next = state.next_to_write(ino, first, count);
                next.is_some()
            };
            let written: Option<Result<()>> = tokio::select! {
                biased;
                Some(written) = running.next() => Some(written),
                () = self.wait_until(has_next), if count < MAX_PARALLEL_BUFFERS => None,
            };
            if let Some((sealed, placement)) = next {
                running.push_back(async move { self.write_parts(ino, placement?, &sealed.content.parts).await });
            }
            if let Some(written) = written {
                written?;
                match self.update(|state| state.finish_sealed(ino, first)) {
                    Some(later) => *first = later,
                    None => return Ok(()),
                }
            }
        }
    }

    fn fail_write_back(&self, state: &mut State, subtree: SubtreeId, ino: Ino, reason: &LossReason) {
        // R41: the changes after the close of the file must not become durable without its data.
        if state.log(subtree).is_some_and(|log| log.has_barrier_of(ino)) {
            return self.lose_log(state, subtree, reason);
        }
        // The end of the lease also removes the lost data from the outer cache.
        if let (Some(stream), Some(dir)) = (state.streams.get(&subtree), state.copy.covering_dir(ino)) {
            stream.give_back(&[dir], false);
        }
        state.lose_data(ino, reason);
    }

    async fn write_parts(&self, ino: Ino, placement: Placement, parts: &[(u64, Bytes)]) -> Result<()> {
        let objects = FileObjects::under_lease(self.client().session(), ino.0, placement);
        let write = |at: usize| objects.write(parts[at].0, &parts[at].1);
        futures_util::stream::iter(0..parts.len()).map(write).buffer_unordered(MAX_PARALLEL_RANGES).try_collect().await
    }

    /// Watches the free space of the cluster (R42).
    pub(super) async fn watch_space(self) {
        loop {
            if let Ok(space) = self.client().statfs().await {
                self.lock().note_space(space.free_bytes, space.total_bytes);
            }
            tokio::time::sleep(SPACE_CHECK_INTERVAL).await;
            self.wait_until(|state| state.is_space_low || state.leases.max_exclusive_count() > 0).await;
        }
    }
}
