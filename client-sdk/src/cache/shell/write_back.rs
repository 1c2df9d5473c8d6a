//! The task that writes the sealed buffers of a file to objects, and waits for written data (R41).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::FuturesOrdered;
use futures_util::{StreamExt as _, TryStreamExt as _};
use pando_proto::mds::Placement;
use pando_proto::{Errno, Ino, Reason};
use pando_rpc::waiting_for;

use super::handle::Cache;
use crate::Result;
use crate::cache::state::CacheState;
use crate::cache::state::parts::buffers::SealedBuffer;
use crate::cache::types::NoSpace;
use crate::file::FileObjects;

/// Buffers of one file, and ranges of one buffer, that are written at the same time.
const MAX_PARALLEL_BUFFERS: usize = 8;
const MAX_PARALLEL_RANGES: usize = 512;
/// Pause before object writes are repeated.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Pause before object writes are repeated that have found no space.
const NO_SPACE_RETRY_DELAY: Duration = Duration::from_millis(400);
/// Time between two checks of the free space, while the cache has exclusive leases.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Cache {
    /// Waits until the data that were written to these files so far are in the log or in objects, or lost.
    pub(super) async fn write_back(&self, inodes: &[Ino], patience: Duration) -> Result<(), NoSpace> {
        let (mut unwritten, last) = self.lock().begin_write_back(inodes);
        let writing = self.wait_unless_full(patience, |state| state.progress_of_write_back(&mut unwritten, last));
        waiting_for("OSDs to store written data", writing).await
    }

    /// Writes the sealed buffers of a file to objects, beginning with `first`, and repeats what has failed.
    pub(super) async fn write_sealed(self, ino: Ino, mut first: Arc<SealedBuffer>) {
        let subtree = first.content.subtree;
        loop {
            // Each round begins again with the oldest buffer that is not reported.
            self.wait_until(|state| state.next_to_write(ino, &first, 0).is_ok()).await;
            let written = tokio::select! {
                biased;
                // R40: another client may get the file soon.
                () = self.wait_until(|state| !state.has_exclusive_time(subtree)) => continue,
                written = self.write_in_parallel(ino, &mut first) => written,
            };
            match written {
                Ok(()) => return,
                // R61: the data stay. The update wakes the calls that have to fail meanwhile.
                Err(error) if error.errno() == Errno::ENOSPC => {
                    if self.update(|state| state.note_no_space(ino)) {
                        let cure = "remove files and the snapshots that hold them, or add an OSD to the data pool";
                        tracing::warn!(%ino, "written data wait for space: {cure}");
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
                    return self.update(|state| state.fail_write_back(subtree, ino, error));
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
            let has_next = |state: &mut CacheState| {
                next = state.next_to_write(ino, first, count).ok();
                next.is_some()
            };
            // The task waits until the oldest write ends, or a further buffer may begin.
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

    async fn write_parts(&self, ino: Ino, placement: Placement, parts: &[(u64, Bytes)]) -> Result<()> {
        let objects = FileObjects::under_lease(self.client().session(), ino.0, placement);
        let write = |at: usize| objects.write(parts[at].0, &parts[at].1);
        let before = self.client().map();
        let writing = futures_util::stream::iter(0..parts.len()).map(write).buffer_unordered(MAX_PARALLEL_RANGES);
        writing.try_collect::<()>().await?;
        // R125: a log cannot void its report, so the writer itself repeats what a disk may have lost meanwhile.
        let after = self.client().map();
        if after.epoch != before.epoch && after.last_loss() > before.last_loss() {
            return Err(crate::Error::new(Reason::Unavailable, "a disk was lost during the write"));
        }
        Ok(())
    }

    /// Watches the free space of the cluster (R42).
    pub(super) async fn watch_space(self) {
        loop {
            if let Ok(space) = self.client().statfs().await {
                self.lock().note_space(space.free_bytes, space.total_bytes);
            }
            tokio::time::sleep(SPACE_CHECK_INTERVAL).await;
            // A cache that only reads sends no further questions.
            self.wait_until(|state| state.needs_space_reports()).await;
        }
    }
}
