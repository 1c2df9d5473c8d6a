//! Table of the owners that may have locks through this mount (R49).

use std::mem::DropGuard;
use std::sync::Arc;

use fuser::{FileHandle, LockOwner, RequestId};
use pando_client::FileLock;
use pando_crash_records::{Stored, kinds};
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
    pub holders: tokio::sync::Mutex<Vec<(Holder, Stored<kinds::LockHolder>)>>,
    /// This signal wakes the waiters after an unlock.
    pub changed: Notify,
}

/// The files on which programs of this mount may have locks.
#[derive(Default)]
pub struct LockTable {
    files: Mutex<FxHashMap<u64, Arc<FileLocks>>>,
    /// The requests that wait for the lock of another owner. A hand-over does not wait for them (R140).
    waits: Mutex<FxHashMap<RequestId, Stored<kinds::LockWait>>>,
}

pub fn lock_to_record(FileHandle(handle): FileHandle, lock: FileLock) -> kinds::Lock {
    let FileLock { owner, pid, kind, start, end, is_flock, .. } = lock;
    kinds::Lock { handle, owner, pid, kind, start, end, is_flock }
}

pub fn lock_from_record(record: kinds::Lock) -> (FileHandle, FileLock) {
    let kinds::Lock { handle, owner, pid, kind, start, end, is_flock } = record;
    (FileHandle(handle), FileLock { owner, pid, kind, start, end, is_flock, ..FileLock::default() })
}

impl LockTable {
    /// Notes that a request waits for a lock, until the result is dropped.
    pub fn begin_wait(&self, id: RequestId, record: Stored<kinds::LockWait>) -> impl Sized {
        self.waits.lock().insert(id, record);
        DropGuard::new(id, |id| drop(self.waits.lock().remove(&id)))
    }

    pub fn is_waiting(&self, id: RequestId) -> bool {
        self.waits.lock().contains_key(&id)
    }

    pub fn get(&self, ino: u64) -> Option<Arc<FileLocks>> {
        self.files.lock().get(&ino).cloned()
    }

    pub fn get_or_add(&self, ino: u64) -> Arc<FileLocks> {
        Arc::clone(self.files.lock().entry(ino).or_default())
    }

    pub fn forget_if_unused(&self, ino: u64) {
        let mut files = self.files.lock();
        let is_empty = |file: &Arc<FileLocks>| file.holders.try_lock().is_ok_and(|holders| holders.is_empty());
        if files.get(&ino).is_some_and(|file| Arc::strong_count(file) == 1 && is_empty(file)) {
            files.remove(&ino);
        }
    }
}
