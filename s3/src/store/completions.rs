//! [`Completions`]: the uploads that this gateway is completing, so that a repeated request waits instead of copying too (R150).

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// The requests for the completion of one upload hold this lock in turn.
pub(crate) type CompletionLock = tokio::sync::Mutex<()>;

/// The locks by the directories of their uploads.
#[derive(Clone, Default)]
pub(crate) struct Completions(Arc<Mutex<BTreeMap<PathBuf, Weak<CompletionLock>>>>);

impl Completions {
    pub(super) fn lock_of(&self, upload: PathBuf) -> Arc<CompletionLock> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let entry = locks.entry(upload).or_default();
        let lock = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&lock);
        lock
    }
}
