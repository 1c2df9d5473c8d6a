//! [`Cache`]: the lock around the state, and waits for changes of the state.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use pando_proto::Ino;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, Semaphore};

use super::io::CacheIo;
use super::scratch::{self, ScratchFile};
use crate::Client;
use crate::cache::prefetch::read_ahead;
use crate::cache::state::CacheState;
use crate::cache::types::{CacheContents, CacheOptions, Coverage, OuterCache};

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
    /// Code under this lock never waits. The lock is taken before those of the session.
    guarded: Mutex<Guarded>,
    /// The bytes that open files may still read ahead.
    read_ahead_memory: Arc<Semaphore>,
    /// The bytes of writes that scratch files may still keep (R94).
    scratch_memory: Arc<Semaphore>,
    /// This signal wakes all calls that wait for a change of the state.
    changed: Notify,
}

/// The values under the lock of a cache.
struct Guarded {
    state: CacheState,
    io: CacheIo,
}

/// The locked state of a cache. Dropping it carries out the effects of all steps, and then releases the lock.
pub(super) struct LockedState<'c> {
    cache: &'c Cache,
    guard: MutexGuard<'c, Guarded>,
}

impl LockedState<'_> {
    /// Returns the connections, tasks and handles, as they are before the effects of the present steps.
    pub fn io(&mut self) -> &mut CacheIo {
        &mut self.guard.io
    }

    // Most calls have no effects, so the loop stays out of their code.
    #[inline(never)]
    fn carry_out_effects(&mut self) {
        let Guarded { state, io } = &mut *self.guard;
        for effect in state.take_effects() {
            io.carry_out(self.cache, effect);
        }
    }
}

impl Deref for LockedState<'_> {
    type Target = CacheState;

    fn deref(&self) -> &CacheState {
        &self.guard.state
    }
}

impl DerefMut for LockedState<'_> {
    fn deref_mut(&mut self) -> &mut CacheState {
        &mut self.guard.state
    }
}

impl Drop for LockedState<'_> {
    fn drop(&mut self) {
        self.end_step();
        if self.has_effects() {
            self.carry_out_effects();
        }
    }
}

impl std::fmt::Debug for Cache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Cache").field(&self.0.client).finish()
    }
}

impl Cache {
    pub(super) fn new(client: Client, options: CacheOptions, outer: Option<Arc<dyn OuterCache>>) -> Self {
        let session = client.session();
        let mut state = CacheState::new(session.client, Arc::clone(&session.clock), session.map.clone(), options);
        state.keep_crash_records(&session.crash_records, session.numbers_after);
        if session.disk.is_some() {
            state.enable_disk();
        }
        let guarded = Mutex::new(Guarded { state, io: CacheIo::default() });
        let read_ahead_memory = read_ahead::memory_for(options.bytes);
        let scratch_memory = scratch::memory_for(options.bytes);
        let changed = Notify::new();
        let parts = Arc::new(CacheParts { client, outer, guarded, read_ahead_memory, scratch_memory, changed });
        let weak = Arc::downgrade(&parts);
        let has_unprotected_files =
            move || weak.upgrade().is_some_and(|parts| Self(parts).lock().has_unprotected_files());
        parts.client.session().watch_leased_files(Box::new(has_unprotected_files));
        Self(parts)
    }

    /// Returns the client of the session.
    pub fn client(&self) -> &Client {
        &self.0.client
    }

    /// Returns the memory and the leases that the cache has now.
    pub fn contents(&self) -> CacheContents {
        self.lock().contents()
    }

    /// Returns true if no lease has ended since an answer was given. Then [`OuterCache::invalidate`] will be called before
    /// another client changes what the answer shows.
    pub fn still_covers(&self, coverage: Option<Coverage>) -> bool {
        coverage.is_some_and(|coverage| self.lock().still_covers(coverage))
    }

    /// Ends names and attributes in the outer cache, also those of answers that are on their way there.
    pub(super) async fn invalidate(&self, dirs: Vec<u64>, inodes: Vec<u64>) {
        // The coverage ends first, so that the outer cache does not store an old answer after the invalidation.
        self.lock().end_coverage();
        if let Some(outer) = &self.0.outer {
            Arc::clone(outer).invalidate(dirs, inodes).await;
        }
    }

    pub(super) fn outer(&self) -> Option<&dyn OuterCache> {
        self.0.outer.as_deref()
    }

    /// Returns a future that ends with the next [`update`](Self::update).
    pub(super) fn changed(&self) -> Notified<'_> {
        self.0.changed.notified()
    }

    pub(in crate::cache) fn read_ahead_memory(&self) -> &Arc<Semaphore> {
        &self.0.read_ahead_memory
    }

    pub(super) fn scratch_memory(&self) -> &Arc<Semaphore> {
        &self.0.scratch_memory
    }

    /// Returns the writes of an open file that has lost its name before another session could see it (R94).
    pub(super) fn scratch_file(&self, ino: Ino) -> Option<Arc<ScratchFile>> {
        self.lock().io().scratch_files.get(&ino).cloned()
    }

    /// Locks the state for steps that no call waits for. Other steps use [`update`](Self::update).
    pub(super) fn lock(&self) -> LockedState<'_> {
        LockedState { cache: self, guard: self.0.guarded.lock() }
    }

    /// Changes the state, releases the lock, and then wakes the calls that wait.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut LockedState<'_>) -> T) -> T {
        let result = change(&mut self.lock());
        self.0.changed.notify_waiters();
        result
    }

    /// Checks a condition now and after each [`update`](Self::update), until it holds.
    pub(super) async fn wait_until(&self, mut is_done: impl FnMut(&mut CacheState) -> bool) {
        loop {
            // The wait begins before the check, so that no update between the two is missed.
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
        let running = pando_rpc::spawn(async move {
            tokio::select! {
                biased;
                () = client.ended() => {}
                () = task => {}
            }
        });
        running.abort_handle()
    }
}
