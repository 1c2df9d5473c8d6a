//! Open files.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use fuser::{Errno, FileHandle};
use pando_client::CachedFile;
use pando_client::ReconnectingCache;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;

use crate::Result;
use crate::appends::Appends;
use crate::convert::errno;

/// Table of open files or directories, by the number that the kernel knows.
#[derive(Debug)]
pub struct Handles<T> {
    next: AtomicU64,
    open: Mutex<FxHashMap<u64, Arc<T>>>,
}

impl<T> Default for Handles<T> {
    fn default() -> Self {
        Self { next: AtomicU64::new(1), open: Mutex::default() }
    }
}

impl<T> Handles<T> {
    pub fn add(&self, open: T) -> FileHandle {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.open.lock().insert(number, Arc::new(open));
        FileHandle(number)
    }

    pub fn get(&self, handle: FileHandle) -> Option<Arc<T>> {
        self.open.lock().get(&handle.0).cloned()
    }

    pub fn is_empty(&self) -> bool {
        self.open.lock().is_empty()
    }

    pub fn remove(&self, handle: FileHandle) -> Option<Arc<T>> {
        self.open.lock().remove(&handle.0)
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
}

/// An open file. A new session of the mount opens it again at the next use.
#[derive(Debug)]
pub struct MountedFile {
    pub mode: OpenMode,
    /// The open file, which belongs to the session that has opened it.
    file: Mutex<Arc<CachedFile>>,
    /// A program may rely on locks that it has taken through this file.
    has_locks: AtomicBool,
    pub appends: Appends,
    pub borrowed: Mutex<Option<crate::share::Borrowed>>,
}

impl MountedFile {
    pub fn new(file: CachedFile, mode: OpenMode, size: u64) -> Self {
        Self {
            mode,
            file: Mutex::new(Arc::new(file)),
            has_locks: false.into(),
            appends: Appends::new(size),
            borrowed: Mutex::default(),
        }
    }

    pub fn set_has_locks(&self, has_locks: bool) {
        self.has_locks.store(has_locks, Ordering::Relaxed);
    }

    /// Returns the file of the present session.
    ///
    /// # Errors
    /// ESTALE if the file was removed while the mount had no session. EIO if its locks were lost, because another machine
    /// may have them now (R49).
    pub async fn file(&self, connection: &ReconnectingCache) -> Result<Arc<CachedFile>> {
        let file = self.last_file();
        if self.has_locks.load(Ordering::Relaxed) && file.has_lost_locks() {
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
        file.check_losses().map_err(errno)
    }
}
