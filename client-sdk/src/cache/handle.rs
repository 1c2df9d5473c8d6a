//! [`Cache`]: the lock around the state, and waits for changes of the state.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::state::State;
use super::types::{CacheContents, CacheOptions, Coverage, OuterCache};
use crate::Client;

/// Cache of one session. Clones share it.
///
/// All calls see the changes that any client has completed before (I5). But unlike the calls of [`Client`], a change
/// may return before it is durable: [`CachedFile::sync`](crate::CachedFile::sync) and [`sync`](Self::sync) wait for that.
/// Calls have no deadline, and may be dropped at any time. The cache keeps its session alive until
/// [`close`](Self::close).
#[derive(Clone)]
pub struct Cache(Arc<CacheParts>);

struct CacheParts {
    client: Client,
    outer: Option<Arc<dyn OuterCache>>,
    state: Mutex<State>,
    /// This signal wakes all calls that wait for a change of the state.
    changed: Notify,
}

impl std::fmt::Debug for Cache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Cache").field(&self.0.client).finish()
    }
}

impl Cache {
    pub(super) fn new(client: Client, options: CacheOptions, outer: Option<Arc<dyn OuterCache>>) -> Self {
        let state = Mutex::new(State::new(Arc::clone(client.session()), options));
        Self(Arc::new(CacheParts { client, outer, state, changed: Notify::new() }))
    }

    /// Returns the client of the session.
    pub fn client(&self) -> &Client {
        &self.0.client
    }

    /// Returns the memory and the leases that the cache has now.
    pub fn contents(&self) -> CacheContents {
        let state = self.lock();
        let usage = state.copy.usage();
        let log_bytes: usize = state.streams.values().map(|stream| stream.log.bytes()).sum();
        CacheContents {
            inode_bytes: usage.meta_bytes - usage.name_bytes,
            name_bytes: usage.name_bytes,
            body_bytes: usage.body_bytes,
            dirty_bytes: (log_bytes + state.buffers.bytes()) as u64,
            leases: state.leases.len() as u64,
        }
    }

    /// Returns true if no lease has ended since an answer was given. Then [`OuterCache::invalidate`] will be called before
    /// another client changes what the answer shows.
    pub fn still_covers(&self, coverage: Option<Coverage>) -> bool {
        coverage.is_some_and(|Coverage(invalidations)| self.lock().leases.invalidations() == invalidations)
    }

    /// Ends names and attributes in the outer cache, also those of answers that are on their way there.
    pub(super) async fn invalidate(&self, dirs: Vec<u64>, inodes: Vec<u64>) {
        self.lock().leases.count_invalidation();
        if let Some(outer) = &self.0.outer {
            Arc::clone(outer).invalidate(dirs, inodes).await;
        }
    }

    /// Returns a future that ends with the next [`update`](Self::update).
    pub(super) fn changed(&self) -> Notified<'_> {
        self.0.changed.notified()
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }

    /// Changes the state, and wakes the calls that wait.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.lock());
        self.0.changed.notify_waiters();
        result
    }

    pub(super) async fn wait_until(&self, mut is_done: impl FnMut(&mut State) -> bool) {
        loop {
            let changed = self.0.changed.notified();
            if is_done(&mut self.lock()) {
                return;
            }
            changed.await;
        }
    }

    /// Runs a task until the session ends.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> tokio::task::AbortHandle {
        let client = self.0.client.clone();
        let running = tokio::spawn(async move {
            tokio::select! {
                biased;
                () = client.ended() => {}
                () = task => {}
            }
        });
        running.abort_handle()
    }
}
