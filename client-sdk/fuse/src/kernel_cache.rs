//! Names and attributes that the kernel keeps while leases cover them (R43).
//!
//! Attributes can be invalidated at any time. A name can expire only under the lock of its directory, and the holder of
//! this lock may wait for the cluster. So names expire in the background. Meanwhile the attributes of their directory
//! are invalid. The kernel asks for them before each walk through the directory, and this request waits: at most
//! until the names have timed out.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use fuser::{INodeNo, InitFlags, Notifier};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use pando_client::{Cache, CachedFile, Caller, Coverage, Covered, Metadata, OuterCache, ReconnectingCache};
use pando_rpc::waiting_for;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use crate::caller::Processes;
use crate::moved_dirs::{MovedDirs, Place, may_be_stand_in};
use crate::name_table::{NAME_TIMEOUT, Name, NameTable, Names, REPEAT_TIME, Walk};
use crate::pages::{Asker, PageUpdate, Pages};
use crate::readers::Readers;
use crate::shrink::{MAX_DELAY, Step};

/// Time for which the kernel keeps attributes that a lease covers.
const ATTRIBUTE_TIMEOUT: Duration = Duration::from_secs(3600);
/// Longest time that a recall waits for names to expire.
const RECALL_WAIT: Duration = Duration::from_millis(20);
/// Time between two attempts to expire names, and between two checks of a walk that waits.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Time between two checks of the open files that no lease covers.
const PAGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time within which the kernel gets a notification that a thread has begun to send.
const NOTIFICATION_TIME: Duration = Duration::from_millis(20);
/// Longest time that a walk waits for the removal of a name. The caller itself may hold the lock of its directory.
const REMOVAL_WAIT: Duration = Duration::from_millis(250);
/// Largest file whose pages are filled when it is opened.
const MAX_STORED_BYTES: u64 = 64 << 10;
/// Directories whose names expire at the same time, each on a thread.
const MAX_THREADS: usize = 8;
/// Names that are compared with the cluster at the same time.
const MAX_PARALLEL_CHECKS: usize = 64;

/// The tables share one lock, so that an answer is entered either before or after an invalidation.
struct Tables {
    names: NameTable,
    pages: Pages,
}

/// See the [module](self). Inode numbers are those of the cluster.
pub struct KernelCache {
    /// The mounted directory. The kernel always calls it 1.
    root: u64,
    /// The features that the kernel offers.
    capabilities: OnceLock<InitFlags>,
    /// The channel to the kernel.
    notifier: OnceLock<Notifier>,
    tables: Mutex<Tables>,
    pub readers: Readers,
    pub moved_dirs: Mutex<MovedDirs>,
    processes: Processes,
    threads: Semaphore,
    /// This signal wakes recalls and walks that wait for an expiry.
    changed: Notify,
}

/// A running write that bypasses the pages of a file.
struct DirectWrite<'k> {
    kernel: &'k KernelCache,
    ino: u64,
}

impl Drop for DirectWrite<'_> {
    fn drop(&mut self) {
        self.kernel.pages(|pages| pages.end_direct_write(self.ino));
    }
}

/// A running request for the size of an open file.
pub struct SizeRequest<'k> {
    kernel: &'k KernelCache,
    ino: u64,
    thread: u32,
}

impl Drop for SizeRequest<'_> {
    fn drop(&mut self) {
        self.kernel.pages(|pages| pages.forget_asker(self.ino, self.thread));
    }
}

impl KernelCache {
    pub fn new(root: u64, budget_bytes: usize) -> Self {
        let tables = Tables { names: NameTable::new(budget_bytes), pages: Pages::default() };
        Self {
            root,
            capabilities: OnceLock::new(),
            notifier: OnceLock::new(),
            tables: Mutex::new(tables),
            readers: Readers::default(),
            moved_dirs: Mutex::default(),
            processes: Processes::new(),
            threads: Semaphore::new(MAX_THREADS),
            changed: Notify::new(),
        }
    }

    pub fn set_capabilities(&self, capabilities: InitFlags) {
        let _ = self.capabilities.set(capabilities);
    }

    /// Returns true if the kernel offers a feature.
    pub fn offers(&self, capability: InitFlags) -> bool {
        self.capabilities.get().is_some_and(|offered| offered.contains(capability))
    }

    /// Connects to the kernel, before its first request is served.
    pub fn connect(&self, notifier: Notifier) {
        let _ = self.notifier.set(notifier);
    }

    /// Returns the number that the kernel uses for an inode.
    pub fn to_kernel(&self, ino: u64) -> INodeNo {
        if ino == self.root { INodeNo::ROOT } else { INodeNo(ino) }
    }

    /// Returns the number that the cluster uses for an inode.
    pub fn to_cluster(&self, ino: INodeNo) -> u64 {
        match ino {
            INodeNo::ROOT => self.root,
            INodeNo(node) if may_be_stand_in(node) => self.moved_dirs.lock().behind(node).unwrap_or(node),
            INodeNo(node) => node,
        }
    }

    /// Sends a notification. It fails only if the kernel does not know the object, or if the mount has ended.
    fn notify(&self, send: impl FnOnce(&Notifier) -> std::io::Result<()>) {
        if let Some(notifier) = self.notifier.get() {
            let _ = send(notifier);
        }
    }

    /// Makes the kernel ask again for the attributes of an inode.
    pub fn invalidate_attributes(&self, ino: u64) {
        self.send_invalidation(ino, false);
    }

    /// Invalidates attributes, unless they are invalid already. The kernel would ignore the answers that are under way.
    fn send_invalidation(&self, ino: u64, is_repeat: bool) {
        let Some(answers) = self.pages(|pages| pages.begin_invalidation(ino, is_repeat)) else { return };
        let is_sent = self.notifier.get().is_some_and(|kernel| kernel.inval_inode(self.to_kernel(ino), -1, 0).is_ok());
        self.pages(|pages| pages.end_invalidation(ino, is_sent.then_some(answers)));
    }

    /// Sends a notification about the pages of a file. Blocks while the kernel takes a smaller size (R111).
    fn notify_pages(&self, ino: u64, send: impl FnOnce(&Notifier) -> std::io::Result<()>) {
        let began = Instant::now();
        while !self.pages(|pages| pages.begin_notification(ino, began.elapsed() >= MAX_DELAY)) {
            std::thread::sleep(POLL_INTERVAL);
        }
        self.notify(send);
        self.pages(|pages| pages.end_notification(ino));
    }

    /// Makes notifications about a file that has shrunk wait for the answer to a thread (R111).
    pub fn begin_size_request(&self, ino: u64, thread: u32) -> SizeRequest<'_> {
        self.pages(|pages| pages.note_asker(ino, thread));
        SizeRequest { kernel: self, ino, thread }
    }

    /// Returns false if a read of pages has to fail instead of ending at `end`, because the kernel would show zeros (R111).
    pub async fn may_end_read(&self, ino: u64, thread: u32, end: u64, step: Option<Step>) -> bool {
        if self.pages(|pages| pages.end_short_read(ino, thread, end, step)) {
            return true;
        }
        // A notification may wait for the page of this read, so nothing else shows that it has reached the kernel. Further
        // reads of the same read-ahead arrive meanwhile.
        Box::pin(tokio::time::sleep(NOTIFICATION_TIME)).await;
        self.pages(|pages| pages.note_refusal(ino, thread));
        false
    }

    /// Removes a name that is gone from the cluster. That also detaches the file systems that are mounted below it.
    pub async fn remove_name(self: &Arc<Self>, Place { parent, name }: Place) {
        let this = Arc::clone(self);
        let removing = tokio::spawn(async move {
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

    /// Uses the table of the files whose pages the kernel may have.
    pub fn pages<T>(&self, change: impl FnOnce(&mut Pages) -> T) -> T {
        change(&mut self.tables.lock().pages)
    }

    /// Counts an open that can read pages. Returns false if the kernel has to remove the pages at this open.
    pub fn open_pages(&self, cache: &Cache, found: &Covered<Metadata>) -> bool {
        let mut is_covered = false;
        let keeps_pages = self.pages(|pages| {
            is_covered = cache.still_covers(found.coverage);
            pages.open(&found.value, is_covered)
        });
        // R111: later recalls then need no notification, which could meet the answer with a smaller size.
        if !is_covered && found.value.is_file() {
            self.invalidate_attributes(found.value.ino());
        }
        keeps_pages
    }

    /// Fills the pages of a small file that was just opened, which saves the requests of its first read (R44). Returns
    /// true if the kernel may keep the pages. No other request may be under way: it could hold the lock of a page, or
    /// change the file.
    pub fn store_content(&self, file: &CachedFile, found: &Metadata) -> bool {
        // Older kernels, which lack this feature, may leave the rest of the last page uninitialized.
        if !self.offers(InitFlags::FUSE_ALLOW_IDMAP) {
            return false;
        }
        let ino = found.ino();
        let before = self.pages(|pages| pages.undisturbed(ino));
        if before.is_none() || !(1..=MAX_STORED_BYTES).contains(&found.len()) {
            return false;
        }
        let Some(content) = file.cached_content().filter(|content| content.len() as u64 == found.len()) else {
            return false;
        };
        self.pages(|pages| pages.note_fill(ino));
        let is_stored =
            self.notifier.get().is_some_and(|kernel| kernel.store(self.to_kernel(ino), 0, &content).is_ok());
        is_stored && self.pages(|pages| pages.undisturbed(ino)) == before
    }

    /// Notes attributes that no answer gives to the kernel.
    pub fn observe(&self, cache: &Cache, found: &Covered<Metadata>) {
        self.pages(|pages| pages.observe(&found.value, cache.still_covers(found.coverage)));
    }

    /// Returns the time for which the kernel may keep the attributes that a thread gets.
    pub fn keep_attributes(&self, cache: &Cache, found: &Covered<Metadata>, thread: u32) -> Duration {
        let mut tables = self.tables.lock();
        let ino = found.value.ino();
        let is_covered = cache.still_covers(found.coverage);
        tables.pages.observe(&found.value, is_covered);
        tables.pages.note_answer(ino, found.value.len(), thread);
        let may_keep = is_covered && tables.pages.may_keep_attributes(ino) && !tables.names.is_expiring(ino);
        if may_keep { ATTRIBUTE_TIMEOUT } else { Duration::ZERO }
    }

    /// Removes the pages of a file, and blocks until no reader holds one. The kernel waits for their reads and writes.
    fn drop_pages(&self, ino: u64) {
        self.notify_pages(ino, |kernel| kernel.inval_inode(self.to_kernel(ino), 0, 0));
        self.readers.wait(ino, &self.processes);
    }

    /// Makes the kernel write the pages that programs have changed through mappings.
    pub async fn write_pages(self: Arc<Self>) {
        let open = self.pages(|pages| pages.open_files());
        let _ = tokio::task::spawn_blocking(move || open.into_iter().for_each(|ino| self.drop_pages(ino))).await;
    }

    /// Removes the pages of a file, if they may be older than its attributes (R44).
    async fn drop_stale_pages(self: &Arc<Self>, ino: u64) {
        let Some(staleness) = self.pages(|pages| pages.staleness(ino)) else { return };
        let this = Arc::clone(self);
        let dropping = tokio::task::spawn_blocking(move || this.drop_pages(ino));
        let _ = waiting_for("the kernel to drop pages", dropping).await;
        self.pages(|pages| pages.dropped(ino, staleness));
    }

    /// Makes the pages and the size of an open file agree with its attributes, before an answer has these (R44). `file` is
    /// an open of it, if the request names one.
    pub async fn update_pages(self: &Arc<Self>, cache: &Cache, found: &Metadata, file: Option<&CachedFile>) {
        self.update_pages_for(cache, found, file, None).await;
    }

    /// Does the same as [`update_pages`](Self::update_pages), for a thread that goes on to use the kernel's size.
    pub async fn update_pages_for(
        self: &Arc<Self>,
        cache: &Cache,
        found: &Metadata,
        file: Option<&CachedFile>,
        asker: Option<Asker>,
    ) {
        let plan = |pages: &mut Pages| {
            pages.note_version(found.ino(), found.version(), found.len());
            pages.plan_update_for(found.ino(), found.len(), asker)
        };
        match self.pages(plan) {
            PageUpdate::Nothing => {}
            PageUpdate::Drop => self.drop_stale_pages(found.ino()).await,
            PageUpdate::DropAndGrow => Box::pin(self.drop_and_grow(cache, found, file)).await,
        }
        if let Some(asker) = asker {
            self.pages(|pages| pages.note_asker_in_step(found.ino(), asker.thread));
        }
    }

    /// Removes the pages of a file, and raises its size. The only way to do that is to store its last byte.
    pub async fn drop_and_grow(self: &Arc<Self>, cache: &Cache, found: &Metadata, file: Option<&CachedFile>) {
        let ino = found.ino();
        let size = found.len();
        let version = found.version();
        let last = size - 1;
        let reading = async {
            match file {
                Some(file) => file.read_at(last, 1).await,
                None => cache.inode(ino, Caller::default()).open(false, 0).await?.read_at(last, 1).await,
            }
        };
        // The file may have shrunk again, or may be gone.
        let Some(byte) = reading.await.ok().filter(|byte| !byte.is_empty()) else {
            return self.drop_stale_pages(ino).await;
        };
        let staleness = self.pages(|pages| pages.staleness(ino));
        let this = Arc::clone(self);
        let growing = tokio::task::spawn_blocking(move || {
            this.drop_pages(ino);
            let mut has_grown = false;
            this.notify_pages(ino, |kernel| {
                // The kernel may have got a later and smaller size during these waits.
                if this.pages(|pages| pages.has_shrunk_since(ino, version, size)) {
                    return Ok(());
                }
                has_grown = true;
                let _ = kernel.store(this.to_kernel(ino), last, &byte);
                // The byte may be outdated by now.
                kernel.inval_inode(this.to_kernel(ino), last.cast_signed(), 1)
            });
            has_grown
        });
        let has_grown = waiting_for("the kernel to drop pages", growing).await.unwrap_or(true);
        self.pages(|pages| {
            pages.dropped(ino, staleness.unwrap_or(0));
            if has_grown {
                pages.raise_size(ino, size);
            }
        });
    }

    /// Runs a write that bypasses the pages of a file, and removes them (R44). That has to happen before the reply, with
    /// which the kernel raises the size: the zeros at the end of the last page would become part of the file.
    pub async fn write_past_pages<T>(self: &Arc<Self>, ino: u64, write: impl Future<Output = T>) -> T {
        self.pages(|pages| pages.begin_direct_write(ino));
        let running = DirectWrite { kernel: self, ino };
        let outcome = write.await;
        drop(running);
        self.drop_stale_pages(ino).await;
        outcome
    }

    /// Keeps forgetting the names that have timed out.
    pub async fn watch_names(self: Arc<Self>) {
        loop {
            tokio::time::sleep(NAME_TIMEOUT).await;
            self.tables.lock().names.forget_old(Instant::now());
        }
    }

    /// Keeps removing stale pages of open files. mmap(2) and splice(2) use pages without asking for attributes.
    ///
    /// Files about which the kernel asks are left to these requests. A notification would make the kernel ignore their
    /// answers, and nothing else can tell it of a smaller size.
    pub async fn watch_pages(self: Arc<Self>, connection: ReconnectingCache) {
        loop {
            tokio::time::sleep(PAGE_CHECK_INTERVAL).await;
            self.pages(Pages::count_check);
            let cache = connection.cache().await;
            for ino in self.pages(Pages::take_neglected) {
                if let Ok(found) = cache.inode(ino, Caller::default()).metadata().await
                    && !self.pages(|pages| pages.was_asked(ino))
                {
                    self.observe(&cache, &found);
                    if found.value.len() > self.pages(|pages| pages.kernel_size(ino)) {
                        self.update_pages(&cache, &found.value, None).await;
                    } else {
                        // No answer follows that would tell the kernel of a smaller size.
                        self.drop_stale_pages(ino).await;
                    }
                }
            }
        }
    }

    /// Returns the time for which the kernel may keep a name, or its absence, and remembers the name.
    pub fn keep_name(&self, cache: &Cache, dir: u64, name: &[u8], found: Covered<Option<u64>>) -> Duration {
        let names = &mut self.tables.lock().names;
        // Other kernels can only remove a name, which also detaches the file systems that are mounted there.
        if !self.offers(InitFlags::FUSE_HAS_EXPIRE_ONLY) || !names.accepts(dir) || !cache.still_covers(found.coverage) {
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

    fn start_expiry(self: &Arc<Self>, table: &mut NameTable, dir: u64, names: Names) {
        if table.add_to_expiry(dir, names) {
            tokio::spawn(Arc::clone(self).expire_all(dir));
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

impl OuterCache for KernelCache {
    fn invalidate(self: Arc<Self>, dirs: Vec<u64>, inodes: Vec<u64>) -> BoxFuture<'static, ()> {
        {
            let mut tables = self.tables.lock();
            for ino in &inodes {
                tables.pages.end_coverage(*ino);
            }
            for dir in &dirs {
                let names = tables.names.take_dir(*dir);
                self.start_expiry(&mut tables.names, *dir, names);
            }
        }
        for ino in dirs.iter().chain(&inodes) {
            self.invalidate_attributes(*ino);
        }
        Box::pin(async move {
            let may_expire_now = |dir: &u64| {
                let tables = self.tables.lock();
                tables.names.has_unexpired_names(*dir) && !tables.names.is_busy(*dir)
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
            let mut tables = self.tables.lock();
            for dir in dirs {
                tables.names.block_walks(dir);
            }
        })
    }
}
