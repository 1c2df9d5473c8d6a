//! The expiry of the names that the kernel keeps (R43).
//!
//! Attributes can be invalidated at any time. A name can expire only under the lock of its directory, and the holder of
//! this lock may wait for the cluster. So names expire in the background. Meanwhile the attributes of their directory
//! are invalid. The kernel asks for them before each walk through the directory, and this request waits: at most
//! until the names have timed out.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use fuser::InitFlags;
use futures_util::StreamExt as _;
use pando_client::{Cache, Caller, Coverage, Covered};
use pando_rpc::waiting_for;

use super::{KernelCache, POLL_INTERVAL};
use crate::kernel_cache::moved_dirs::Place;
use crate::kernel_cache::name_table::{NAME_TIMEOUT, Name, NameTable, Names, REPEAT_TIME, Walk};

/// Longest time that a walk waits for the removal of a name. The caller itself may hold the lock of its directory.
const REMOVAL_WAIT: Duration = Duration::from_millis(250);
/// Names that are compared with the cluster at the same time.
const MAX_PARALLEL_CHECKS: usize = 64;

impl KernelCache {
    /// Removes a name that is gone from the cluster. That also detaches the file systems that are mounted below it.
    pub async fn remove_name(self: &Arc<Self>, Place { parent, name }: Place) {
        let this = Arc::clone(self);
        let removing = pando_rpc::spawn(async move {
            let _thread = this.threads.acquire().await;
            while this.tables.lock().names.is_busy(parent) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            let sender = Arc::clone(&this);
            let send =
                move || sender.notify(|kernel| kernel.inval_entry(sender.to_kernel(parent), OsStr::from_bytes(&name)));
            let _ = tokio::task::spawn_blocking(send).await;
        });
        let abort = removing.abort_handle();
        let _ = waiting_for("the kernel to drop names", tokio::time::timeout(REMOVAL_WAIT, removing)).await;
        abort.abort();
    }

    /// Keeps forgetting the names that have timed out.
    pub async fn watch_names(self: Arc<Self>) {
        loop {
            tokio::time::sleep(NAME_TIMEOUT).await;
            self.tables.lock().names.forget_old(Instant::now());
        }
    }

    /// Returns the time for which the kernel may keep a name, or its absence, and remembers the name.
    pub fn keep_name(&self, cache: &Cache, dir: u64, name: &[u8], found: Covered<Option<u64>>) -> Duration {
        let names = &mut self.tables.lock().names;
        // Other kernels can only remove a name, which also detaches the file systems that are mounted there.
        let may_keep = self.offers(InitFlags::FUSE_HAS_EXPIRE_ONLY) && self.may_keep.load(Ordering::Relaxed);
        if !may_keep || !names.accepts(dir) || !cache.still_covers(found.coverage) {
            return Duration::ZERO;
        }
        names.remember(dir, name, Name { ino: found.value, answered_at: Instant::now(), has_expired: false });
        NAME_TIMEOUT
    }

    /// Returns true if the kernel should list a directory again, to renew its names.
    pub fn needs_listing(&self, dir: u64) -> bool {
        self.offers(InitFlags::FUSE_HAS_EXPIRE_ONLY) && self.tables.lock().names.begin_listing(dir, Instant::now())
    }

    /// Forgets a name that the kernel removes or replaces itself.
    pub fn forget_name(&self, dir: u64, name: &[u8]) {
        self.tables.lock().names.take_name(dir, name);
    }

    /// Follows a rename. The kernel gives the timeout of the old name to the new one.
    pub fn rename(
        self: &Arc<Self>,
        cache: &Cache,
        names: [(u64, &[u8]); 2],
        is_exchange: bool,
        coverage: Option<Coverage>,
    ) {
        let table = &mut self.tables.lock().names;
        let [from, to] = names.map(|(dir, name)| table.take_name(dir, name));
        for ((dir, name), moved) in names.into_iter().zip([to.filter(|_| is_exchange), from]) {
            let Some(moved) = moved.map(|moved| Name { has_expired: false, ..moved }) else { continue };
            if cache.still_covers(coverage) {
                table.remember(dir, name, moved);
            } else {
                self.expire_name(table, dir, name, moved);
            }
        }
    }

    /// Expires the names of a rename under a stand-in. The kernel leaves those of the directory itself unchanged (R112).
    pub fn expire_renamed(self: &Arc<Self>, names: [(u64, &[u8]); 2]) {
        let table = &mut self.tables.lock().names;
        let [from, to] = names.map(|(dir, name)| table.take_name(dir, name));
        for ((dir, name), known) in names.into_iter().zip([from.or(to), to.or(from)]) {
            if let Some(known) = known {
                self.expire_name(table, dir, name, Name { has_expired: false, ..known });
            }
        }
    }

    /// Expires a name, and makes the walks through its directory wait for that.
    fn expire_name(self: &Arc<Self>, table: &mut NameTable, dir: u64, name: &[u8], known: Name) {
        self.start_expiry(table, dir, Names::from([(name.into(), known)]));
        table.block_walks(dir);
        // `invalidate_attributes` would take the lock of the tables again.
        self.notify(|kernel| kernel.inval_inode(self.to_kernel(dir), -1, 0));
    }

    /// Counts the start or the end of a request that waits while the kernel may hold the lock of a directory. No thread
    /// asks for this lock meanwhile: the process could not be killed while it waits.
    pub fn set_busy(&self, dir: u64, is_busy: bool) {
        let names = &mut self.tables.lock().names;
        names.set_busy(dir, is_busy);
        if names.is_expiring(dir) {
            self.changed.notify_waiters();
        }
    }

    pub fn is_busy(&self, dir: u64) -> bool {
        self.tables.lock().names.is_busy(dir)
    }

    pub(super) fn start_expiry(self: &Arc<Self>, table: &mut NameTable, dir: u64, names: Names) {
        if table.add_to_expiry(dir, names) {
            pando_rpc::spawn(Arc::clone(self).expire_all(dir));
        }
    }

    /// Expires the names of a directory until none is left.
    async fn expire_all(self: Arc<Self>, dir: u64) {
        let mut recent = Names::new();
        loop {
            if !self.tables.lock().names.is_busy(dir) {
                let _thread = self.threads.acquire().await;
                let this = Arc::clone(&self);
                recent.extend(tokio::task::spawn_blocking(move || this.expire_names(dir)).await.unwrap_or_default());
            }
            let is_done = self.tables.lock().names.finish_expiry(dir);
            self.changed.notify_waiters();
            if is_done {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if !recent.is_empty() {
            tokio::time::sleep(REPEAT_TIME).await;
            self.start_expiry(&mut self.tables.lock().names, dir, recent);
        }
    }

    /// Expires each name of a directory once. Returns those that have to expire again after [`REPEAT_TIME`].
    fn expire_names(&self, dir: u64) -> Names {
        let names = self.tables.lock().names.expiring_names(dir);
        let mut recent = Names::new();
        for (name, known) in names {
            let now = Instant::now();
            let mut tables = self.tables.lock();
            if tables.names.is_busy(dir) {
                break;
            }
            tables.names.begin_call(dir, now);
            drop(tables);
            self.notify(|kernel| kernel.expire_entry(self.to_kernel(dir), OsStr::from_bytes(&name)));
            let age = now - known.answered_at;
            if let Some(ino) = known.ino.filter(|_| age < REPEAT_TIME) {
                // The kernel may have created the inode after the invalidation of its attributes.
                self.send_invalidation(ino, true);
                recent.insert(name.clone(), Name { has_expired: true, ..known });
            }
            self.tables.lock().names.end_call(dir, &name, known, age);
        }
        recent
    }

    /// Waits until a walk through a directory finds no outdated name.
    pub async fn wait_for_walk(&self, cache: &Cache, dir: u64) {
        let mut is_outdated = false;
        loop {
            let changed = self.changed.notified();
            let Walk::Blocked(stuck_for) = self.tables.lock().names.walk(dir, Instant::now()) else { return };
            // The caller itself may hold the lock for which the expiry waits.
            if !is_outdated && stuck_for > POLL_INTERVAL {
                if Box::pin(self.are_names_true(cache, dir)).await {
                    return;
                }
                is_outdated = true;
                self.tables.lock().names.set_contended(dir, Instant::now());
            }
            let _ = waiting_for("the kernel to drop names", tokio::time::timeout(POLL_INTERVAL, changed)).await;
        }
    }

    /// Returns true if the cluster agrees with all names of a directory that have not expired yet.
    async fn are_names_true(&self, cache: &Cache, dir: u64) -> bool {
        let mut names = self.tables.lock().names.expiring_names(dir);
        names.retain(|_, known| !known.has_expired);
        let check = |(name, known): (Box<[u8]>, Name)| async move {
            let found = cache.inode(dir, Caller::default()).find(&name).await;
            found.is_ok_and(|found| found.value.map(|found| found.ino()) == known.ino)
        };
        futures_util::stream::iter(names).map(check).buffer_unordered(MAX_PARALLEL_CHECKS).all(std::future::ready).await
    }
}
