//! Histories of all paths, shared by all workers.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::torture::history::{Effect, History, Tick, View};

/// Change that was recorded before its call.
pub struct RecordedChange {
    path: String,
    began: Tick,
    /// The change writes so many bytes.
    pub written_bytes: u64,
}

/// Histories by path. No call of the file system, and no comparison of bytes, runs under the lock.
#[derive(Default)]
pub struct Ledger(Mutex<BTreeMap<String, History>>);

impl Ledger {
    fn histories(&self) -> MutexGuard<'_, BTreeMap<String, History>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn update<T>(&self, path: &str, update: impl FnOnce(&mut History) -> T) -> T {
        update(self.histories().entry(path.to_owned()).or_default())
    }

    /// Returns all paths that a worker has used.
    pub fn paths(&self) -> Vec<String> {
        self.histories().keys().cloned().collect()
    }

    pub fn view(&self, path: &str) -> View {
        self.update(path, |history| history.view())
    }

    pub fn begin_change(&self, path: &str, effect: Effect) -> RecordedChange {
        let written_bytes = if let Effect::Write { length, .. } = effect { length } else { 0 };
        let began = self.update(path, |history| history.begin_change(effect));
        RecordedChange { path: path.to_owned(), began, written_bytes }
    }

    pub fn end_change(&self, change: &RecordedChange) {
        self.update(&change.path, |history| history.end_change(change.began));
    }

    pub fn acknowledge_change(&self, change: &RecordedChange) {
        self.update(&change.path, |history| history.acknowledge_change(change.began));
    }

    pub fn begin_read(&self, path: &str) -> Tick {
        self.update(path, History::begin_read)
    }

    pub fn end_read(&self, path: &str, began: Tick) -> View {
        self.update(path, |history| history.end_read(began))
    }
}
