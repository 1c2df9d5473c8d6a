//! Start and end of a cache, and its periodic work.

use std::sync::Arc;
use std::time::Duration;

use pando_proto::Ino;

use super::handle::Cache;
use super::losses::{LossReason, lost_changes};
use super::state::{CHECK_INTERVAL, State};
use super::sync::SYNC_PATIENCE;
use super::types::{CacheOptions, NoSpace, OuterCache};
use crate::{Client, Result};

/// Longest wait for the ranks to confirm the end of the leases. Without a confirmation, the leases end by time.
const DETACH_TIMEOUT: Duration = Duration::from_secs(2);
/// Time between two searches for leases that are not needed.
const GIVE_BACK_INTERVAL: Duration = Duration::from_secs(1);

impl Cache {
    /// Starts the cache of a session. A session can have only one.
    ///
    /// Errors: the mons cannot be reached.
    pub async fn start(client: Client, options: CacheOptions, outer: Option<Arc<dyn OuterCache>>) -> Result<Self> {
        client.session().announce_handles(client.deadline()).await?;
        let cache = Self::new(client, options, outer);
        tokio::spawn(cache.clone().maintain());
        cache.spawn(cache.clone().watch_space());
        Ok(cache)
    }

    /// Takes over the duty to report the lost changes of a cache whose session has ended (R42).
    pub async fn inherit_losses(&self, ended: &Self) {
        ended.wait_until(|state| state.is_closed && state.streams.is_empty()).await;
        let ended = ended.lock();
        let State { losses, open, .. } = &mut *self.lock();
        losses.inherit(&ended.losses, |ino| open.contains_key(&ino));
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
            self.wait_until(|state| state.streams.values().all(|stream| !stream.is_attached())).await;
            self.client().clone().close().await
        };
        // A session that the mons do not end now ends by its timeout.
        let _ = tokio::time::timeout(DETACH_TIMEOUT, closing).await;
        self.client().session().shutdown.stop();
        synced
    }

    async fn store_all(&self, patience: Duration) -> Result<(), NoSpace> {
        let dirty: Vec<Ino> = self.lock().buffers.files().collect();
        self.write_back(&dirty, patience).await?;
        let subtrees: Vec<_> = self.lock().streams.keys().copied().collect();
        self.sync_logs(&subtrees, patience).await
    }

    fn report_losses(&self) -> Result<()> {
        match self.lock().losses.report_all() {
            Some(errno) => Err(lost_changes(errno)),
            None => Ok(()),
        }
    }

    /// Does the periodic work of the cache, and ends all leases when the session ends.
    async fn maintain(self) {
        let mut next_search = Duration::ZERO;
        while tokio::time::timeout(CHECK_INTERVAL, self.client().ended()).await.is_err() {
            let expired = self.update(|state| {
                self.seal_old_buffers(state);
                if state.must_give_back_leases() || state.now() >= next_search {
                    next_search = state.now() + GIVE_BACK_INTERVAL;
                    state.give_back_leases();
                }
                state.take_expired()
            });
            self.invalidate_dirs(&expired).await;
        }
        let dirs = self.update(|state| {
            state.is_closed = true;
            for subtree in state.streams.keys().copied().collect::<Vec<_>>() {
                self.lose_log(state, subtree, &LossReason::SessionEnded);
            }
            state.leases.dirs_where(|_| true)
        });
        self.invalidate_dirs(&dirs).await;
        self.update(State::clear);
    }
}
