//! The open database with its three keyspaces.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use fjall::compaction::Leveled;
use fjall::{AbstractTree as _, Database, Keyspace, PersistMode};
use lsm_tree::AnyTree;

use super::disk_share::DiskShare;
use super::engine_error;
use super::merges::{MAX_MERGE_TABLES, bytes_in_transit, largest_merge_bytes};
use super::reserve::Reserve;
use crate::fjall::position::JournalPosition;
use crate::{EngineError, Usage};

/// Keys of the engine's own values.
pub(super) struct OwnKeys {
    /// Key of the marker, which has no value.
    marker: &'static [u8],
    /// Key of the counter of deleted data, in the keyspace of the headers.
    pub deleted: &'static [u8],
    /// Key of the counter of collected data, in the keyspace of the headers.
    pub collected: &'static [u8],
    /// Key of the number of the last log entry in the tree, in the keyspace of the headers.
    pub log_number: &'static [u8],
}

/// These keys sort before the keys of all placement groups, which have at least 8 bytes. So no read finds them.
pub(super) const OWN_KEYS: OwnKeys =
    OwnKeys { marker: &[0], deleted: &[0, 0], collected: &[0, 0, 0], log_number: &[0, 0, 0, 0] };
/// After this many closed snapshots, fjall determines the oldest one that is still open.
const SNAPSHOTS_PER_CLEANUP: usize = 10_000;
/// The time between two checks whether fjall's workers are done.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Commits wait while a keyspace has more sealed memtables. fjall itself waits at 4.
const MAX_SEALED: usize = 1;
/// Commits wait while a keyspace has more runs of new tables. fjall itself waits at 30.
const MAX_NEW_RUNS: usize = 20;
/// Free bytes that a marker needs. After a failed write, fjall accepts no more writes.
pub(super) const MARKER_BYTES: u64 = 1 << 20;
/// Tables that one merge between two levels writes: each level is ten times as large as the one above it. The collector
/// needs that much space before it frees any.
pub(super) const MERGE_TABLES: u64 = 12;
/// A large merge is due when files have less than this multiple of its bytes left. It takes that space while it runs,
/// and commits go on meanwhile.
const LARGE_MERGE_FACTOR: u64 = 3;
/// Tables that fjall keeps in the first level below the new tables.
const FIRST_LEVEL_TABLES: u64 = 4;

/// Handles of one open database. Clones share it, and it closes when the last clone is dropped.
#[derive(Clone)]
pub(super) struct Store {
    pub database: Database,
    pub records: Keyspace,
    pub headers: Keyspace,
    pub blocks: Keyspace,
    /// The reserved space for deletes.
    pub reserve: Arc<Reserve>,
    /// The databases that share the free space of the disk.
    pub disk: Arc<DiskShare>,
    /// Size of the tables that merges write.
    pub table_bytes: u64,
    /// The file with the last synced position. The lock allows one commit at a time, because a commit reads the state
    /// that it changes. The holder may wait for fjall's workers, which never take the lock.
    pub committing: Arc<Mutex<JournalPosition>>,
    /// A merge that ran in place of a worker has failed. fjall deletes its output only when the database is opened.
    pub has_failed_merge: Arc<AtomicBool>,
    /// The last result of [`Store::largest_merge_bytes`], and the versions of the keyspaces for which it holds.
    pub largest_merge: Arc<parking_lot::Mutex<(u64, [u64; 3])>>,
}

impl Store {
    pub fn lock_commits(&self) -> Result<MutexGuard<'_, JournalPosition>, EngineError> {
        self.committing.lock().map_err(|_| EngineError::Io("an earlier commit panicked".to_owned()))
    }

    pub fn keyspaces(&self) -> [&Keyspace; 3] {
        [&self.records, &self.headers, &self.blocks]
    }

    /// Writes all memtables into tables, and deletes journals and old tables that are not needed any more.
    ///
    /// fjall deletes a journal when each keyspace has a newer table, and an old table when a later memtable is sealed.
    /// So each keyspace first gets a marker, and none of them is empty.
    ///
    /// # Errors
    /// The errors are those of a commit.
    pub fn flush(&self) -> Result<(), EngineError> {
        // Without the lock, a commit that has passed its own wait could meet these sealed memtables inside fjall.
        let commits = self.lock_commits()?;
        self.wait_for_workers()?;
        if !self.has_space() {
            return Err(EngineError::Full);
        }
        // The batch is synced like every other one, because the check of the journal after a power cut relies on that.
        let mut batch = self.database.batch().durability(Some(PersistMode::SyncData));
        for keyspace in self.keyspaces() {
            batch.insert(keyspace, OWN_KEYS.marker, []);
        }
        batch.commit().map_err(engine_error)?;
        for keyspace in self.keyspaces() {
            keyspace.rotate_memtable().map_err(engine_error)?;
        }
        drop(commits);
        for keyspace in self.keyspaces() {
            while keyspace.sealed_memtable_count() > 0 {
                self.check()?;
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    /// Deletes the files that merges have replaced.
    ///
    /// fjall keeps these files for snapshots that may still be open. It checks this only when a memtable is sealed, and
    /// at each 10,000th snapshot that ends. A few merges in between can fill a disk.
    pub fn release_replaced(&self) {
        if self.keyspaces().iter().all(|keyspace| keyspace.tree.version_free_list_len() == 0) {
            return;
        }
        // The new batch makes the newest snapshot newer than all replaced files. It is left out if it would have to wait,
        // because the merges for which it waits may need the space.
        // A lack of space does not stop the batch. After a failed write, the database is opened again, which deletes the
        // files too.
        let _ = self.reserve.provide(MARKER_BYTES + self.database.write_buffer_size());
        if is_behind(&self.headers) || self.commit_own(OWN_KEYS.marker, &[]).is_ok() {
            self.delete_replaced_files();
        }
    }

    /// Deletes the replaced files that are older than the newest batch or merge.
    fn delete_replaced_files(&self) {
        for _ in 0..SNAPSHOTS_PER_CLEANUP {
            drop(self.database.snapshot());
        }
        let oldest = self.oldest_snapshot();
        for keyspace in self.keyspaces() {
            if let Err(error) = keyspace.tree.get_version_history_lock().maintenance(keyspace.path(), oldest) {
                tracing::warn!(%error, "cannot delete files that are not needed any more");
            }
        }
    }

    /// Returns the number of a batch that all open snapshots contain. A merge may drop what this batch has replaced.
    pub fn oldest_snapshot(&self) -> u64 {
        self.database.supervisor.snapshot_tracker.get_seqno_safe_to_gc()
    }

    /// Stores one of the engine's own values.
    ///
    /// # Errors
    /// The errors are those of a commit.
    pub fn put_own(&self, key: &'static [u8], value: &[u8]) -> Result<(), EngineError> {
        self.wait_for_keyspace(&self.headers)?;
        if !self.has_space() {
            return Err(EngineError::Full);
        }
        self.commit_own(key, value)
    }

    fn commit_own(&self, key: &'static [u8], value: &[u8]) -> Result<(), EngineError> {
        self.check()?;
        let mut batch = self.database.batch().durability(Some(PersistMode::SyncData));
        batch.insert(&self.headers, key, value);
        batch.commit().map_err(engine_error)
    }

    /// Checks that no worker of fjall and no commit has failed. After a failure nothing is written until the database
    /// is opened again, and waiting for the workers would never end.
    ///
    /// # Errors
    /// A worker or a commit has failed.
    pub fn check(&self) -> Result<(), EngineError> {
        self.check_merges()?;
        self.database.persist(PersistMode::Buffer).map_err(engine_error)
    }

    /// Returns whether fjall's workers write or merge tables, so that a commit may have to wait for them soon.
    pub fn is_busy(&self) -> bool {
        let is_busy =
            |keyspace: &&Keyspace| keyspace.sealed_memtable_count() > 0 || keyspace.tree.l0_run_count() >= MAX_NEW_RUNS;
        self.keyspaces().iter().any(is_busy)
    }

    /// Returns whether fjall's workers write a table now, or are about to.
    pub fn has_active_workers(&self) -> bool {
        self.database.active_compactions() > 0 || self.is_busy()
    }

    /// Waits until fjall's workers keep up. fjall would wait within a commit, but also for workers that have failed.
    ///
    /// # Errors
    /// The workers have failed.
    pub fn wait_for_workers(&self) -> Result<(), EngineError> {
        self.keyspaces().into_iter().try_for_each(|keyspace| self.wait_for_keyspace(keyspace))
    }

    fn wait_for_keyspace(&self, keyspace: &Keyspace) -> Result<(), EngineError> {
        self.check_merges()?;
        while is_behind(keyspace) {
            self.check()?;
            std::thread::sleep(POLL_INTERVAL);
            // fjall begins merges only when it opens and after it has written a memtable, and these may all go to lower
            // levels. No further memtable is written while commits wait, so idle workers would stay idle for ever.
            if keyspace.sealed_memtable_count() == 0 && self.database.active_compactions() == 0 {
                self.merge_as_worker(keyspace)?;
            }
        }
        Ok(())
    }

    /// Runs one merge, if the keyspace has too many new tables and no merge runs. After a failure, commits are refused
    /// until the database is opened again.
    fn merge_as_worker(&self, keyspace: &Keyspace) -> Result<(), EngineError> {
        self.check()?;
        self.reserve.provide(self.worker_bytes() + MARKER_BYTES)?;
        let version = keyspace.tree.current_version().id();
        // fjall tries only the level that is fullest for its size of tables. It does nothing if each merge of that level
        // exceeds 50 tables. A larger size allows larger merges, and at last makes the new tables the fullest level.
        let mut table_bytes = self.table_bytes;
        while has_too_many_runs(keyspace) && !is_merging(keyspace) && keyspace.tree.current_version().id() == version {
            let strategy = Arc::new(Leveled::default().with_table_target_size(table_bytes));
            if let Err(error) = keyspace.tree.compact(strategy, self.oldest_snapshot()) {
                tracing::warn!(%error, "cannot merge new tables: the database has to be opened again");
                self.has_failed_merge.store(true, Ordering::Relaxed);
                return Err(EngineError::Full);
            }
            if table_bytes > bytes_of_tables(keyspace) {
                break;
            }
            table_bytes *= 2;
        }
        // The collector may wait too, and then cannot delete these files.
        if keyspace.tree.current_version().id() != version {
            self.delete_replaced_files();
        }
        Ok(())
    }

    fn check_merges(&self) -> Result<(), EngineError> {
        if self.has_failed_merge.load(Ordering::Relaxed) { Err(EngineError::Full) } else { Ok(()) }
    }

    /// Returns the free bytes that fjall's workers need: to write memtables into tables, and for the next merge of each
    /// keyspace.
    pub fn worker_bytes(&self) -> u64 {
        let merges = self.keyspaces().map(|keyspace| self.first_merge_bytes(keyspace));
        self.database.write_buffer_size() + merges.iter().sum::<u64>()
    }

    /// Returns the space of the disk. The needed bytes include those of the collector, and the same amount for
    /// each other database on the disk.
    pub fn usage(&self) -> Result<Usage, EngineError> {
        let stored_bytes: u64 = self.keyspaces().into_iter().map(Keyspace::disk_space).sum();
        let collector_bytes = stored_bytes.min(MERGE_TABLES * self.table_bytes);
        let largest_keyspace = self.keyspaces().into_iter().map(bytes_of_tables).max().unwrap_or_default();
        let merge_bytes = largest_keyspace.min(MAX_MERGE_TABLES * self.table_bytes);
        let needed_bytes = self.worker_bytes() + collector_bytes.max(merge_bytes).max(self.largest_merge_bytes());
        let mut usage = Usage { needed_bytes: needed_bytes * self.disk.databases(), ..self.reserve.usage()? };
        // Running merges have taken a part of their space already. Counted twice, it would make the disk look full for a
        // moment. The search for their files is worth its time only if that can happen.
        if usage.bytes_until_reserve() < needed_bytes {
            let taken_bytes: u64 = self.keyspaces().into_iter().map(bytes_in_transit).sum();
            usage.needed_bytes -= taken_bytes.min(needed_bytes.saturating_sub(self.database.write_buffer_size()));
        }
        Ok(usage)
    }

    /// Returns the bytes of the largest merge that fjall's workers may begin. Only [`Store::merge_as_worker`] may begin a
    /// larger one, if commits could not go on otherwise.
    fn largest_merge_bytes(&self) -> u64 {
        let versions = self.keyspaces().map(|keyspace| keyspace.tree.current_version().id());
        let mut known = self.largest_merge.lock();
        if known.1 != versions {
            let merges = self.keyspaces().map(|keyspace| largest_merge_bytes(keyspace, self.table_bytes));
            *known = (merges.into_iter().max().unwrap_or_default(), versions);
        }
        known.0
    }

    /// Returns whether a pending merge is unusually large, and will soon need space that files could use.
    pub fn has_large_merge(&self, usage: &Usage) -> bool {
        let first_merges = self.keyspaces().map(|keyspace| self.first_merge_bytes(keyspace));
        let bytes = first_merges.into_iter().fold(self.largest_merge_bytes(), u64::max);
        self.is_large(bytes) && usage.bytes_until_reserve() < LARGE_MERGE_FACTOR * bytes * self.disk.databases()
    }

    /// Returns whether a merge of so many bytes is larger than those for which the disk always keeps space.
    pub fn is_large(&self, merge_bytes: u64) -> bool {
        merge_bytes > MAX_MERGE_TABLES * self.table_bytes
    }

    /// Returns whether the disk has space for a marker.
    fn has_space(&self) -> bool {
        let wanted = MARKER_BYTES + self.database.write_buffer_size();
        self.reserve.provide(wanted).is_ok() && self.reserve.usage().is_ok_and(|it| it.free_bytes() >= MARKER_BYTES)
    }

    /// Returns the bytes that the next merge of new tables reads, and at most writes: the new tables and the first level
    /// below them.
    pub fn first_merge_bytes(&self, keyspace: &Keyspace) -> u64 {
        let version = keyspace.tree.current_version();
        let mut levels = version.iter_levels().map(|level| level.size());
        let new = levels.next().unwrap_or_default();
        let first = levels.find(|bytes| *bytes > 0).unwrap_or_default();
        // If all tables are in one level, and that is too large for a first level, fjall begins a level above it.
        let is_only_level = levels.all(|bytes| bytes == 0);
        if is_only_level && first > FIRST_LEVEL_TABLES * self.table_bytes { new } else { new + first }
    }
}

/// Returns whether a write into the keyspace has to wait.
fn is_behind(keyspace: &Keyspace) -> bool {
    keyspace.sealed_memtable_count() > MAX_SEALED || has_too_many_runs(keyspace)
}

fn has_too_many_runs(keyspace: &Keyspace) -> bool {
    keyspace.tree.l0_run_count() > MAX_NEW_RUNS
}

/// Returns whether a worker or the collector merges tables of the keyspace now.
fn is_merging(keyspace: &Keyspace) -> bool {
    match &keyspace.tree {
        AnyTree::Standard(tree) => tree.is_compacting(),
        AnyTree::Blob(tree) => tree.index.is_compacting(),
    }
}

/// Returns the bytes of the tables of a keyspace, without separated values.
pub(super) fn bytes_of_tables(keyspace: &Keyspace) -> u64 {
    keyspace.tree.current_version().iter_levels().map(|level| level.size()).sum()
}

#[cfg(test)]
mod tests;
