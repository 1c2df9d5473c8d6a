//! Thread that returns the space of deleted data to the file system.
//!
//! fjall writes memtables into tables, and merges become due, only when more data is written. Until then deleted values
//! stay on disk. A full disk refuses writes, so the values would stay there for ever. So this thread starts a
//! [`Collection`] when data was deleted, and little is written or little space is left. A disk with many writes and much
//! space needs no help.
//!
//! The thread also runs unusually large [merges](super::merges) early, while the disk still has space to spare.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::collection::Collection;
use super::garbage::{DeletedData, GarbageCounters};
use super::store::{MARKER_BYTES, OWN_KEYS, Store};
use crate::{EngineError, Result, Usage};

/// The time between two checks whether there is garbage to collect.
const COLLECT_INTERVAL: Duration = Duration::from_secs(5);
/// The time between two checks on a disk with little space.
const LOW_SPACE_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two checks whether the disk has little space. Then the thread deletes replaced files.
const RELEASE_INTERVAL: Duration = Duration::from_millis(100);
/// A disk has little space if less than this part of it is free, beside the space that the engine needs.
const LOW_SPACE_DIVISOR: u64 = 4;
/// Deleted bytes that start a collection: this part of the disk, within these bounds.
const MIN_GARBAGE_DIVISOR: u64 = 1024;
const MIN_GARBAGE_BYTES: std::ops::RangeInclusive<u64> = 1 << 20..=16 << 20;
/// The pause after a collection, as a multiple of its duration, and the longest pause.
const REST_FACTOR: u32 = 2;
const MAX_REST_TIME: Duration = Duration::from_secs(10);
/// A disk with more written bytes or deleted records between two checks is not idle. During the removal of a large tree,
/// each collection would write values again that are deleted next.
const IDLE_BYTES: u64 = 8 << 20;
const IDLE_DELETES: u64 = 4096;

/// Statistics of the commits.
#[derive(Debug, Default)]
pub(super) struct CommitActivity {
    /// Everything that was deleted since the database was created.
    deleted: Mutex<DeletedData>,
    /// Bytes that were written since the database was opened.
    pub written_bytes: AtomicU64,
}

impl CommitActivity {
    pub fn deleted(&self) -> DeletedData {
        *self.deleted.lock()
    }

    pub fn set_deleted(&self, deleted: DeletedData) {
        *self.deleted.lock() = deleted;
    }
}

/// Returns the bytes of deleted data, estimated by the average size of a record.
fn estimate_bytes(garbage: DeletedData, store: &Store) -> u64 {
    let record_bytes = store.records.disk_space() / (store.records.approximate_len() as u64).max(1);
    garbage.block_bytes.saturating_add(garbage.records.saturating_mul(record_bytes))
}

/// Returns the counters with which the collector begins. An earlier process may have deleted data and not collected it.
fn initial_counters(store: &Store) -> GarbageCounters {
    let stored = GarbageCounters::load(store).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read how much deleted data is on the disk: the engine estimates it");
        None
    });
    let GarbageCounters { deleted, collected } = stored.unwrap_or_default();
    let known = deleted.minus(collected);
    let usage = store.usage().unwrap_or_default();
    let suspected = if usage.is_nearly_full() {
        // Deleted data may fill the disk, also if an earlier collection did not find all of it.
        DeletedData { block_bytes: store.blocks.disk_space(), records: store.records.approximate_len() as u64 }
    } else if stored.is_none() {
        // An older version did not count. One collection of a few files finds out.
        let held = store.blocks.disk_space() + store.records.disk_space();
        DeletedData { block_bytes: held.min(min_garbage_bytes(&usage)), records: 0 }
    } else {
        DeletedData::default()
    };
    GarbageCounters { deleted: deleted.plus(suspected.minus(known)), collected }
}

#[derive(Default)]
struct CollectorState {
    activity: CommitActivity,
    is_urgent: AtomicBool,
    /// A merge of the collector has run out of space. fjall deletes its output only when the database is opened.
    has_leftovers: AtomicBool,
    is_merging_early: AtomicBool,
    is_stopping: Mutex<bool>,
    stop: Condvar,
}

/// Handle of the thread. Dropping the handle ends the thread.
pub(super) struct Collector {
    state: Arc<CollectorState>,
    thread: Option<JoinHandle<()>>,
}

impl Collector {
    pub fn start(store: Store) -> Result<Self> {
        let state = Arc::new(CollectorState::default());
        let GarbageCounters { deleted, collected } = initial_counters(&store);
        state.activity.set_deleted(deleted);
        let of_thread = Arc::clone(&state);
        let thread = std::thread::Builder::new()
            .name("pando-collect".to_owned())
            .spawn(move || run(&store, &of_thread, collected))
            .map_err(|e| EngineError::Io(format!("cannot start the thread that frees space: {e}")))?;
        Ok(Self { state, thread: Some(thread) })
    }

    /// Starts a collection soon, also if the disk is not idle, because commits wait for space.
    pub fn request_collection(&self) {
        self.state.is_urgent.store(true, Ordering::Relaxed);
    }

    /// Returns whether the disk has files of a failed merge, or the thread has panicked.
    pub fn needs_restart(&self) -> bool {
        self.state.has_leftovers.load(Ordering::Relaxed) || self.thread.as_ref().is_some_and(JoinHandle::is_finished)
    }

    /// Returns whether the thread runs large merges now. The database cannot close in the middle of one.
    pub fn is_merging_early(&self) -> bool {
        self.state.is_merging_early.load(Ordering::Relaxed)
    }

    pub fn activity(&self) -> &CommitActivity {
        &self.state.activity
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        *self.state.is_stopping.lock() = true;
        self.state.stop.notify_all();
        if let Some(thread) = self.thread.take() {
            // The database is closed next, also if the thread panicked.
            let _ = thread.join();
        }
    }
}

impl CollectorState {
    fn is_stopping(&self) -> bool {
        *self.is_stopping.lock()
    }

    /// Waits. Returns false when the thread has to end.
    fn wait(&self, period: Duration) -> bool {
        let mut stopping = self.is_stopping.lock();
        self.stop.wait_while_for(&mut stopping, |stopping| !*stopping, period);
        !*stopping
    }

    fn get_ahead_of_large_merges(&self, store: &Store) {
        // The output of a failed merge stays until the database is opened again.
        if self.has_leftovers.load(Ordering::Relaxed) || store.check().is_err() {
            return;
        }
        let is_stopping = || self.is_stopping();
        let collection = Collection::new(store, false, &is_stopping);
        self.is_merging_early.store(true, Ordering::Relaxed);
        let outcome = collection.get_ahead_of_large_merges();
        self.is_merging_early.store(false, Ordering::Relaxed);
        if let Err(error) = outcome {
            tracing::warn!(%error, "cannot run a large merge early");
            self.has_leftovers.fetch_or(collection.has_failed_merge(), Ordering::Relaxed);
            self.wait(COLLECT_INTERVAL);
        }
    }

    /// Waits until the next check for garbage, but at least for `rest`. Returns false when the thread has to end.
    fn wait_for_turn(&self, store: &Store, rest: Duration) -> bool {
        let began = Instant::now();
        while self.wait(RELEASE_INTERVAL) {
            let mut interval = COLLECT_INTERVAL;
            let usage = store.usage();
            if usage.as_ref().is_ok_and(|usage| store.has_large_merge(usage)) {
                self.get_ahead_of_large_merges(store);
            }
            if usage.is_ok_and(|usage| is_low(&usage)) {
                if store.has_active_workers() && store.reserve.is_needed_for(store.worker_bytes() + MARKER_BYTES) {
                    // A table that is being written does not wait for space, and may take much of it before the next check.
                    let _ = store.reserve.provide(u64::MAX);
                }
                store.release_replaced();
                interval = LOW_SPACE_INTERVAL;
            }
            if began.elapsed() >= interval.max(rest) {
                return true;
            }
        }
        false
    }
}

/// The values of the [`CommitActivity`] at one time.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Totals {
    deleted: DeletedData,
    written_bytes: u64,
}

fn run(store: &Store, state: &CollectorState, collected: DeletedData) {
    let activity = &state.activity;
    // The totals at the start of the last complete collection, and at the last check.
    let mut collected = Totals { deleted: collected, written_bytes: 0 };
    let mut checked = collected;
    let mut rest = Duration::ZERO;
    while state.wait_for_turn(store, std::mem::take(&mut rest)) {
        let Ok(usage) = store.usage() else { continue };
        if let Err(error) = store.reserve.refill(usage.needed_bytes) {
            tracing::warn!(%error, "cannot maintain the space reserved for deletes");
        }
        let now = Totals { deleted: activity.deleted(), written_bytes: activity.written_bytes.load(Ordering::Relaxed) };
        let is_idle = now.written_bytes - checked.written_bytes < IDLE_BYTES
            && now.deleted.minus(checked.deleted).records < IDLE_DELETES;
        let is_unchanged = std::mem::replace(&mut checked, now) == now;
        // A collection is due if a commit lacks space, or if enough garbage lies on a disk that is idle or low on
        // space.
        let mut garbage_bytes = estimate_bytes(now.deleted.minus(collected.deleted), store);
        let mut is_due = state.is_urgent.swap(false, Ordering::Relaxed);
        is_due |= (is_idle || is_low(&usage)) && garbage_bytes >= min_garbage_bytes(&usage);
        // Without deletes, a collection may free nothing. So it must not use up the reserve.
        let is_worth_trying = now.deleted != collected.deleted
            || (now != collected && !store.reserve.is_needed_for(store.worker_bytes() + MARKER_BYTES));
        if usage.is_nearly_full() && is_worth_trying {
            // The estimate knows neither replaced records, nor the sizes of the deleted ones.
            garbage_bytes = garbage_bytes.saturating_add(now.written_bytes - collected.written_bytes);
            is_due = true;
        }
        if !is_due {
            store.release_replaced();
            if is_unchanged && !store.has_active_workers() {
                // Tests on full disks wait for this line.
                tracing::debug!(target: "pando::idle", "the engine has no space to give back");
            }
            continue;
        }
        let began = Instant::now();
        if collect(store, state, garbage_bytes, is_low(&usage)) {
            // Data that were deleted during the collection count for the next one.
            collected = now;
            if let Err(error) = store.put_own(OWN_KEYS.collected, &now.deleted.encode()) {
                tracing::debug!(%error, "cannot store how much was collected: a restart collects it again");
            }
        }
        rest = (began.elapsed() * REST_FACTOR).min(MAX_REST_TIME);
    }
}

/// Runs one collection. Returns false if it has to be repeated.
fn collect(store: &Store, state: &CollectorState, garbage_bytes: u64, is_low: bool) -> bool {
    let began = Instant::now();
    let is_stopping = || state.is_stopping();
    let collection = Collection::new(store, is_low, &is_stopping);
    let outcome = collection.run(garbage_bytes);
    state.has_leftovers.fetch_or(collection.has_failed_merge(), Ordering::Relaxed);
    match outcome {
        Ok(is_complete) => {
            tracing::debug!(garbage_bytes, is_complete, took = ?began.elapsed(), "gave back the space of deleted data");
            is_complete
        }
        Err(error) => {
            tracing::warn!(%error, "cannot give the space of deleted data back yet");
            false
        }
    }
}

fn is_low(usage: &Usage) -> bool {
    usage.free_bytes() < usage.needed_bytes + usage.total_bytes / LOW_SPACE_DIVISOR
}

fn min_garbage_bytes(usage: &Usage) -> u64 {
    (usage.total_bytes / MIN_GARBAGE_DIVISOR).clamp(*MIN_GARBAGE_BYTES.start(), *MIN_GARBAGE_BYTES.end())
}
