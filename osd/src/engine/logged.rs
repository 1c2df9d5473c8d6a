//! The default engine: an LSM tree with a write-ahead log in front of it.
//!
//! A commit writes its changes into the log with one direct write, and keeps them in memory as *pending* changes. A
//! thread writes them into the tree, thousands at a time and in the order of their keys. Many of them were replaced or
//! deleted by then, and never reach the tree.
//!
//! - The log has two segments. When one is full, the thread writes its changes into the tree, while commits use the
//!   other one.
//! - The tree stores the number of the last log entry that it contains, together with the changes. After a crash, the
//!   later entries are pending again.
//! - A large commit goes directly to the tree. If one of its keys has a pending change, the pending changes are written
//!   first, because the log would bring back the older value after a crash.
//! - Reads combine the tree with the pending changes.
//! - Only commits use the log. The thread has no access to it, so a commit may wait for the thread while it holds the
//!   log.

mod flusher;
mod log;
mod pending;

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use pando_proto::PgId;

use self::flusher::{Flusher, Shared};
use self::log::{MAX_ENTRY_BYTES, MAX_FILE_BYTES, WriteAheadLog};
use self::pending::{KeyRange, Merged};
use super::fjall::FjallEngine;
use super::format::{self, Space};
use super::sealed::SealedChanges;
use super::stage::stage;
use super::view::{self, KvView, View};
use super::{Engine, EngineError, EngineOptions, ObjectHeader, ObjectKey, ScanPage, Transaction, Usage};

/// Pending changes from which on they are written into the tree.
const MAX_PENDING: usize = 8192;

/// See the [module](self).
pub struct LoggedEngine {
    /// The thread that writes pending changes into the tree. It ends before the tree is closed.
    _flusher: Flusher,
    shared: Arc<Shared>,
    /// The lock allows one commit at a time.
    log: Mutex<WriteAheadLog>,
    /// Length of the log's file, for callers that must not wait for a commit.
    log_bytes: AtomicU64,
}

impl LoggedEngine {
    /// Opens the database in `dir`, which exists.
    ///
    /// # Errors
    /// [`super::DirectoryError::DamagedStore`] for a damaged log, and all errors of [`FjallEngine::open`].
    pub fn open(dir: &Path, options: &EngineOptions) -> Result<Self, EngineError> {
        let tree = FjallEngine::open(&dir.join("fjall"), options)?;
        let (log, entries) = WriteAheadLog::open(dir, tree.log_number()?)?;
        let shared = Arc::new(Shared::new(tree, entries, log.last()));
        let flusher = Flusher::start(Arc::clone(&shared), options.idle_flush_delay)?;
        Ok(Self { _flusher: flusher, shared, log_bytes: AtomicU64::new(log.file_bytes()), log: Mutex::new(log) })
    }

    fn lock(&self) -> Result<MutexGuard<'_, WriteAheadLog>, EngineError> {
        self.log.lock().map_err(|_| EngineError::Io("an earlier commit panicked".to_owned()))
    }

    /// Writes a log entry, after a change to the other segment if necessary.
    fn append(&self, log: &mut WriteAheadLog, changes: &SealedChanges) -> Result<(), EngineError> {
        if !log.has_room(changes.buffer.len()) {
            self.shared.flush_through(log.last_in_other_segment())?;
            log.switch_segment();
            self.shared.request_flush(log.last());
        } else if self.shared.pending().newest.len() >= MAX_PENDING {
            self.shared.request_flush(log.last());
        }
        log.append(changes)?;
        self.log_bytes.store(log.file_bytes(), Ordering::Relaxed);
        Ok(())
    }

    /// Passes one state of these ranges to `read`.
    fn with<T>(&self, ranges: &[KeyRange<'_>], read: impl FnOnce(&KvView<Merged<'_>>) -> T) -> T {
        let pending = self.shared.pending();
        // The lock keeps pending changes from being removed before the tree's state with these changes is fixed.
        let (part, snapshot) = (pending.part(ranges), self.shared.tree.snapshot());
        drop(pending);
        read(&KvView(Merged::with_snapshot(&self.shared.tree, &part, snapshot)))
    }

    /// Passes one state of an object to `read`.
    fn with_object<T>(&self, pg: PgId, object: ObjectKey, read: impl FnOnce(&KvView<Merged<'_>>) -> T) -> T {
        let first = format::object_key(pg, object);
        let end = [format::block_key(pg, object, u32::MAX), vec![0]].concat();
        self.with(&[(Space::Headers, &first, Some(&end)), (Space::Blocks, &first, Some(&end))], read)
    }
}

impl Engine for LoggedEngine {
    fn commit(&self, transactions: &[Transaction]) -> Result<(), EngineError> {
        let mut log = self.lock()?;
        self.shared.check()?;
        let pending = self.shared.pending();
        let changes = SealedChanges::new(&stage(&KvView(Merged::new(&self.shared.tree, &pending)), transactions)?);
        let has_pending_key = pending.contains_any(&changes.changes);
        drop(pending);
        if changes.changes.is_empty() {
            return Ok(());
        }
        if changes.buffer.len() <= MAX_ENTRY_BYTES {
            match self.append(&mut log, &changes) {
                Ok(()) => {
                    self.shared.add(changes, log.last());
                    return Ok(());
                }
                // The log cannot grow. The tree has a reserve for deletes.
                Err(EngineError::Full) => {}
                Err(error) => return Err(error),
            }
        }
        if has_pending_key {
            self.shared.flush_through(log.last())?;
        }
        self.shared.tree.apply(changes.changes.iter(), changes.replaced_bytes, None)
    }

    fn get(&self, pg: PgId, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let full = format::record_key(pg, key);
        let pending = self.shared.pending().get(Space::Records, &full).cloned();
        match pending {
            Some(change) => change.value.map(|sealed| format::unseal(Space::Records, &full, &sealed)).transpose(),
            // The tree contains a change before it is removed from the pending ones.
            None => self.shared.tree.get(pg, key),
        }
    }

    fn scan(
        &self,
        pg: PgId,
        start: &[u8],
        end: &[u8],
        limit: usize,
        max_bytes: usize,
    ) -> Result<ScanPage, EngineError> {
        let (first, last) = format::record_range(pg, start, end);
        self.with(&[(Space::Records, &first, last.as_deref())], |view| {
            view::scan(view, pg, start, end, limit, max_bytes)
        })
    }

    fn header(&self, pg: PgId, object: ObjectKey) -> Result<Option<ObjectHeader>, EngineError> {
        self.with_object(pg, object, |view| view.header(pg, object))
    }

    fn read(&self, pg: PgId, object: ObjectKey, offset: u64, length: u64) -> Result<Bytes, EngineError> {
        self.with_object(pg, object, |view| view::read(view, pg, object, offset, length))
    }

    fn stored_bytes(&self, pg: PgId, object: ObjectKey) -> Result<u64, EngineError> {
        self.with_object(pg, object, |view| view::stored_bytes(view, pg, object))
    }

    fn list_objects(
        &self,
        pg: PgId,
        after: Option<ObjectKey>,
        limit: usize,
    ) -> Result<Vec<(ObjectKey, ObjectHeader)>, EngineError> {
        let (first, end) = (format::pg_key(pg), format::pg_end(pg));
        self.with(&[(Space::Headers, &first, end.as_deref())], |view| view.headers(pg, after, limit))
    }

    fn pgs(&self) -> Result<Vec<PgId>, EngineError> {
        self.with(&[(Space::Records, &[], None), (Space::Headers, &[], None)], |view| view::pgs(view))
    }

    fn held_bytes(&self) -> Result<u64, EngineError> {
        self.shared.tree.held_bytes()
    }

    fn usage(&self) -> Result<Usage, EngineError> {
        let usage = self.shared.tree.usage()?;
        // Pending changes still have to be written into fjall's journal, and then into a table.
        let pending = self.shared.pending().bytes() as u64;
        let log_growth = MAX_FILE_BYTES.saturating_sub(self.log_bytes.load(Ordering::Relaxed));
        Ok(Usage { needed_bytes: usage.needed_bytes + 2 * pending + log_growth, ..usage })
    }

    fn is_busy(&self) -> bool {
        self.log.try_lock().is_err() || self.shared.is_flushing()
    }

    fn needs_reopening(&self) -> bool {
        !self.shared.has_final_error() && self.shared.tree.needs_reopening()
    }

    fn frees_space_by_reopening(&self) -> bool {
        !self.shared.has_final_error() && self.shared.tree.frees_space_by_reopening()
    }
}
