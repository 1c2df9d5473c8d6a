//! Written data under an exclusive lease (R41).
//!
//! Writes collect in a buffer. When the buffer is *sealed*, the content of an inline file goes into the log. For a larger
//! file, the log reserves objects, a task writes them, and then the log reports the size.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _};
use pando_mds_core::api::{BatchId, Done, Outcome};
use pando_mds_core::leases::LeasedCopy;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::{Attr, LogEntry, ObjectsWritten, Placement, ReserveObjects, StoreBody};
use pando_proto::{Errno, Ino, SubtreeId};
use tokio::task::AbortHandle;

use super::Cache;
use super::extents::{Extents, overlap, overlay};
use super::state::{Need, State};
use crate::Result;
use crate::file::FileObjects;

/// A buffer is sealed when it has so many bytes.
const MAX_BUFFER_BYTES: usize = 4 << 20;
/// A buffer is sealed when it has this age.
const MAX_BUFFER_AGE: Duration = Duration::from_secs(1);
/// Memory that counts for each write, beside its data.
const WRITE_OVERHEAD_BYTES: usize = 64;
/// Ranges of one file that are written at the same time.
const MAX_PARALLEL_RANGES: usize = 16;
/// Pause before object writes are repeated.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Time between two checks of the free space, while the cache has exclusive leases.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// With less free space, writes to objects are not buffered.
const MIN_FREE_BYTES: u64 = 2 << 30;

/// A file with data that are neither in the log nor in objects.
#[derive(Default)]
pub(super) struct DirtyFile {
    pub subtree: SubtreeId,
    /// The size of the file with all its data.
    pub size: u64,
    buffer: Extents,
    buffer_bytes: usize,
    /// The time of the first write to the buffer.
    buffered_at: Duration,
    /// The modification time of the last write to the buffer.
    modified: i64,
    /// The sealed buffers, in the order in which they are written to objects.
    sealed: VecDeque<Arc<SealedBuffer>>,
    /// The task that writes them.
    writer: Option<AbortHandle>,
}

struct SealedBuffer {
    /// The entry that reserves the objects.
    reservation: BatchId,
    parts: Vec<(u64, Bytes)>,
    /// The end of the last part.
    end: u64,
    bytes: usize,
}

impl DirtyFile {
    fn bytes(&self) -> usize {
        self.buffer_bytes + self.sealed.iter().map(|sealed| sealed.bytes).sum::<usize>()
    }

    /// Adds the effect of the data to attributes from the copy.
    pub fn apply_to(&self, attr: &mut Attr) {
        attr.hole_bytes = self.size.saturating_sub(attr.size - attr.hole_bytes + self.bytes() as u64);
        attr.size = self.size;
        if !self.buffer.is_empty() {
            (attr.mtime, attr.ctime) = (self.modified, self.modified);
        }
    }

    /// Returns the data in a range. Later parts replace earlier ones.
    pub fn parts_within(&self, range: &Range<u64>) -> Vec<(u64, Bytes)> {
        let sealed = self.sealed.iter().flat_map(|sealed| &sealed.parts).filter_map(|(start, bytes)| {
            overlap(*start, bytes.len(), range).map(|part| (start + part.start as u64, bytes.slice(part)))
        });
        sealed.chain(self.buffer.within(range.clone())).collect()
    }
}

impl State {
    /// Runs an entry about data on the copy, and appends it to the log.
    fn commit_data(&mut self, subtree: SubtreeId, now: i64, action: Action) -> Option<()> {
        let entry = LogEntry { now, action: Some(action), ..LogEntry::default() };
        let (outcome, _) = self.copy.decide(&entry);
        matches!(self.commit(subtree, entry, outcome), Outcome::Done(Done { result: Ok(_), .. })).then_some(())
    }

    fn forget_if_clean(&mut self, ino: Ino) {
        if self.dirty.get(&ino).is_some_and(|dirty| dirty.buffer.is_empty() && dirty.sealed.is_empty()) {
            self.dirty.remove(&ino);
            self.copy.unpin(ino);
        }
    }

    /// Drops the data of a file that cannot be stored (R42).
    pub fn lose_data(&mut self, ino: Ino, errno: Errno) {
        let Some(dirty) = self.dirty.remove(&ino) else { return };
        tracing::error!(%ino, %errno, "written data of a file could not be stored: write the file again");
        dirty.writer.iter().for_each(AbortHandle::abort);
        self.dirty_bytes -= dirty.bytes();
        self.copy.unpin(ino);
        self.note_loss(ino, errno);
    }

    fn has_exclusive_time(&self, subtree: SubtreeId) -> bool {
        self.streams.get(&subtree).is_some_and(|stream| self.now() < stream.exclusive_until)
    }

    /// Returns the placement and the token for a sealed buffer, if it may be written now.
    fn placement_for(&mut self, ino: Ino, sealed: &Arc<SealedBuffer>) -> Option<Placement> {
        let dirty = self.dirty.get(&ino)?;
        let subtree = dirty.subtree;
        // R54: a buffer that was lost with its lease must not get the token of a later lease.
        let is_next = dirty.sealed.front().is_some_and(|first| Arc::ptr_eq(first, sealed));
        let is_reserved = self.streams.get(&subtree)?.log.has_passed(sealed.reservation);
        if !is_next || !is_reserved || self.awaits_placement(subtree, ino) || !self.has_exclusive_time(subtree) {
            return None;
        }
        let inode = self.copy.inode(ino)?;
        self.object_placement(subtree, &inode)
    }

    /// Reports the first sealed buffer of a file as written. Returns the next one.
    fn finish_sealed(&mut self, ino: Ino) -> Option<Arc<SealedBuffer>> {
        let dirty = self.dirty.get_mut(&ino)?;
        let (done, next, subtree) = (dirty.sealed.pop_front()?, dirty.sealed.front().cloned(), dirty.subtree);
        self.dirty_bytes -= done.bytes;
        let written = done.parts.iter().map(|(_, bytes)| bytes.len() as u64).sum();
        let report = ObjectsWritten { ino: ino.0, size: done.end, written };
        if self.commit_data(subtree, 0, Action::ObjectsWritten(report)).is_none() {
            self.lose_data(ino, Errno::EIO);
            return None;
        }
        self.forget_if_clean(ino);
        next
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
        let (inode, dir) = state.leased_inode(ino)?;
        let size = state.dirty.get(&ino).map_or(inode.size, |dirty| dirty.size);
        let offset = offset.unwrap_or(size);
        let size = size.max(offset.saturating_add(data.len() as u64));
        let fits_inline = LeasedCopy::fits_inline(&inode, state.leases[&dir].grant.inline_limit, size);
        // A spill can fail for lack of space, and an entry of the log must not fail (R42).
        let has_body = inode.size > 0 && LeasedCopy::object_placement(&inode).is_none();
        if LeasedCopy::has_privileges(&inode)
            || size > state.copy.max_file_size()
            || !fits_inline && (has_body || state.is_space_low)
        {
            return Err(Need::Rank);
        }
        let subtree = state.check_change(&[dir])?;
        state.inline_body(ino, &inode)?;
        if state.dirty_bytes > state.eighth_of_budget() {
            self.seal_older(state, Duration::ZERO);
            return Err(Need::Progress);
        }
        if !state.dirty.contains_key(&ino) {
            state.copy.pin(ino);
        }
        let dirty = state.dirty.entry(ino).or_default();
        if dirty.buffer.is_empty() {
            dirty.buffered_at = state.session.clock.boottime();
        }
        (dirty.subtree, dirty.size, dirty.modified) = (subtree, size, state.session.clock.wall_nanos());
        dirty.buffer.write(offset, data);
        dirty.buffer_bytes += data.len() + WRITE_OVERHEAD_BYTES;
        state.dirty_bytes += data.len() + WRITE_OVERHEAD_BYTES;
        if dirty.buffer_bytes >= MAX_BUFFER_BYTES {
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
        let now = state.now();
        let old = state.dirty.iter().filter(|(_, dirty)| !dirty.buffer.is_empty() && dirty.buffered_at + age <= now);
        old.map(|(ino, _)| *ino).collect::<Vec<_>>().into_iter().for_each(|ino| self.seal(state, ino));
    }

    /// Seals the buffer of a file, if it has one.
    pub(super) fn seal(&self, state: &mut State, ino: Ino) {
        if state.dirty.get(&ino).is_some_and(|dirty| !dirty.buffer.is_empty()) && self.try_seal(state, ino).is_none() {
            state.lose_data(ino, Errno::EIO);
        }
    }

    fn try_seal(&self, state: &mut State, ino: Ino) -> Option<()> {
        let (inode, limit) = (state.copy.inode(ino)?, state.lease_of(ino)?.grant.inline_limit);
        let dirty = state.dirty.get_mut(&ino)?;
        let (subtree, size, now, continues) = (dirty.subtree, dirty.size, dirty.modified, !dirty.sealed.is_empty());
        let (parts, bytes) = (std::mem::take(&mut dirty.buffer).into_parts(), std::mem::take(&mut dirty.buffer_bytes));
        state.dirty_bytes -= bytes;
        if LeasedCopy::fits_inline(&inode, limit, size) {
            let data = overlay(0..size, state.inline_body(ino, &inode).ok()?, &parts);
            state.commit_data(subtree, now, Action::StoreBody(StoreBody { ino: ino.0, data }))?;
            state.forget_if_clean(ino);
            return Some(());
        }
        let end = parts.last().map(|(start, bytes)| start + bytes.len() as u64)?;
        state.commit_data(subtree, now, Action::ReserveObjects(ReserveObjects { ino: ino.0, size: end, continues }))?;
        let sealed = Arc::new(SealedBuffer { reservation: state.last_batch, parts, end, bytes });
        let dirty = state.dirty.get_mut(&ino)?;
        dirty.sealed.push_back(Arc::clone(&sealed));
        state.dirty_bytes += bytes;
        if !continues {
            dirty.writer = Some(self.spawn(self.clone().write_sealed(subtree, ino, sealed)));
            state.request_placement(subtree, ino);
        }
        Some(())
    }

    /// Checks that all data of a file are in the log or in objects, and starts the work for that.
    pub(super) fn check_written_back(&self, state: &mut State, ino: Ino) -> Result<(), Need> {
        self.seal(state, ino);
        let Some(subtree) = state.dirty.get(&ino).map(|dirty| dirty.subtree) else { return Ok(()) };
        state.send_log(subtree);
        Err(Need::Progress)
    }

    /// Waits until the data that were written to these files so far are in the log or in objects, or lost.
    pub(super) async fn write_back(&self, inodes: &[Ino]) {
        let (mut open, last) = {
            let mut state = self.lock();
            let open: Vec<_> =
                inodes.iter().filter(|ino| self.check_written_back(&mut state, **ino).is_err()).collect();
            (open, state.last_batch)
        };
        self.wait_until(|state| {
            let first = |ino| Some(state.dirty.get(ino)?.sealed.front()?.reservation);
            open.retain(|ino| first(*ino).is_some_and(|first| first <= last));
            open.is_empty()
        })
        .await;
    }

    /// Writes the sealed buffers of a file to objects, one after the other.
    async fn write_sealed(self, subtree: SubtreeId, ino: Ino, mut sealed: Arc<SealedBuffer>) {
        loop {
            let mut placement = None;
            self.wait_until(|state| {
                placement = state.placement_for(ino, &sealed);
                placement.is_some()
            })
            .await;
            let written = tokio::select! {
                biased;
                // R40: another client may get the file soon.
                () = self.wait_until(|state| !state.has_exclusive_time(subtree)) => continue,
                written = self.write_parts(ino, placement.unwrap_or_default(), &sealed.parts) => written,
            };
            match written {
                Ok(()) => match self.update(|state| state.finish_sealed(ino)) {
                    Some(next) => sealed = next,
                    None => return,
                },
                // The next renewal of the leases replaces a token that is too old.
                Err(error) if error.is_retryable() => tokio::time::sleep(RETRY_DELAY).await,
                Err(error) => {
                    // R54: other parts may still be on their way, and a lease that the client releases has no fence.
                    self.client().session().objects.wait_for_cancellations(ino).await;
                    return self.fail_write_back(subtree, ino, error.errno() == Errno::ENOSPC);
                }
            }
        }
    }

    fn fail_write_back(&self, subtree: SubtreeId, ino: Ino, is_full: bool) {
        self.update(|state| {
            state.is_space_low |= is_full;
            // The end of the lease also removes the lost data from the outer cache.
            let dirs = Vec::from_iter(state.copy.covering_dir(ino));
            state.streams.entry(subtree).and_modify(|stream| stream.give_back(&dirs, false));
            state.lose_data(ino, if is_full { Errno::ENOSPC } else { Errno::EIO });
        });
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
                self.lock().is_space_low = space.free_bytes < MIN_FREE_BYTES.min(space.total_bytes / 2);
            }
            tokio::time::sleep(SPACE_CHECK_INTERVAL).await;
            self.wait_until(|state| state.is_space_low || state.streams.values().any(|it| it.exclusive_leases > 0))
                .await;
        }
    }
}
