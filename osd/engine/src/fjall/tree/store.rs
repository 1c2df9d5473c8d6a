//! The open database with its three keyspaces.

use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use fjall::compaction::Leveled;
use fjall::{AbstractTree as _, Database, Keyspace, PersistMode};
use lsm_tree::AnyTree;

use super::disk_share::DiskShare;
use super::merges::{MAX_MERGE_TABLES, bytes_in_transit, largest_merge_bytes, moved_bytes, next_lower_merge_bytes};
use super::reserve::Reserve;
use super::{engine_error, tree_error};
use crate::fjall::position::JournalPosition;
use crate::{EngineError, Result, Usage};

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
/// A large merge may use this part of a full disk's reserve. Batches that ranks have accepted must still fit meanwhile.
const LENT_RESERVE_DIVISOR: u64 = 4;
/// Tables that fjall keeps in the first level below the new tables.
const FIRST_LEVEL_TABLES: u64 = 4;

/// The held lock [`Store::merging`].
type MergeLock<'s> = parking_lot::MutexGuard<'s, ()>;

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
    /// The holder of the lock runs a merge that is due. The disk keeps space for one of these at a time.
    pub merging: Arc<parking_lot::Mutex<()>>,
    /// Such a merge has failed. fjall deletes its output only when the database is opened.
    pub has_failed_merge: Arc<AtomicBool>,
    /// The last result of [`Store::largest_merge_bytes`], and the versions of the keyspaces for which it holds.
    pub largest_merge: Arc<parking_lot::Mutex<(u64, [u64; 3])>>,
}

impl Store {
    pub fn lock_commits(&self) -> Result<MutexGuard<'_, JournalPosition>> {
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
    pub fn flush(&self) -> Result<()> {
        // Without the lock, a commit that has passed its own wait could meet these sealed memtables inside fjall.
        let commits = self.lock_commits()?;
        self.wait_for_workers()?;
        self.has_space().ok_or(EngineError::Full)?;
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
    pub fn put_own(&self, key: &'static [u8], value: &[u8]) -> Result<()> {
        self.wait_for_keyspace(&self.headers)?;
        self.has_space().ok_or(EngineError::Full)?;
        self.commit_own(key, value)
    }

    fn commit_own(&self, key: &'static [u8], value: &[u8]) -> Result<()> {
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
    pub fn check(&self) -> Result<()> {
        self.check_merges()?;
        self.database.persist(PersistMode::Buffer).map_err(engine_error)
    }

    /// Returns whether tables are written or pile up, so that a commit may have to wait for them soon.
    pub fn is_busy(&self) -> bool {
        let is_busy =
            |keyspace: &&Keyspace| keyspace.sealed_memtable_count() > 0 || keyspace.tree.l0_run_count() >= MAX_NEW_RUNS;
        self.keyspaces().iter().any(is_busy)
    }

    /// Returns whether a worker of fjall or the merger writes a table now, or is about to.
    pub fn has_active_workers(&self) -> bool {
        self.merging.is_locked() || self.is_busy()
    }

    /// Waits until fjall's workers and the merger keep up. fjall would wait within a commit, but also for workers that
    /// have failed.
    ///
    /// # Errors
    /// The workers have failed.
    pub fn wait_for_workers(&self) -> Result<()> {
        self.keyspaces().into_iter().try_for_each(|keyspace| self.wait_for_keyspace(keyspace))
    }

    fn wait_for_keyspace(&self, keyspace: &Keyspace) -> Result<()> {
        self.check_merges()?;
        while is_behind(keyspace) {
            self.check()?;
            std::thread::sleep(POLL_INTERVAL);
            // The merger may lack space, or find no merge that is small enough. Nothing would end this wait then.
            if keyspace.sealed_memtable_count() == 0
                && let Some(merging) = self.merging.try_lock()
            {
                self.force_merge(&merging, keyspace)?;
            }
        }
        Ok(())
    }

    /// Runs one merge, if the keyspace has too many new tables and the collector merges none.
    fn force_merge(&self, merging: &MergeLock<'_>, keyspace: &Keyspace) -> Result<()> {
        self.reserve.provide(self.worker_bytes() + MARKER_BYTES)?;
        // fjall tries only the level that is fullest for its size of tables. It does nothing if each merge of that level
        // exceeds 50 tables. A larger size allows larger merges, and at last makes the new tables the fullest level.
        let mut table_bytes = self.table_bytes;
        while has_too_many_runs(keyspace) && !is_merging(keyspace) {
            let strategy = Leveled::default().with_table_target_size(table_bytes);
            let has_merged = match self.merge_once(merging, keyspace, strategy) {
                Err(error @ EngineError::Corrupt { .. }) => return Err(self.fail_merge(&error)),
                outcome => outcome?,
            };
            if has_merged || table_bytes > bytes_of_tables(keyspace) {
                break;
            }
            table_bytes *= 2;
        }
        Ok(())
    }

    /// Runs the merge that a strategy chooses. Returns false if there is none.
    ///
    /// # Errors
    /// [`EngineError::Corrupt`] if a table is damaged. After any other error, commits are refused until the database is
    /// opened again.
    pub fn merge_once(&self, _: &MergeLock<'_>, keyspace: &Keyspace, strategy: Leveled) -> Result<bool> {
        self.check()?;
        let version = keyspace.tree.current_version().id();
        match self
            .guard_merge(|| keyspace.tree.compact(Arc::new(strategy), self.oldest_snapshot()))?
            .map_err(tree_error)
        {
            Ok(()) => {}
            Err(error @ EngineError::Corrupt { .. }) => return Err(error),
            Err(error) => return Err(self.fail_merge(&error)),
        }
        let has_merged = keyspace.tree.current_version().id() != version;
        // The collector may wait for this merge, and then cannot delete these files.
        if has_merged {
            self.delete_replaced_files();
        }
        Ok(has_merged)
    }

    /// Runs a merge. After a panic, fjall gives its tables to no other one, and commits would wait for ever.
    ///
    /// # Errors
    /// The merge has panicked. Commits are refused until the database is opened again.
    pub fn guard_merge<T>(&self, merge: impl FnOnce() -> T) -> Result<T> {
        catch_unwind(AssertUnwindSafe(merge)).map_err(|_| self.fail_merge(&"the merge has panicked"))
    }

    fn fail_merge(&self, error: &dyn Display) -> EngineError {
        tracing::warn!(%error, "cannot merge tables: the database has to be opened again");
        self.has_failed_merge.store(true, Ordering::Relaxed);
        EngineError::Full
    }

    fn check_merges(&self) -> Result<()> {
        if self.has_failed_merge.load(Ordering::Relaxed) { Err(EngineError::Full) } else { Ok(()) }
    }

    /// Returns the free bytes that are needed to write memtables into tables, and for the next merge of each keyspace.
    pub fn worker_bytes(&self) -> u64 {
        let merges = self.keyspaces().map(|keyspace| self.first_merge_bytes(keyspace));
        self.database.write_buffer_size() + merges.iter().sum::<u64>()
    }

    /// Returns the space of the disk. The needed bytes include those of the collector, and the same amount for
    /// each other database on the disk.
    pub fn usage(&self) -> Result<Usage> {
        let disk = self.reserve.usage()?;
        let needed_bytes = self.needed_bytes(disk.reserve_bytes());
        let mut usage = Usage { needed_bytes: needed_bytes * self.disk.databases(), ..disk };
        // Running merges have taken a part of their space already. Counted twice, it would make the disk look full for a
        // moment. The search for their files is worth its time only if that can happen.
        if usage.bytes_until_reserve() < needed_bytes {
            let taken_bytes: u64 = self.keyspaces().into_iter().map(bytes_in_transit).sum();
            usage.needed_bytes -= taken_bytes.min(needed_bytes.saturating_sub(self.database.write_buffer_size()));
        }
        Ok(usage)
    }

    /// Returns the free bytes that this database needs, beside the `reserve_bytes` that a full OSD keeps free.
    fn needed_bytes(&self, reserve_bytes: u64) -> u64 {
        let stored_bytes: u64 = self.keyspaces().into_iter().map(Keyspace::disk_space).sum();
        let collector_bytes = stored_bytes.min(MERGE_TABLES * self.table_bytes);
        let largest_keyspace = self.keyspaces().into_iter().map(bytes_of_tables).max().unwrap_or_default();
        let usual_merge_bytes = largest_keyspace.min(MAX_MERGE_TABLES * self.table_bytes);
        // A large merge is over soon, because the collector runs it early. So it may borrow a part of the reserve.
        let lent_bytes = reserve_bytes / LENT_RESERVE_DIVISOR / self.disk.databases();
        let large_merge_bytes = self.largest_merge_bytes().saturating_sub(lent_bytes);
        // Such merges run one at a time. A collection of garbage runs beside the merges of new tables.
        let merge_bytes = self.database.write_buffer_size() + usual_merge_bytes.max(large_merge_bytes);
        merge_bytes.max(self.worker_bytes() + collector_bytes)
    }

    /// Returns the bytes of the largest merge that the merger may begin. Only [`Store::force_merge`] may begin a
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
        let bytes = self.largest_merge_bytes();
        self.is_large(bytes) && usage.bytes_until_reserve() < LARGE_MERGE_FACTOR * bytes * self.disk.databases()
    }

    /// Returns whether a merge of so many bytes is larger than those for which the disk always keeps space.
    pub fn is_large(&self, merge_bytes: u64) -> bool {
        merge_bytes > MAX_MERGE_TABLES * self.table_bytes
    }

    /// Returns the free bytes that a merge may use, although the other databases on the disk begin one too.
    pub fn share_of_free_bytes(&self) -> Result<u64> {
        Ok(self.reserve.usage()?.free_bytes() / self.disk.databases())
    }

    /// Returns an upper bound for the bytes that the next merge of a few tables writes. fjall chooses a level, and there
    /// the smallest merge.
    pub fn next_merge_bytes(&self, keyspace: &Keyspace) -> u64 {
        next_lower_merge_bytes(keyspace).max(self.first_merge_bytes(keyspace)) + moved_bytes(keyspace)
    }

    /// Returns whether the disk has space for a marker.
    fn has_space(&self) -> bool {
        let wanted = MARKER_BYTES + self.database.write_buffer_size();
        self.reserve.provide(wanted).is_ok() && self.reserve.usage().is_ok_and(|it| it.free_bytes() >= MARKER_BYTES)
    }

    /// Returns the bytes that the next merge of new tables reads, and at most writes: the new tables and the first level
    /// below them.
    fn first_merge_bytes(&self, keyspace: &Keyspace) -> u64 {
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

/// Returns whether a thread merges tables of the keyspace now.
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
