//! Histories of all paths, records of the journals, and the newest jobs, shared by all workers.

use std::collections::{BTreeMap, BTreeSet};

use loadgen_harness::target::Body;
use parking_lot::{Mutex, MutexGuard};

use crate::history::{Effect, History, Tick, View};

/// Change that was recorded before its call.
pub struct RecordedChange {
    path: String,
    began: Tick,
    /// The change writes so many bytes.
    pub written_bytes: u64,
}

/// The records of a journal.
#[derive(Clone, Default)]
pub struct JournalRecords {
    /// The number of records whose append has begun.
    pub begun: u64,
    /// The numbers of the synced records.
    pub synced: BTreeSet<u64>,
    /// The end of the last read of a follower.
    pub followed_to: u64,
}

/// Files that a client has written without a sync, before it created a marker (R41).
#[derive(Clone, Default)]
pub struct MarkedJob {
    /// The number rises when a job begins, and when its marker is due.
    pub step: u64,
    /// The contents of the outputs, once they are all closed.
    pub outputs: Vec<Body>,
    /// A reader has seen the marker, and an output that was not complete.
    pub incomplete: Option<String>,
}

/// No call of the file system, and no comparison of bytes, runs under the locks.
#[derive(Default)]
pub struct Ledger {
    histories: Mutex<BTreeMap<String, History>>,
    journals: Mutex<BTreeMap<u32, JournalRecords>>,
    jobs: Mutex<BTreeMap<usize, MarkedJob>>,
}

impl Ledger {
    fn histories(&self) -> MutexGuard<'_, BTreeMap<String, History>> {
        self.histories.lock()
    }

    /// Uses the records of the journal in a rank's subtree.
    pub fn journal<T>(&self, rank: u32, update: impl FnOnce(&mut JournalRecords) -> T) -> T {
        update(self.journals.lock().entry(rank).or_default())
    }

    /// Uses the newest job of a client.
    pub fn job<T>(&self, client: usize, update: impl FnOnce(&mut MarkedJob) -> T) -> T {
        update(self.jobs.lock().entry(client).or_default())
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
