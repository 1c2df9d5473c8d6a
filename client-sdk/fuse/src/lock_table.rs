//! Table of the owners that may have locks through this mount (R49).

use std::sync::Arc;

use fuser::{FileHandle, LockOwner};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::Notify;

/// An owner that may have locks on a file, and the open file through which it took them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Holder {
    pub owner: LockOwner,
    pub is_flock: bool,
    pub handle: FileHandle,
}

/// The holders of one file.
#[derive(Default)]
pub struct FileLocks {
    /// The mutex also keeps the requests in their order. The kernel does not wait for the release of an open file.
    pub holders: tokio::sync::Mutex<Vec<Holder>>,
    /// This signal wakes the waiters after an unlock.
    pub changed: Notify,
}

/// The files on which programs of this mount may have locks.
#[derive(Default)]
pub struct LockTable(Mutex<FxHashMap<u64, Arc<FileLocks>>>);

impl LockTable {
    pub fn get(&self, ino: u64) -> Option<Arc<FileLocks>> {
        self.0.lock().get(&ino).cloned()
    }

    pub fn get_or_add(&self, ino: u64) -> Arc<FileLocks> {
        Arc::clone(self.0.lock().entry(ino).or_default())
    }

    pub fn forget_if_unused(&self, ino: u64) {
        let mut files = self.0.lock();
        let is_empty = |file: &Arc<FileLocks>| file.holders.try_lock().is_ok_and(|holders| holders.is_empty());
        if files.get(&ino).is_some_and(|file| Arc::strong_count(file) == 1 && is_empty(file)) {
            files.remove(&ino);
        }
    }
}
