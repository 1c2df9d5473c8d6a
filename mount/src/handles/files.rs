//! Open files.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use fuser::{Errno, FileHandle};
use pando_client::CachedFile;
use pando_client::ReconnectingCache;
use pando_crash_records::{Record, Stored, kinds};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use smart_default::SmartDefault;

use crate::Result;
use crate::requests::appends::Appends;
use crate::requests::convert::errno;

/// Table of open files or directories, by the number that the kernel knows. Each has a crash record of the kind `R`.
#[derive(Debug, SmartDefault)]
pub struct Handles<T, R>(Mutex<FxHashMap<u64, Entry<T, R>>>);

type Entry<T, R> = (Arc<T>, Stored<R>);

impl<T, R: Record> Handles<T, R> {
    pub fn add(&self, handle: FileHandle, open: T, record: Stored<R>) -> FileHandle {
        self.0.lock().insert(handle.0, (Arc::new(open), record));
        handle
    }

    pub fn get(&self, handle: FileHandle) -> Option<Arc<T>> {
        self.0.lock().get(&handle.0).map(|(open, _)| Arc::clone(open))
    }

    pub fn record(&self, handle: FileHandle) -> Option<R> {
        self.0.lock().get(&handle.0).map(|(_, record)| record.get())
    }

    pub fn all(&self) -> Vec<(FileHandle, Arc<T>)> {
        self.0.lock().iter().map(|(handle, (open, _))| (FileHandle(*handle), Arc::clone(open))).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    pub fn remove(&self, handle: FileHandle) -> Option<Arc<T>> {
        self.0.lock().remove(&handle.0).map(|(open, _)| open)
    }
}

impl Handles<MountedFile, kinds::OpenFile> {
    /// Notes the session in which an open file has locks, or 0 if it has none.
    pub fn set_locked_in(&self, handle: FileHandle, session: u64) {
        if let Some((open, record)) = self.0.lock().get(&handle.0) {
            open.locked_in.store(session, Ordering::Relaxed);
            record.update(|record| record.locked_in = session);
        }
    }
}

/// The way in which the kernel uses an open file (R44).
#[derive(Clone, Copy, Debug)]
pub struct OpenMode {
    /// Reads and writes bypass the kernel's pages.
    pub is_direct: bool,
    /// The file is opened in order to read it through the pages.
    pub only_reads: bool,
    /// The file is opened for writes.
    pub writes: bool,
    /// The open can fill pages: by reads, writes or a mapping.
    pub uses_pages: bool,
    /// The kernel reports each close(2).
    pub is_flushed: bool,
    /// The file runs as a program.
    pub executes: bool,
    /// The file is opened with `O_APPEND`.
    pub appends: bool,
    /// The open has claimed the right to map the file for writing (R168).
    pub has_claim: bool,
}

impl OpenMode {
    pub fn to_word(self) -> u64 {
        let bits = [
            self.is_direct,
            self.only_reads,
            self.writes,
            self.uses_pages,
            self.is_flushed,
            self.executes,
            self.appends,
            self.has_claim,
        ];
        bits.into_iter().enumerate().map(|(at, bit)| u64::from(bit) << at).sum()
    }

    pub fn from_word(word: u64) -> Self {
        let [is_direct, only_reads, writes, uses_pages, is_flushed, executes, appends, has_claim] =
            std::array::from_fn(|at| word >> at & 1 != 0);
        Self { is_direct, only_reads, writes, uses_pages, is_flushed, executes, appends, has_claim }
    }
}

/// An open file. A new session of the mount opens it again at the next use.
#[derive(Debug)]
pub struct MountedFile {
    pub mode: OpenMode,
    /// The open file, which belongs to the session that has opened it.
    file: Mutex<Arc<CachedFile>>,
    /// A program may rely on locks that it has taken through this file, in this session. 0 if it has none.
    locked_in: AtomicU64,
    /// The file was open when a crash lost changes, or left an append in doubt (R141).
    predates_loss: bool,
    pub appends: Appends,
    pub borrowed: Mutex<Option<crate::requests::share::Borrowed>>,
}

impl MountedFile {
    pub fn new(file: CachedFile, mode: OpenMode, size: u64) -> Self {
        Self {
            mode,
            file: Mutex::new(Arc::new(file)),
            locked_in: 0.into(),
            predates_loss: false,
            appends: Appends::new(size),
            borrowed: Mutex::default(),
        }
    }

    /// Returns the open that an earlier process has recorded.
    pub fn inherit(file: CachedFile, record: &kinds::OpenFile) -> Self {
        Self {
            locked_in: record.locked_in.into(),
            predates_loss: record.predates_loss || record.lacks_content,
            ..Self::new(file, OpenMode::from_word(record.mode), 0)
        }
    }

    pub fn has_locks(&self) -> bool {
        self.locked_in.load(Ordering::Relaxed) != 0
    }

    /// Fails if a crash may have lost writes through this open.
    pub fn check_crash(&self) -> Result<()> {
        if self.mode.writes && self.predates_loss { Err(Errno::EIO) } else { Ok(()) }
    }

    /// Returns the file of the present session.
    ///
    /// # Errors
    /// ESTALE if the file was removed while the mount had no session. EIO if its locks were lost, because another machine
    /// may have them now (R49).
    pub async fn file(&self, connection: &ReconnectingCache) -> Result<Arc<CachedFile>> {
        let file = self.last_file();
        let has_lost_locks = match self.locked_in.load(Ordering::Relaxed) {
            0 => false,
            session => session != file.cache().client().id().0 || file.has_lost_locks(),
        };
        if has_lost_locks {
            return Err(Errno::EIO);
        }
        if !file.cache().client().is_ended() {
            return Ok(file);
        }
        let cache = connection.cache().await;
        let reopened = Arc::new(Box::pin(file.reopen(&cache)).await.map_err(errno)?);
        *self.file.lock() = Arc::clone(&reopened);
        Ok(reopened)
    }

    /// Returns the file of the session that has used it last.
    pub fn last_file(&self) -> Arc<CachedFile> {
        Arc::clone(&self.file.lock())
    }

    /// Handles a close(2): orders later changes after the file's data (R41), and reports lost changes once (R42).
    pub fn flush(&self) -> Result<()> {
        let file = self.file.lock();
        file.order_later_changes();
        file.check_losses().map_err(errno).and(self.check_crash())
    }
}
