//! Names and attributes that the kernel keeps while leases cover them (R43).
//!
//! Attributes can be invalidated at any time. A name can expire only under the lock of its directory, and the holder of
//! this lock may wait for the cluster. So names expire in the background. Meanwhile the attributes of their directory
//! are invalid. The kernel asks for them before each walk through the directory, and this request waits.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use fuser::{INodeNo, Notifier};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use lru::LruCache;
use pando_client::{Cache, Caller, Coverage, Covered, Metadata, OuterCache};
use tokio::sync::{Notify, Semaphore};

use crate::connection::Connection;
use crate::lock;
use crate::pages::Pages;

/// Time for which the kernel keeps names and attributes that a lease covers.
const TIMEOUT: Duration = Duration::from_secs(3600);
/// Longest time that a recall waits for names to expire.
const RECALL_WAIT: Duration = Duration::from_millis(20);
/// The kernel stores the timeout of a name when the calling thread runs again, which may be after the expiry. So a name
/// expires again when it has this age, before walks continue.
const SETTLE_TIME: Duration = Duration::from_millis(10);
/// Younger names expire once more after this time, for threads that had to wait for a processor.
const REPEAT_TIME: Duration = Duration::from_secs(2);
/// Time between two attempts to expire names, and between two checks of a walk that waits.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// An expiry that waits so long for the lock of a directory is taken for a deadlock.
const DEADLOCK_TIME: Duration = Duration::from_secs(1);
/// Time between two checks of the open files that no lease covers.
const PAGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Directories whose names expire at the same time, each on a thread.
const MAX_THREADS: usize = 8;
/// Names that are compared with the cluster at the same time.
const MAX_PARALLEL_CHECKS: usize = 64;
/// Memory of a remembered name, without its bytes.
const NAME_BYTES: usize = 128;

/// A name that the kernel may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Name {
    /// The inode. `None` if the kernel knows that the name does not exist.
    ino: Option<u64>,
    answered_at: Instant,
    /// The name has expired at least once.
    has_expired: bool,
}

type Names = HashMap<Box<[u8]>, Name>;

/// A directory whose names are expiring.
#[derive(Default)]
struct Expiry {
    names: Names,
    /// Other clients may change the directory, so walks through it have to wait.
    blocks_walks: bool,
    /// The start of the system call that is under way.
    waits_since: Option<Instant>,
}

struct Tables {
    /// The names that leases cover, by directory.
    cached: LruCache<u64, Names>,
    cached_bytes: usize,
    expiring: HashMap<u64, Expiry>,
    /// The number of requests that wait for the cluster while the kernel may hold the lock of a directory.
    busy: HashMap<u64, usize>,
    pages: Pages,
}

/// See the [module](self). Inode numbers are those of the cluster.
pub struct KernelCache {
    /// The mounted directory. The kernel always calls it 1.
    root: u64,
    budget_bytes: usize,
    /// The channel to the kernel, and the timeout that is safe with this kernel.
    kernel: OnceLock<(Notifier, Duration)>,
    tables: Mutex<Tables>,
    threads: Semaphore,
    /// This signal wakes recalls and walks that wait for an expiry.
    changed: Notify,
}

impl Tables {
    fn take_dir(&mut self, dir: u64) -> Names {
        let names = self.cached.pop(&dir).unwrap_or_default();
        self.cached_bytes -= names.keys().map(|name| name.len() + NAME_BYTES).sum::<usize>();
        names
    }

    fn take_name(&mut self, dir: u64, name: &[u8]) -> Option<Name> {
        let expiring = self.expiring.get_mut(&dir).and_then(|expiry| expiry.names.remove(name));
        let Some(names) = self.cached.peek_mut(&dir) else { return expiring };
        let cached = names.remove(name).inspect(|_| self.cached_bytes -= name.len() + NAME_BYTES);
        if names.is_empty() {
            self.cached.pop(&dir);
        }
        cached.or(expiring)
    }

    fn has_unexpired_names(&self, dir: u64) -> bool {
        self.expiring.get(&dir).is_some_and(|expiry| expiry.names.values().any(|name| !name.has_expired))
    }
}

impl KernelCache {
    pub fn new(root: u64, budget_bytes: usize) -> Self {
        let (cached, pages) = (LruCache::unbounded(), Pages::new(budget_bytes / 4));
        let tables =
            Mutex::new(Tables { cached, cached_bytes: 0, expiring: HashMap::new(), busy: HashMap::new(), pages });
        let (kernel, threads) = (OnceLock::new(), Semaphore::new(MAX_THREADS));
        Self { root, budget_bytes: budget_bytes / 4 * 3, kernel, tables, threads, changed: Notify::new() }
    }

    /// Connects to the kernel. A kernel that cannot end all names at once (before Linux 6.16) keeps none.
    pub fn connect(&self, notifier: Notifier) {
        let timeout = if notifier.inc_epoch().is_ok() { TIMEOUT } else { Duration::ZERO };
        let _ = self.kernel.set((notifier, timeout));
    }

    /// Returns the number that the kernel uses for an inode.
    pub fn to_kernel(&self, ino: u64) -> INodeNo {
        if ino == self.root { INodeNo::ROOT } else { INodeNo(ino) }
    }

    /// Returns the number that the cluster uses for an inode.
    pub fn to_cluster(&self, ino: INodeNo) -> u64 {
        if ino == INodeNo::ROOT { self.root } else { ino.0 }
    }

    /// Sends a notification. It fails only if the kernel does not know the object, or if the mount has ended.
    fn notify(&self, send: impl FnOnce(&Notifier) -> std::io::Result<()>) {
        self.kernel.get().map(|(notifier, _)| send(notifier));
    }

    fn timeout_if(&self, is_covered: bool) -> Duration {
        self.kernel.get().filter(|_| is_covered).map_or(Duration::ZERO, |(_, timeout)| *timeout)
    }

    /// Makes the kernel ask again for the attributes of an inode.
    pub fn invalidate_attributes(&self, ino: u64) {
        self.notify(|kernel| kernel.inval_inode(self.to_kernel(ino), -1, 0));
    }

    /// Uses the table of the files whose pages the kernel may have.
    pub fn pages<T>(&self, change: impl FnOnce(&mut Pages) -> T) -> T {
        change(&mut lock(&self.tables).pages)
    }

    /// Counts an open that can read pages. Returns false if the kernel has to remove the pages at this open.
    pub fn open_pages(&self, cache: &Cache, found: &Covered<Metadata>) -> bool {
        self.pages(|pages| pages.open(&found.value, cache.still_covers(found.coverage)))
    }

    /// Returns the time for which the kernel may keep attributes.
    pub fn keep_attributes(&self, cache: &Cache, found: &Covered<Metadata>) -> Duration {
        let mut tables = lock(&self.tables);
        let (ino, is_covered) = (found.value.ino(), cache.still_covers(found.coverage));
        tables.pages.observe(&found.value, is_covered);
        self.timeout_if(is_covered && tables.pages.staleness(ino).is_none() && !tables.expiring.contains_key(&ino))
    }

    /// Removes the pages of a file, if they may be older than its attributes (R44).
    pub async fn drop_stale_pages(self: &Arc<Self>, ino: u64) {
        let Some(staleness) = self.pages(|pages| pages.staleness(ino)) else { return };
        let this = Arc::clone(self);
        // The kernel waits for reads and writes of these pages.
        let _ =
            tokio::task::spawn_blocking(move || this.notify(|kernel| kernel.inval_inode(this.to_kernel(ino), 0, 0)))
                .await;
        self.pages(|pages| pages.dropped(ino, staleness));
    }

    /// Keeps removing stale pages of open files. mmap(2) and splice(2) use pages without asking for attributes.
    pub async fn watch_pages(self: Arc<Self>, connection: Connection) {
        loop {
            tokio::time::sleep(PAGE_CHECK_INTERVAL).await;
            let cache = connection.cache().await;
            for ino in self.pages(|pages| pages.uncovered()) {
                if let Ok(found) = cache.inode(ino, Caller::default()).metadata().await {
                    self.keep_attributes(&cache, &found);
                    self.drop_stale_pages(ino).await;
                }
            }
        }
    }

    /// Returns the time for which the kernel may keep a name, or its absence, and remembers the name.
    pub fn keep_name(self: &Arc<Self>, cache: &Cache, dir: u64, name: &[u8], found: Covered<Option<u64>>) -> Duration {
        let mut tables = lock(&self.tables);
        let timeout = self.timeout_if(cache.still_covers(found.coverage));
        if !timeout.is_zero() {
            self.remember(
                &mut tables,
                dir,
                name,
                Name { ino: found.value, answered_at: Instant::now(), has_expired: false },
            );
        }
        timeout
    }

    fn remember(self: &Arc<Self>, tables: &mut Tables, dir: u64, name: &[u8], known: Name) {
        if tables.cached.get_or_insert_mut(dir, Names::new).insert(name.into(), known).is_none() {
            tables.cached_bytes += name.len() + NAME_BYTES;
        }
        if let Some((&oldest, _)) = tables.cached.peek_lru().filter(|_| tables.cached_bytes > self.budget_bytes) {
            let names = tables.take_dir(oldest);
            self.start_expiry(tables, oldest, names);
        }
    }

    /// Forgets a name that the kernel removes or replaces itself.
    pub fn forget_name(&self, dir: u64, name: &[u8]) {
        lock(&self.tables).take_name(dir, name);
    }

    /// Follows a rename. The kernel gives the timeout of the old name to the new one.
    pub fn rename(
        self: &Arc<Self>,
        cache: &Cache,
        names: [(u64, &[u8]); 2],
        is_exchange: bool,
        coverage: Option<Coverage>,
    ) {
        let mut tables = lock(&self.tables);
        let [from, to] = names.map(|(dir, name)| tables.take_name(dir, name));
        for ((dir, name), moved) in names.into_iter().zip([to.filter(|_| is_exchange), from]) {
            let Some(moved) = moved.map(|moved| Name { has_expired: false, ..moved }) else { continue };
            if cache.still_covers(coverage) {
                self.remember(&mut tables, dir, name, moved);
            } else {
                self.start_expiry(&mut tables, dir, Names::from([(name.into(), moved)]));
                tables.expiring.entry(dir).and_modify(|expiry| expiry.blocks_walks = true);
                self.invalidate_attributes(dir);
            }
        }
    }

    /// Counts the start or the end of a request that waits while the kernel may hold the lock of a directory. No thread
    /// asks for this lock meanwhile: the process could not be killed while it waits.
    pub fn set_busy(&self, dir: u64, is_busy: bool) {
        let mut tables = lock(&self.tables);
        let before = tables.busy.remove(&dir).unwrap_or(0);
        let count = if is_busy { before + 1 } else { before.saturating_sub(1) };
        tables.busy.extend((count > 0).then_some((dir, count)));
        if tables.expiring.contains_key(&dir) {
            self.changed.notify_waiters();
        }
    }

    fn start_expiry(self: &Arc<Self>, tables: &mut Tables, dir: u64, names: Names) {
        for (name, known) in names {
            let expiry = tables.expiring.entry(dir).or_insert_with(|| {
                tokio::spawn(Arc::clone(self).expire_all(dir));
                Expiry::default()
            });
            if !known.has_expired || !expiry.names.contains_key(&name) {
                expiry.names.insert(name, known);
            }
        }
    }

    /// Expires the names of a directory until none is left.
    async fn expire_all(self: Arc<Self>, dir: u64) {
        let mut recent = Names::new();
        loop {
            if !lock(&self.tables).busy.contains_key(&dir) {
                let (_thread, this) = (self.threads.acquire().await, Arc::clone(&self));
                recent.extend(tokio::task::spawn_blocking(move || this.expire_names(dir)).await.unwrap_or_default());
            }
            let is_done = {
                let expiring = &mut lock(&self.tables).expiring;
                expiring.get(&dir).is_some_and(|expiry| expiry.names.is_empty()) && expiring.remove(&dir).is_some()
            };
            self.changed.notify_waiters();
            if is_done {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if !recent.is_empty() {
            tokio::time::sleep(REPEAT_TIME).await;
            self.start_expiry(&mut lock(&self.tables), dir, recent);
        }
    }

    /// Expires each name of a directory once. Returns those that have to expire again after [`REPEAT_TIME`].
    fn expire_names(&self, dir: u64) -> Names {
        let names = lock(&self.tables).expiring.get(&dir).map(|expiry| expiry.names.clone()).unwrap_or_default();
        let mut recent = Names::new();
        for (name, known) in names {
            let (now, mut tables) = (Instant::now(), lock(&self.tables));
            if tables.busy.contains_key(&dir) {
                break;
            }
            tables.expiring.entry(dir).and_modify(|expiry| expiry.waits_since = Some(now));
            drop(tables);
            self.notify(|kernel| kernel.expire_entry(self.to_kernel(dir), OsStr::from_bytes(&name)));
            let (age, expired) = (now - known.answered_at, Name { has_expired: true, ..known });
            if let Some(ino) = known.ino.filter(|_| age < REPEAT_TIME) {
                // The kernel may have created the inode after the invalidation of its attributes.
                self.invalidate_attributes(ino);
                recent.insert(name.clone(), expired);
            }
            lock(&self.tables).expiring.entry(dir).and_modify(|expiry| {
                expiry.waits_since = None;
                match expiry.names.get_mut(&name).filter(|present| **present == known) {
                    Some(present) if known.ino.is_some() && age < SETTLE_TIME => *present = expired,
                    Some(_) => drop(expiry.names.remove(&name)),
                    None => {}
                }
            });
        }
        recent
    }

    /// Waits until a walk through a directory finds no outdated name.
    pub async fn wait_for_walk(&self, cache: &Cache, dir: u64) {
        let mut is_outdated = false;
        loop {
            let changed = self.changed.notified();
            let waited = {
                let tables = lock(&self.tables);
                let Some(expiry) = tables.expiring.get(&dir).filter(|expiry| expiry.blocks_walks) else { return };
                expiry.waits_since.filter(|_| !tables.busy.contains_key(&dir)).map_or(Duration::ZERO, |at| at.elapsed())
            };
            // The caller itself may hold the lock for which the expiry waits.
            if is_outdated && waited > DEADLOCK_TIME {
                return self.end_all_names();
            }
            if !is_outdated && waited > POLL_INTERVAL {
                if Box::pin(self.are_names_true(cache, dir)).await {
                    return;
                }
                is_outdated = true;
            }
            let _ = tokio::time::timeout(POLL_INTERVAL, changed).await;
        }
    }

    /// Returns true if the cluster agrees with all names of a directory that have not expired yet.
    async fn are_names_true(&self, cache: &Cache, dir: u64) -> bool {
        let mut names = lock(&self.tables).expiring.get(&dir).map(|expiry| expiry.names.clone()).unwrap_or_default();
        names.retain(|_, known| !known.has_expired);
        let check = |(name, known): (Box<[u8]>, Name)| async move {
            let found = cache.inode(dir, Caller::default()).find(&name).await;
            found.is_ok_and(|found| found.value.map(|found| found.ino()) == known.ino)
        };
        futures_util::stream::iter(names).map(check).buffer_unordered(MAX_PARALLEL_CHECKS).all(std::future::ready).await
    }

    /// Ends all names of the mount without a lock. This is the last resort: the kernel also detaches the file systems that
    /// are mounted below, and a getcwd(3) at that moment fails.
    fn end_all_names(&self) {
        tracing::info!("the lock of a directory is not available: the kernel has to look up all names again");
        let mut tables = lock(&self.tables);
        self.notify(Notifier::inc_epoch);
        for expiry in tables.expiring.values_mut() {
            expiry.names.values_mut().for_each(|known| known.has_expired = true);
        }
    }
}

impl OuterCache for KernelCache {
    fn invalidate(self: Arc<Self>, dirs: Vec<u64>, inodes: Vec<u64>) -> BoxFuture<'static, ()> {
        {
            let mut tables = lock(&self.tables);
            inodes.iter().for_each(|ino| tables.pages.end_coverage(*ino));
            for dir in &dirs {
                let names = tables.take_dir(*dir);
                self.start_expiry(&mut tables, *dir, names);
            }
        }
        dirs.iter().chain(&inodes).for_each(|ino| self.invalidate_attributes(*ino));
        Box::pin(async move {
            let may_expire_now = |dir: &u64| {
                let tables = lock(&self.tables);
                tables.has_unexpired_names(*dir) && !tables.busy.contains_key(dir)
            };
            let expiring = async {
                for dir in &dirs {
                    while let changed = self.changed.notified()
                        && may_expire_now(dir)
                    {
                        changed.await;
                    }
                }
            };
            let _ = tokio::time::timeout(RECALL_WAIT, expiring).await;
            let mut tables = lock(&self.tables);
            for dir in dirs {
                tables.expiring.entry(dir).and_modify(|expiry| expiry.blocks_walks = true);
            }
        })
    }
}
