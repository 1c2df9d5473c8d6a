//! Start and end of a cache, and its periodic work.

use std::sync::Arc;
use std::time::Duration;

use super::handle::Cache;
use super::sync::SYNC_PATIENCE;
use crate::cache::state::CHECK_INTERVAL;
use crate::cache::state::parts::losses::lost_changes;
use crate::cache::types::{CacheOptions, NoSpace, OuterCache};
use crate::{Client, Result};

/// Longest wait for the ranks to confirm the end of the leases. Without a confirmation, the leases end by time.
const DETACH_TIMEOUT: Duration = Duration::from_secs(2);

impl Cache {
    /// Starts the cache of a session. A session can have only one.
    ///
    /// Errors: the mons cannot be reached.
    pub async fn start(client: Client, options: CacheOptions, outer: Option<Arc<dyn OuterCache>>) -> Result<Self> {
        // R19: the cache opens files without a request, so new owners have to wait for its reclaims from now on.
        client.session().announce_handles(client.deadline()).await?;
        let cache = Self::new(client, options, outer);
        // This task outlives the session, because it cleans up after the end.
        pando_rpc::spawn(cache.clone().maintain());
        cache.spawn(cache.clone().watch_space());
        cache.spawn(cache.clone().keep_renewing());
        Ok(cache)
    }

    /// Takes over the duty to report the lost changes of a cache whose session has ended (R42).
    pub async fn inherit_losses(&self, ended: &Self) {
        ended.wait_until(|state| state.has_ended()).await;
        // The lock of the ended cache is taken before the lock of its successor.
        let mut ended = ended.lock();
        self.lock().inherit_losses(&mut ended);
    }

    /// Waits until all earlier changes are durable (R41).
    ///
    /// Errors: EIO or ENOSPC if changes were lost since the last call. ENOSPC as long as written data wait for space;
    /// these are kept (R61).
    pub async fn sync(&self) -> Result<()> {
        self.store_all(SYNC_PATIENCE).await?;
        self.report_losses()
    }

    /// Waits as [`sync`](Self::sync) does, but reports nothing. A later `sync` reports lost changes.
    pub async fn flush(&self) {
        let _ = self.store_all(Duration::ZERO).await;
    }

    /// Waits until all changes are durable, returns the leases, and ends the session. Written data that wait for space
    /// delay the call until there is space.
    ///
    /// Errors: EIO or ENOSPC if changes were lost since the last [`sync`](Self::sync).
    pub async fn close(self) -> Result<()> {
        self.store_all(Duration::MAX).await?;
        let synced = self.report_losses();
        self.lock().detach_all();
        let closing = async {
            self.wait_until(|state| !state.has_attached_streams()).await;
            self.client().clone().close().await
        };
        // A session that the mons do not end now ends by its timeout.
        let _ = tokio::time::timeout(DETACH_TIMEOUT, closing).await;
        self.client().session().shutdown.stop();
        synced
    }

    pub(super) async fn store_all(&self, patience: Duration) -> Result<(), NoSpace> {
        // The data go first, because they add entries to the logs.
        let dirty = self.lock().dirty_files();
        let written = self.write_back(&dirty, patience).await;
        // Data that wait for space do not hold back the changes of other subtrees.
        let patience = if written.is_ok() { patience } else { Duration::ZERO };
        let subtrees = self.lock().subtrees();
        self.sync_logs(&subtrees, patience).await.and(written)
    }

    /// Fails if changes were lost since the last call, or since the last [`sync`](Self::sync).
    #[doc(hidden)]
    pub fn report_losses(&self) -> Result<()> {
        match self.lock().report_all_losses() {
            Some(errno) => Err(lost_changes(errno)),
            None => Ok(()),
        }
    }

    /// Does the periodic work of the cache, and ends all leases when the session ends.
    async fn maintain(self) {
        while tokio::time::timeout(CHECK_INTERVAL, self.client().ended()).await.is_err() {
            let expired = self.update(|state| state.tick());
            self.invalidate_dirs(&expired).await;
        }
        let dirs = self.update(|state| state.end_session());
        // The copy is freed last, because the invalidation needs its list of inodes.
        self.invalidate_dirs(&dirs).await;
        self.update(|state| state.clear());
    }
}
