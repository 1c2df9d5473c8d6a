//! Thread that writes pending changes into the tree.
//!
//! Commits and the thread share two locks, `pending` and `progress`. Nobody takes one while it holds the other, and
//! nobody waits for another thread while it holds `pending`. Reads take the lock of the segments before `pending`.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::Tree;
use super::extents::{
    Allocator, BodyPlan, Evacuation, FreedPages, Reservations, Segments, changes_body, is_logged_page,
    write_logged_pages,
};
use super::page_supply::PageSupply;
use super::pending::{ChangeSet, Pending};
use super::sealed::{SealedChange, SealedChanges};
use crate::format::Space;
use crate::{Compression, Engine as _, EngineError, Result};

/// The pause between two attempts to write to a full disk.
const FULL_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Changes that are written into the tree at once. A full disk may have space for a few, and deletes free more.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// Idle delays after which pending changes are written although commits go on. A slow stream of commits would otherwise
/// keep deletes from the tree until a segment is full.
const MAX_PENDING_DELAYS: u32 = 5;

/// Bodies that leave shared pages take at most this part of the spare space. Each is written twice.
const EVACUATION_DIVISOR: u64 = 4;

/// State of the thread.
#[derive(Default)]
struct FlushProgress {
    /// A commit has asked for all log entries up to this number to be written into the tree.
    requested: u64,
    /// The tree contains all log entries up to this number.
    written: u64,
    /// The error of the last attempt.
    error: Option<EngineError>,
    is_stopping: bool,
}

impl FlushProgress {
    fn has_work(&self) -> bool {
        self.written < self.requested
    }
}

/// The tree and the segments, with the pending changes that are buffered in front of them.
pub(super) struct BufferedTree {
    /// The tree has the records, the headers and the index of the pages.
    pub tree: Tree,
    /// The segments have the pages of the objects and of the bodies.
    pub segments: Segments,
    /// The addresses of large writes.
    pub reservations: Reservations,
    /// The switch says whether new bodies and objects are compressed.
    pub compression: Compression,
    /// The bytes that compression saves in bodies, for callers that must not wait for a batch.
    pub saved_body_bytes: AtomicU64,
    /// The pages of bodies. The holder of the lock writes one batch into the tree, and holds neither `pending` nor
    /// `progress`.
    bodies: Mutex<PageSupply>,
    /// The lists of freed pages that are in the tree, and no longer in the log.
    freed: Mutex<Vec<FreedPages>>,
    /// Commits add pending changes, and the thread removes them when the tree has them.
    pending: RwLock<Pending>,
    /// Commits request flushes here, and wait for their outcome.
    progress: Mutex<FlushProgress>,
    /// Signals each change of `progress`.
    changed: Condvar,
}

impl BufferedTree {
    /// Creates the state after a start, with the changes that only the log has.
    pub fn new(
        tree: Tree,
        segments: Segments,
        reservations: Reservations,
        bodies: Allocator,
        pending: Pending,
        compression: Compression,
    ) -> Result<Self> {
        let progress = FlushProgress {
            requested: pending.newest.log_number,
            written: tree.log_number()?,
            ..FlushProgress::default()
        };
        let mut freed = FreedPages::load(&tree.snapshot())?;
        // An interrupted flush has written these lists. The next one writes their pages again.
        freed.retain(|list| pending.get(Space::Blocks, &list.key).is_none());
        Ok(Self {
            tree,
            segments,
            reservations,
            compression,
            saved_body_bytes: AtomicU64::new(bodies.saved_bytes),
            bodies: Mutex::new(PageSupply::new(bodies)),
            freed: Mutex::new(freed),
            pending: RwLock::new(pending),
            progress: Mutex::new(progress),
            changed: Condvar::new(),
        })
    }

    pub fn add_freed(&self, lists: impl Iterator<Item = FreedPages>) {
        self.freed.lock().extend(lists);
    }

    pub fn take_freed(&self) -> Vec<FreedPages> {
        std::mem::take(&mut self.freed.lock())
    }

    pub fn pending(&self) -> RwLockReadGuard<'_, Pending> {
        // Nothing that can panic runs under the locks.
        self.pending.read()
    }

    fn pending_mut(&self) -> RwLockWriteGuard<'_, Pending> {
        self.pending.write()
    }

    fn progress(&self) -> MutexGuard<'_, FlushProgress> {
        self.progress.lock()
    }

    /// Adds the changes of the durable log entry with this number.
    pub fn add(&self, entry: SealedChanges, log_number: u64) {
        let mut pending = self.pending_mut();
        pending.newest.add(entry);
        pending.newest.log_number = log_number;
    }

    /// Checks whether a commit may write into the log.
    ///
    /// # Errors
    /// [`EngineError::Full`] if the tree has to be opened again. Other errors of the tree are final.
    pub fn check(&self) -> Result<()> {
        match self.progress().error.clone() {
            Some(EngineError::Full) if !self.tree.needs_reopening() => Ok(()),
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// Returns whether a write into the tree has failed for good. The engine must not be opened again then.
    pub fn has_final_error(&self) -> bool {
        self.progress().error.as_ref().is_some_and(|error| *error != EngineError::Full)
    }

    /// Returns whether the thread has work.
    pub fn is_flushing(&self) -> bool {
        self.progress().has_work()
    }

    /// Asks the thread to write all log entries up to this number into the tree. The entries must have been added.
    pub fn request_flush(&self, log_number: u64) {
        let mut progress = self.progress();
        if log_number > progress.requested {
            progress.requested = log_number;
            self.changed.notify_all();
        }
    }

    /// Waits until the tree contains all log entries up to this number.
    ///
    /// # Errors
    /// The tree refuses the changes, as in [`Engine::commit`](crate::Engine::commit).
    pub fn flush_through(&self, log_number: u64) -> Result<()> {
        self.request_flush(log_number);
        let waits = |progress: &mut FlushProgress| progress.written < log_number && progress.error.is_none();
        let mut progress = self.progress();
        self.changed.wait_while(&mut progress, waits);
        match &progress.error {
            Some(error) if progress.written < log_number => Err(error.clone()),
            _ => Ok(()),
        }
    }

    /// Writes one batch into the tree, as [`Tree::apply`] does. Bodies go into pages first (R84).
    ///
    /// # Errors
    /// The errors are those of [`Tree::apply`].
    pub fn apply(&self, changes: &[&SealedChange], replaced_bytes: u64, log_number: Option<u64>) -> Result<()> {
        if !changes.iter().copied().any(changes_body) {
            return self.tree.apply(changes.iter().copied(), replaced_bytes, log_number);
        }
        let mut supply = self.bodies.lock();
        supply.check()?;
        let plan =
            BodyPlan::new(changes, supply.allocator, self.compression.is_on(), |key| self.tree.stored_record(key));
        supply.write(&self.tree, &self.segments, plan.allocator, &plan.pages)?;
        let outcome = self.tree.apply(plan.changes.iter(), replaced_bytes + plan.replaced_bytes, log_number);
        supply.settle(&self.tree, plan.allocator, outcome)?;
        self.saved_body_bytes.store(plan.allocator.saved_bytes, Ordering::Relaxed);
        // The log names no page of a body, so these pages are free at once.
        self.add_freed(FreedPages::among(plan.changes[changes.len()..].iter()));
        Ok(())
    }

    /// Moves the remaining bodies of some shared pages into the tree, and frees these pages (R162).
    ///
    /// # Errors
    /// The errors are those of [`Evacuation::plan`] and [`Tree::apply`].
    pub fn evacuate(&self, list: &FreedPages) -> Result<()> {
        let evacuation = Evacuation::read(list, &self.segments);
        // The lock keeps these bodies as they are.
        let mut supply = self.bodies.lock();
        supply.check()?;
        // The reserve is for deletes.
        let room = self.tree.spare_bytes().saturating_sub(self.tree.reserved_bytes()) / EVACUATION_DIVISOR;
        let plan = evacuation.plan(supply.allocator, room, |key| self.tree.stored_record(key))?;
        let outcome = self.tree.apply(plan.changes.iter(), 0, None);
        supply.settle(&self.tree, plan.allocator, outcome)?;
        self.add_freed(FreedPages::among(plan.changes.iter()));
        Ok(())
    }

    /// Writes the pages into their segments, and the other changes into the tree, deletes first. An interrupted attempt
    /// does no harm: the log still contains all changes, and reads find them here.
    ///
    /// `written` counts the changes that the tree has, so that the next attempt does not write their bodies again.
    fn write(&self, changes: &ChangeSet, written: &mut usize) -> Result<()> {
        // 1. The logged pages are synced in their segments before the tree says that the log is not needed for them.
        let write_pages = || write_logged_pages(&self.segments, changes.iter());
        match write_pages() {
            // A file system that copies on write needs space also for an overwrite.
            Err(EngineError::Full) => self.tree.claim_space(changes.bytes as u64).and_then(|()| write_pages())?,
            outcome => outcome?,
        }

        // 2. The other changes go into the tree in batches. Deletes come first, because a full disk may have space only
        // for them.
        let deletes = changes.iter().filter(|change| change.value.is_none());
        let values = changes.iter().filter(|change| change.value.is_some() && !is_logged_page(change));
        let ordered: Vec<&SealedChange> = deletes.chain(values).collect();
        let has_failed = self.progress().error.is_some();
        loop {
            let rest = &ordered[*written..];
            let mut length = batch_length(rest);
            // After a failure the deletes go alone, because they may free the pages that the values need.
            let deletes = rest.partition_point(|change| change.value.is_none());
            if has_failed && deletes > 0 {
                length = length.min(deletes);
            }
            // Only the last batch stores the log number. After a crash before it, all these entries are pending again.
            let log_number = (length == rest.len()).then_some(changes.log_number);
            let replaced_bytes = if *written == 0 { changes.replaced_bytes } else { 0 };
            self.apply(&rest[..length], replaced_bytes, log_number)?;
            *written += length;
            if log_number.is_some() {
                return Ok(());
            }
        }
    }

    /// Returns the changes of a failed attempt, or else takes the newest ones. Reads still find them.
    fn take_changes(&self) -> Arc<ChangeSet> {
        let mut guard = self.pending_mut();
        let pending = &mut *guard;
        Arc::clone(pending.flushing.get_or_insert_with(|| Arc::new(std::mem::take(&mut pending.newest))))
    }

    /// Writes the oldest pending changes into the tree.
    fn flush(&self, written: &mut usize) -> Result<()> {
        let changes = self.take_changes();
        if let Err(error) = self.write(&changes, written) {
            self.fail(error.clone());
            return Err(error);
        }
        *written = 0;
        // The tree has the changes, so reads do not need them here any more.
        self.pending_mut().flushing = None;
        // No start replays these entries any more, so nothing can write into the pages that they have freed.
        self.add_freed(FreedPages::among(changes.iter()));
        let mut progress = self.progress();
        progress.written = changes.log_number;
        progress.error = None;
        self.changed.notify_all();
        Ok(())
    }

    /// Ends the waits of commits with an error.
    fn fail(&self, error: EngineError) {
        self.progress().error = Some(error);
        self.changed.notify_all();
    }
}

/// Returns how many of the first changes go into one batch of the tree. A larger change has a batch of its own.
fn batch_length(changes: &[&SealedChange]) -> usize {
    let mut bytes = 0;
    for (index, change) in changes.iter().enumerate() {
        bytes += change.key.len() + change.value.as_ref().map_or(0, |value| value.len());
        if bytes > MAX_BATCH_BYTES {
            return index.max(1);
        }
    }
    changes.len()
}

/// Handle of the thread. Dropping the handle writes all pending changes into the tree, and ends the thread.
pub(super) struct Flusher {
    buffered: Arc<BufferedTree>,
    thread: Option<JoinHandle<()>>,
}

impl Flusher {
    /// Starts the thread. It also writes pending changes into the tree after a time without commits, so that the space of
    /// deleted data can be freed.
    pub fn start(buffered: Arc<BufferedTree>, idle_delay: Duration) -> Result<Self> {
        let of_thread = Arc::clone(&buffered);
        let thread = std::thread::Builder::new()
            .name("pando-flush".to_owned())
            .spawn(move || {
                if catch_unwind(AssertUnwindSafe(|| run(&of_thread, idle_delay))).is_err() {
                    of_thread.fail(EngineError::Io("the thread that writes into the tree has panicked".to_owned()));
                }
            })
            .map_err(|e| EngineError::Io(format!("cannot start the thread that writes into the tree: {e}")))?;
        Ok(Self { buffered, thread: Some(thread) })
    }
}

impl Drop for Flusher {
    fn drop(&mut self) {
        let log_number = self.buffered.pending().newest.log_number;
        self.buffered.request_flush(log_number);
        self.buffered.progress().is_stopping = true;
        self.buffered.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            // The tree is closed next, also if the thread panicked.
            let _ = thread.join();
        }
    }
}

fn run(buffered: &BufferedTree, idle_delay: Duration) {
    // The newest log entry at the end of the previous idle wait.
    let mut seen = 0;
    // Idle waits since the last write into the tree.
    let mut delays = 0;
    // Changes that failed attempts of the present flush have written.
    let mut written = 0;
    loop {
        let is_idle = |progress: &mut FlushProgress| !progress.has_work() && !progress.is_stopping;
        let mut progress = buffered.progress();
        buffered.changed.wait_while_for(&mut progress, is_idle, idle_delay);
        let has_work = progress.has_work();
        let is_stopping = progress.is_stopping;
        drop(progress);
        if has_work {
            delays = 0;
            match buffered.flush(&mut written) {
                Ok(()) => {}
                // The log has all changes for the next start.
                Err(_) if is_stopping => return,
                Err(EngineError::Full) => std::thread::sleep(FULL_RETRY_DELAY),
                Err(error) => {
                    tracing::error!(%error, "cannot write into the tree: nothing more is written");
                    return;
                }
            }
        } else if is_stopping {
            return;
        } else {
            // Nobody has asked for a flush. The thread asks itself if no commit came during the wait, or if changes
            // have been pending for long.
            let newest = buffered.pending().newest.log_number;
            delays = MAX_PENDING_DELAYS.min(delays + 1);
            if newest == seen || delays == MAX_PENDING_DELAYS {
                buffered.request_flush(newest);
            }
            seen = newest;
        }
    }
}
