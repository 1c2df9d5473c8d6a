//! [`Cache`]: calls on inodes that use leases on directories (docs/LEASES.md).
//!
//! | file | contents |
//! |---|---|
//! | `inode.rs`, `file.rs` | the calls |
//! | `state.rs` | the copy, the leases, and the checks that a call may use them |
//! | `operations.rs` | an operation runs on the copy, or goes to the rank |
//! | `log.rs` | changes that the rank has not acknowledged |
//! | `write_back.rs`, `extents.rs` | written data, until they are in the log or in objects |
//! | `stream.rs` | the lease stream to the owner of one subtree |
//! | `recall.rs` | the end of leases: by recall, by time, or for lack of memory |

mod extents;
mod file;
mod inode;
mod log;
mod operations;
mod recall;
mod state;
mod stream;
mod write_back;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use pando_proto::mds::Caller;
use pando_proto::{Errno, Ino};
use tokio::sync::Notify;

pub use self::file::CachedFile;
pub use self::inode::Inode;
use self::state::{Need, State};
use crate::{Client, Error, Result};

/// Requests for leases that one call makes before it asks the rank instead.
const MAX_LEASE_ROUNDS: usize = 12;
/// Longest wait for the ranks to confirm the end of the leases. Without a confirmation, the leases end by time.
const DETACH_TIMEOUT: Duration = Duration::from_secs(2);

/// Settings of a [`Cache`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheOptions {
    /// Memory for records, leases and unsent changes, in bytes.
    pub bytes: u64,
    /// Changes may return before they are durable. Without this option, the cache takes no exclusive leases.
    pub writes_back: bool,
}

impl Default for CacheOptions {
    fn default() -> Self {
        Self { bytes: 256 << 20, writes_back: true }
    }
}

/// A further cache that keeps answers of a [`Cache`], such as that of the kernel (R43).
pub trait OuterCache: Send + Sync + 'static {
    /// Ends the cached names in `dirs`, and the cached attributes of `inodes`. The future must not wait for calls of the
    /// [`Cache`].
    fn invalidate(self: Arc<Self>, dirs: Vec<u64>, inodes: Vec<u64>) -> BoxFuture<'static, ()>;
}

/// Proof that leases have covered an answer. See [`Cache::still_covers`].
#[derive(Clone, Copy, Debug)]
pub struct Coverage(u64);

/// An answer that an [`OuterCache`] may want to keep.
#[derive(Clone, Debug)]
pub struct Covered<T> {
    /// The answer.
    pub value: T,
    /// `None` if no lease covers the answer.
    pub coverage: Option<Coverage>,
}

/// Cache of one session. Clones share it.
///
/// All calls see the changes that any client has completed before (I5). But unlike the calls of [`Client`], a change
/// may return before it is durable: [`CachedFile::sync`] and [`sync`](Self::sync) wait for that. Calls have no deadline,
/// and may be dropped at any time. The cache keeps its session alive until [`close`](Self::close).
#[derive(Clone)]
pub struct Cache(Arc<Shared>);

struct Shared {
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
    /// Starts the cache of a session. A session can have only one.
    ///
    /// Errors: the mons cannot be reached.
    pub async fn start(client: Client, options: CacheOptions, outer: Option<Arc<dyn OuterCache>>) -> Result<Self> {
        client.session().announce_handles(client.deadline()).await?;
        let state = Mutex::new(State::new(Arc::clone(client.session()), options));
        let cache = Self(Arc::new(Shared { client, outer, state, changed: Notify::new() }));
        tokio::spawn(cache.clone().maintain());
        cache.spawn(cache.clone().watch_space());
        Ok(cache)
    }

    /// Takes over the duty to report the lost changes of a cache whose session has ended (R42).
    pub async fn inherit_losses(&self, ended: &Self) {
        ended.wait_until(|state| state.is_closed && state.streams.is_empty()).await;
        let (ended, mut state) = (ended.lock(), self.lock());
        let open = ended.open.iter().filter_map(|(ino, open)| Some((*ino, open.unreported_loss()?.1)));
        for (ino, errno) in ended.closed_losses.iter().map(|(ino, errno)| (*ino, *errno)).chain(open) {
            state.note_loss(ino, errno);
        }
        state.unreported_loss = ended.unreported_loss;
    }

    /// Returns the client of the session.
    pub fn client(&self) -> &Client {
        &self.0.client
    }

    /// Returns the inode with this number, for calls on behalf of a user.
    pub fn inode(&self, ino: u64, caller: Caller) -> Inode<'_> {
        Inode { cache: self, ino: Ino(ino), caller }
    }

    /// Returns true if no lease has ended since an answer was given. Then [`OuterCache::invalidate`] will be called before
    /// another client changes what the answer shows.
    pub fn still_covers(&self, coverage: Option<Coverage>) -> bool {
        coverage.is_some_and(|Coverage(invalidations)| self.lock().invalidations == invalidations)
    }

    /// Waits until all earlier changes are durable (R41).
    ///
    /// Errors: EIO or ENOSPC if changes were lost since the last call.
    pub async fn sync(&self) -> Result<()> {
        let dirty: Vec<Ino> = self.lock().dirty.keys().copied().collect();
        self.write_back(&dirty).await;
        let subtrees: Vec<_> = self.lock().streams.keys().copied().collect();
        self.sync_logs(&subtrees).await;
        self.lock().unreported_loss.take().map_or(Ok(()), |errno| Err(lost_changes(errno)))
    }

    /// Waits until all changes are durable, returns the leases, and ends the session.
    ///
    /// Errors: as [`sync`](Self::sync).
    pub async fn close(self) -> Result<()> {
        let synced = self.sync().await;
        self.lock().detach_all();
        let closing = async {
            self.wait_until(|state| state.streams.values().all(|stream| !stream.is_attached())).await;
            self.0.client.clone().close().await
        };
        // A session that the mons do not end now ends by its timeout.
        let _ = tokio::time::timeout(DETACH_TIMEOUT, closing).await;
        self.0.client.session().shutdown.stop();
        synced
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the state, and wakes the calls that wait.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.lock());
        self.0.changed.notify_waiters();
        result
    }

    async fn wait_until(&self, mut is_done: impl FnMut(&mut State) -> bool) {
        loop {
            let changed = self.0.changed.notified();
            if is_done(&mut self.lock()) {
                return;
            }
            changed.await;
        }
    }

    /// Runs a task until the session ends.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> tokio::task::AbortHandle {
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

    /// Repeats an attempt to answer a call about the inode `base` from the copy, until the attempt has all that it needs.
    /// Returns `None` if the call has to go to the rank.
    async fn locally<T>(&self, base: Ino, mut attempt: impl FnMut(&mut State) -> Result<T, Need>) -> Option<T> {
        let mut rounds = 0;
        while rounds < MAX_LEASE_ROUNDS && !self.0.client.is_ended() {
            let changed = self.0.changed.notified();
            let outcome = attempt(&mut self.lock());
            match outcome {
                Ok(answer) => return Some(answer),
                Err(Need::Rank) => break,
                Err(Need::Progress) => changed.await,
                Err(Need::Lease(request)) => {
                    rounds += 1;
                    self.acquire(base, request).await?;
                }
                Err(Need::Handle(subtree, ino)) => {
                    self.sync_logs(&[subtree]).await;
                    Box::pin(self.register_open_files(subtree, vec![ino])).await;
                }
            }
        }
        None
    }
}

fn lost_changes(errno: Errno) -> Error {
    Error::with_message(errno, "changes that had succeeded could not be stored: check the files, and write them again")
}
