//! [`TaskLocks`]: the completions and hashes that this gateway works on, so that a repeated request waits instead of reading too (R150).

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// The requests for one task hold this lock in turn.
pub(crate) type TaskLock = tokio::sync::Mutex<()>;

/// The locks by the paths of their uploads and files.
#[derive(Clone, Default)]
pub(crate) struct TaskLocks(Arc<Mutex<BTreeMap<PathBuf, Weak<TaskLock>>>>);

impl TaskLocks {
    pub(super) fn lock_of(&self, path: PathBuf) -> Arc<TaskLock> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let entry = locks.entry(path).or_default();
        let lock = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&lock);
        lock
    }
}
