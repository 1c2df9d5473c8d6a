//! Names and attributes that the kernel keeps while leases cover them (R43).
//!
//! | file | contents |
//! |---|---|
//! | `names.rs`, `name_table.rs`, `pages.rs` | names and pages that the kernel keeps (R43, R44) |
//! | `readers.rs` | the threads that may still hold a removed page (R44) |
//! | `passes.rs` | long passes through files, which keep only their first pages (R182) |
//! | `shrink.rs` | a file that another client has shortened (R111) |
//! | `moved_dirs.rs` | directories that another client has moved (R112) |
//! | `shown_numbers.rs` | the inode numbers that programs see (R151, R166) |

pub mod moved_dirs;
pub mod name_table;
mod names;
pub mod pages;
pub mod passes;
pub mod readers;
pub mod shown_numbers;
pub mod shrink;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use fuser::{INodeNo, InitFlags, Notifier};
use futures_util::future::BoxFuture;
use pando_client::{Cache, CachedFile, Caller, Covered, Metadata, OuterCache, ReconnectingCache};
use pando_crash_records::CrashRecords;
use pando_rpc::waiting_for;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use crate::kernel_cache::moved_dirs::{MovedDirs, may_be_stand_in};
use crate::kernel_cache::name_table::{NAME_TIMEOUT, NameTable};
use crate::kernel_cache::pages::{Asker, PageUpdate, Pages};
use crate::kernel_cache::readers::Readers;
use crate::kernel_cache::shrink::{MAX_DELAY, Step};
use crate::requests::caller::Processes;

/// Time for which the kernel keeps attributes that a lease covers.
const ATTRIBUTE_TIMEOUT: Duration = Duration::from_secs(3600);
/// Time after which the kernel has dropped all answers of a mount that keeps crash records. Such a mount gives attributes the
/// timeout of names, because the next process does not know them (R140).
pub const FORGETTING_TIME: Duration = NAME_TIMEOUT.saturating_add(Duration::from_millis(250));
/// Longest time that a recall waits for names to expire.
const RECALL_WAIT: Duration = Duration::from_millis(20);
/// Time between two attempts to expire names, and between two checks of a walk that waits.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Time between two checks of the open files that no lease covers.
const PAGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time within which the kernel gets a notification that a thread has begun to send.
const NOTIFICATION_TIME: Duration = Duration::from_millis(20);
/// Largest file whose pages are filled when it is opened.
const MAX_STORED_BYTES: u64 = 64 << 10;
/// Directories whose names expire at the same time, each on a thread.
const MAX_THREADS: usize = 8;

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
    /// The mount is about to end.
    is_ending: AtomicBool,
    attribute_timeout: Duration,
    /// The kernel may keep answers. That ends before a hand-over.
    may_keep: AtomicBool,
    /// The number of running notifications about pages.
    page_changes: AtomicUsize,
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
    pub fn new(root: u64, names: NameTable, records: &CrashRecords) -> Self {
        let tables = Tables { names, pages: Pages::new(records.clone()) };
        Self {
            root,
            capabilities: OnceLock::new(),
            notifier: OnceLock::new(),
            is_ending: AtomicBool::new(false),
            attribute_timeout: if records.are_kept() { NAME_TIMEOUT } else { ATTRIBUTE_TIMEOUT },
            may_keep: true.into(),
            page_changes: 0.into(),
            tables: Mutex::new(tables),
            readers: Readers::default(),
            moved_dirs: Mutex::new(MovedDirs::new(records.clone())),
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

    pub fn allow_keeping(&self, may_keep: bool) {
        self.may_keep.store(may_keep, Ordering::Relaxed);
    }

    pub fn is_changing_pages(&self) -> bool {
        self.page_changes.load(Ordering::Relaxed) > 0
    }

    pub fn is_ending(&self) -> bool {
        self.is_ending.load(Ordering::Relaxed)
    }

    /// Notes that the mount refuses all further requests. So no call gets past an invalid directory or open file, and the
    /// other files of the tree need no notifications.
    pub fn note_end(&self) {
        self.is_ending.store(true, Ordering::Relaxed);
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
        self.page_changes.fetch_add(1, Ordering::Relaxed);
        while !self.pages(|pages| pages.begin_notification(ino, began.elapsed() >= MAX_DELAY)) {
            std::thread::sleep(POLL_INTERVAL);
        }
        self.notify(send);
        self.page_changes.fetch_sub(1, Ordering::Relaxed);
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
        if may_keep && self.may_keep.load(Ordering::Relaxed) { self.attribute_timeout } else { Duration::ZERO }
    }

    /// Removes the pages of a file, and blocks until no reader holds one. The kernel waits for their reads and writes.
    fn drop_pages(&self, ino: u64) {
        self.notify_pages(ino, |kernel| kernel.inval_inode(self.to_kernel(ino), 0, 0));
        self.readers.wait(ino, &self.processes);
    }

    /// Returns the work that removes the pages which a thread has passed, unless its process may have mapped the file
    /// (R182). `shown` is the inode number that programs see. The work blocks, and a hand-over waits for it.
    pub fn drop_behind(
        self: &Arc<Self>,
        ino: u64,
        shown: u64,
        thread: u32,
        range: Range<u64>,
    ) -> impl FnOnce() + use<> {
        self.page_changes.fetch_add(1, Ordering::Relaxed);
        let this = Arc::clone(self);
        move || {
            if !this.processes.may_map(thread, shown) {
                let start = range.start.cast_signed();
                let length = (range.end - range.start).cast_signed();
                this.pages(|pages| pages.note_rival(ino));
                this.notify_pages(ino, |kernel| kernel.inval_inode(this.to_kernel(ino), start, length));
            }
            this.page_changes.fetch_sub(1, Ordering::Relaxed);
        }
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
}

impl OuterCache for KernelCache {
    fn invalidate(self: Arc<Self>, dirs: Vec<u64>, inodes: Vec<u64>) -> BoxFuture<'static, ()> {
        if self.is_ending() {
            let open = self.pages(|pages| pages.open_files());
            dirs.into_iter().chain(open).for_each(|ino| self.invalidate_attributes(ino));
            return Box::pin(std::future::ready(()));
        }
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
