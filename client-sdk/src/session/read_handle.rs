//! Handles for files that were opened under a lease, without a request (R33).

use std::sync::Arc;
use std::time::Duration;

use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{CloseRequest, OpenFlag, Operation, ReclaimRequest, ReclaimedHandle};
use pando_proto::{Epoch, Ino, SubtreeId};
use tokio::time::Instant;

use super::call::Call;
use super::reclaim::HANDLES_PER_RECLAIM;
use super::{CallResult, Destination, Session};

/// Time limit for the close of a handle.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest wait for the handles of files whose leases have run out. By then their lease stream has answered, or failed.
const LEASED_FILES_TIMEOUT: Duration = Duration::from_secs(8);

/// A handle that keeps a file after its removal. Dropping it closes the handle in the background.
pub(crate) struct ReadHandle {
    session: Arc<Session>,
    record: ReclaimedHandle,
}

impl Session {
    /// Opens a handle for each inode, and registers the handles as after a takeover (R19). `flags` is a sum of
    /// [`OpenFlag`].
    ///
    /// The requests do not count for the limit of open requests, because others may wait for the end of the lease.
    pub async fn open_read_handles(
        self: &Arc<Self>,
        subtree: SubtreeId,
        inodes: &[Ino],
        flags: u32,
    ) -> Vec<Arc<ReadHandle>> {
        let open = |ino: &Ino| {
            let adopted = if flags == 0 { self.handles.lock().adoptable.remove(&ino.0) } else { None };
            let handle = adopted.unwrap_or_else(|| self.new_handle());
            let record = ReclaimedHandle { handle, ino: ino.0, flags: OpenFlag::Read as u32 | flags };
            self.handles.lock().insert(record, subtree);
            Arc::new(ReadHandle { session: Arc::clone(self), record })
        };
        let opened: Vec<_> = inodes.iter().map(open).collect();
        if !opened.is_empty() {
            let registering = Arc::clone(self).register(subtree, opened.clone());
            let _ = pando_rpc::spawn(registering).await;
        }
        opened
    }

    /// Registers handles. They stay open meanwhile, so that no close overtakes the request.
    async fn register(self: Arc<Self>, subtree: SubtreeId, handles: Vec<Arc<ReadHandle>>) {
        for part in handles.chunks(HANDLES_PER_RECLAIM) {
            let handles = part.iter().map(|handle| handle.record).collect();
            let operation = Operation { op: Some(Op::Reclaim(ReclaimRequest { handles })) };
            match Call::new(Arc::clone(&self), operation, Destination::Subtree(subtree)).beyond_limit().run().await {
                Ok(CallResult { answer: Answer::Reclaim(answer), subtree, .. }) => {
                    self.apply_reclaim_response(subtree, answer)
                }
                // The session has ended, and its files with it.
                Err(error) if error.errno() == pando_proto::Errno::ESTALE => return,
                other => tracing::warn!(error = ?other.err(), "open files have no handles, and go stale if deleted"),
            }
        }
    }

    /// Sets the question by which reclaims learn that the cache has yet to register an open file.
    pub fn watch_leased_files(&self, has_unprotected_files: Box<dyn Fn() -> bool + Send + Sync>) {
        let _ = self.has_unprotected_files.set(has_unprotected_files);
    }

    /// Returns true while an open file has neither a handle nor a valid lease. After a pause of this process, that file
    /// may have moved to any subtree, which keeps it only until the end of our reclaim (R33). `since` limits the wait.
    pub(super) fn awaits_leased_files(&self, since: &mut Option<Instant>) -> bool {
        self.has_unprotected_files.get().is_some_and(|has_some| has_some())
            && since.get_or_insert_with(Instant::now).elapsed() < LEASED_FILES_TIMEOUT
    }

    /// Notes the epoch in which the session has shared leases in a subtree, or that it has none. After that epoch,
    /// reclaims do not end until the files under these leases have handles.
    pub fn set_leased_epoch(&self, subtree: SubtreeId, epoch: Option<Epoch>) {
        let mut handles = self.handles.lock();
        handles.leased_epochs.remove(&subtree);
        handles.leased_epochs.extend(epoch.map(|epoch| (subtree, epoch)));
        handles.changed.notify_waiters();
    }
}

impl Drop for ReadHandle {
    fn drop(&mut self) {
        let ReclaimedHandle { handle, ino, .. } = self.record;
        self.session.start_closing(handle);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let session = Arc::clone(&self.session);
            pando_rpc::spawn_on(&runtime, async move {
                session.close_handle(CloseRequest { handle, ino, ..CloseRequest::default() }, CLOSE_TIMEOUT).await
            });
        }
    }
}
