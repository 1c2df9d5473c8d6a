//! Engine that is opened again after its disk was full, or to free space.
//!
//! After a write has failed on a full disk, a store accepts no writes until it is opened again. Reads use the old
//! handle until then. Both engines also have space that they free only when they are opened. A full disk may get no
//! further commit, so a thread checks for both cases.
//!
//! The order of the locks is `commits`, then `engine`. The threads of an engine take neither.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use pando_proto::PgId;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};

use super::{
    Breakdown, Compression, DirectoryError, Engine, EngineError, Prepared, ReadScope, Transaction, Usage, ViewReader,
};
use crate::Result;
use crate::background::BackgroundThread;

/// A disk counts as not full if more than this part of it is free.
const AMPLE_SPACE_DIVISOR: u64 = 8;
/// Writes that may fail in a row although the disk has space. Other programs may have filled the disk for a moment.
const MAX_FAILURES: u32 = 5;
/// The time between two checks whether the engine should be opened again.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The first time between two checks after an opening. The journal of a small disk may soon be in the way again, and
/// would cause ENOSPC.
const FIRST_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// Reads and commits wait while the thread opens the engine. If that takes longer than this time, or may not help, the
/// thread then pauses for a multiple of its duration.
const SLOW_OPENING: Duration = Duration::from_secs(1);
const REST_FACTOR: u32 = 3;

type Open = Box<dyn Fn() -> Result<Box<dyn Engine>> + Send + Sync>;

/// See the [module](self).
pub(super) struct ReopeningEngine {
    /// The first field, so that the thread ends before the engine is closed.
    _thread: BackgroundThread,
    slot: Arc<EngineSlot>,
    /// The switch that all handles of the engine share.
    compression: Option<Compression>,
}

/// The current engine, which commits and the thread may replace.
struct EngineSlot {
    /// The open engine; `None` if the last attempt to open it failed.
    engine: RwLock<Option<Box<dyn Engine>>>,
    /// The lock is held during a commit, and while the engine is replaced.
    commits: Mutex<LastCommits>,
    open: Open,
}

/// Outcomes of the last commits.
#[derive(Default)]
struct LastCommits {
    /// The last commit failed because the disk was full.
    is_full: bool,
    /// A commit has failed for good. A new handle could take its unsynced bytes in the page cache for durable.
    has_io_error: bool,
    /// Writes that have failed in a row although the disk had space.
    failures: u32,
}

impl ReopeningEngine {
    pub fn new(open: Open) -> Result<Self> {
        let engine = open()?;
        let compression = engine.compression();
        let slot = Arc::new(EngineSlot { engine: RwLock::new(Some(engine)), commits: Mutex::default(), open });
        let of_thread = Arc::clone(&slot);
        let thread =
            BackgroundThread::start("pando-reopen", "opens the engine again", move |stopped| run(&of_thread, stopped))?;
        Ok(Self { _thread: thread, slot, compression })
    }

    fn with<T>(&self, call: impl FnOnce(&dyn Engine) -> Result<T>) -> Result<T> {
        self.slot.read().as_deref().map_or(Err(EngineError::Closed), call)
    }
}

impl EngineSlot {
    fn read(&self) -> RwLockReadGuard<'_, Option<Box<dyn Engine>>> {
        // A panic leaves no half-written state, because the handle is replaced as a whole.
        self.engine.read()
    }

    fn lock_commits(&self) -> MutexGuard<'_, LastCommits> {
        self.commits.lock()
    }

    fn should_reopen(&self) -> bool {
        self.read().as_deref().is_none_or(|engine| engine.needs_reopening() || engine.frees_space_by_reopening())
    }

    /// Returns whether a write has failed for another reason than a full disk.
    fn has_failed_with_space(&self) -> bool {
        let has_space =
            |usage: Usage| usage.free_bytes() > usage.needed_bytes + usage.total_bytes / AMPLE_SPACE_DIVISOR;
        self.read().as_deref().is_some_and(|engine| engine.needs_reopening() && engine.usage().is_ok_and(has_space))
    }

    fn reopen(&self) -> Result<()> {
        let mut engine = self.engine.write();
        // The old handle holds the lock of the store.
        *engine = None;
        *engine = Some((self.open)().map_err(|error| match error {
            EngineError::Full | EngineError::Directory(DirectoryError::Full { .. }) => EngineError::Full,
            // Only staging may say that something is corrupt and nothing was done.
            other => EngineError::Io(format!("cannot open the store again: {other}")),
        })?);
        tracing::info!("opened the storage engine again, to free space on its disk");
        Ok(())
    }
}

fn run(slot: &EngineSlot, stopped: &mpsc::Receiver<()>) {
    let mut interval = CHECK_INTERVAL;
    let mut rest = Duration::ZERO;
    while stopped.recv_timeout(interval + std::mem::take(&mut rest)) == Err(RecvTimeoutError::Timeout) {
        interval = CHECK_INTERVAL.min(interval + interval / 8);
        if !slot.should_reopen() {
            continue;
        }
        let commits = slot.lock_commits();
        // The caller of a failed commit asks `needs_reopening` whether the commit may be on the disk. The repetition of
        // that commit opens the engine.
        if commits.is_full || !slot.should_reopen() {
            continue;
        }
        // Other failures than a full disk must reach the next commit, which counts them or ends the OSD (R46).
        if commits.has_io_error || slot.has_failed_with_space() {
            continue;
        }
        // A failed write in the background may fail again a moment after the opening.
        let has_failed = slot.read().as_deref().is_none_or(Engine::needs_reopening);
        let began = Instant::now();
        if let Err(error) = slot.reopen() {
            tracing::warn!(%error, "the storage engine is closed: the OSD tries again to open it");
        }
        if began.elapsed() < SLOW_OPENING && !has_failed && !slot.should_reopen() {
            interval = FIRST_CHECK_INTERVAL;
        } else {
            interval = CHECK_INTERVAL;
            rest = began.elapsed() * REST_FACTOR;
        }
    }
}

impl ReopeningEngine {
    fn commit_with(&self, commit: impl FnOnce(&dyn Engine) -> Result<()>) -> Result<()> {
        let mut commits = self.slot.lock_commits();
        // This commit repeats one that has found the disk full. The failed write may have closed the store.
        if commits.is_full && self.slot.should_reopen() {
            self.slot.reopen()?;
        }
        let outcome = self.slot.read().as_deref().map_or(Err(EngineError::Full), commit);
        commits.has_io_error |= matches!(outcome, Err(EngineError::Io(_)));
        commits.is_full = outcome == Err(EngineError::Full);
        // fjall reports each failed worker as a full disk. Repeated failures on a disk with space have another cause.
        if outcome.is_ok() {
            commits.failures = 0;
        } else if commits.is_full && self.slot.has_failed_with_space() {
            commits.failures += 1;
            if commits.failures > MAX_FAILURES {
                let text = "writes fail although the disk has space: check the disk and the kernel's log";
                return Err(EngineError::Io(text.to_owned()));
            }
        }
        outcome
    }
}

impl Engine for ReopeningEngine {
    fn commit(&self, transactions: &[Transaction]) -> Result<()> {
        self.commit_with(|engine| engine.commit(transactions))
    }

    fn prepare(&self, transaction: &Transaction) -> Prepared {
        self.slot.read().as_deref().map(|engine| engine.prepare(transaction)).unwrap_or_default()
    }

    fn commit_prepared(&self, transactions: &[Transaction], prepared: &[&Prepared]) -> Result<()> {
        self.commit_with(|engine| engine.commit_prepared(transactions, prepared))
    }

    fn compression(&self) -> Option<Compression> {
        self.compression.clone()
    }

    fn breakdown(&self) -> Result<Breakdown> {
        self.with(|engine| engine.breakdown())
    }

    fn get(&self, pg: PgId, key: &[u8]) -> Result<Option<Bytes>> {
        self.with(|engine| engine.get(pg, key))
    }

    fn with_view(&self, scope: ReadScope<'_>, read: &mut ViewReader<'_>) -> Result<()> {
        self.with(|engine| engine.with_view(scope, read))
    }

    fn held_bytes(&self) -> Result<u64> {
        self.with(|engine| engine.held_bytes())
    }

    fn usage(&self) -> Result<Usage> {
        self.with(|engine| engine.usage())
    }

    fn is_busy(&self) -> bool {
        // A commit would wait while another thread opens the engine.
        self.slot.engine.try_read().is_none_or(|engine| engine.as_deref().is_none_or(Engine::is_busy))
    }

    fn needs_reopening(&self) -> bool {
        self.slot.read().as_deref().is_none_or(Engine::needs_reopening)
    }
}

#[cfg(test)]
mod tests;
