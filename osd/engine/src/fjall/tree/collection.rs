//! One pass over the database that returns the space of deleted data to the file system (I9).
//!
//! Each step writes new files before it deletes old ones, and a write that fails closes the database. So a step runs
//! only if the disk has space for its worst case. For each keyspace, the pass tries in this order:
//!
//! 1. One merge of all tables, which frees all garbage.
//! 2. Merges of a few tables. A table of deletes may concern the whole keyspace, so its merge may not fit either.
//! 3. A [rewrite](super::rewrite) of each table with much garbage, which needs space only for that table.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fjall::compaction::Leveled;
use fjall::{AbstractTree as _, Keyspace, LsmError};

use super::merges::{largest_merge_bytes, moved_bytes};
use super::store::{MERGE_TABLES, Store, bytes_of_tables};
use super::{MARGIN_BYTES, engine_error, rewrite, tree_error};
use crate::{EngineError, Result};

/// All tables of a keyspace are merged if they have at most this multiple of the deleted bytes.
const MAX_MERGE_COST: u64 = 8;
/// A step may use this part of the disk, beside the space of one merge. A full OSD keeps at least twice as much free.
const KEPT_SPACE_DIVISOR: u64 = 40;
/// Merges of a few tables in one collection.
const MAX_SMALL_MERGES: usize = 256;
/// Largest size of the tables that such a merge writes, and of the data that it leaves in the upper levels.
const SMALL_TABLE_BYTES: u64 = 2 << 20;
/// A file is rewritten if at least this part of it is garbage. The second value holds for a disk with little space.
const GARBAGE_DIVISOR: u64 = 4;
const LOW_SPACE_GARBAGE_DIVISOR: u64 = 16;
/// Copies of a rewritten value that may exist at once: in the journal, in a new table, and in the next merge.
const REWRITE_COPIES: u64 = 3;
/// Bytes that one rewrite may write. Commits wait meanwhile, and the values of a table are all in memory.
const MAX_REWRITE_BYTES: u64 = 128 << 20;
/// Value files have so few deleted bytes that these stay.
const MIN_STALE_BYTES: u64 = 1 << 20;
/// Rounds over the value files in one collection.
const MAX_VALUE_ROUNDS: usize = 64;
/// No further rewrite begins in a keyspace after this time, so that the other keyspaces get their turn.
const REWRITE_TIME: Duration = Duration::from_secs(15);

/// See the [module](self).
pub(super) struct Collection<'s> {
    store: &'s Store,
    /// A file is rewritten if at least this part of it is garbage.
    garbage_divisor: u64,
    /// Returns true when the database is about to be closed.
    is_stopping: &'s dyn Fn() -> bool,
    /// A merge has run out of space, because others have taken it meanwhile.
    has_failed_merge: Cell<bool>,
}

impl<'s> Collection<'s> {
    pub fn new(store: &'s Store, is_space_low: bool, is_stopping: &'s dyn Fn() -> bool) -> Self {
        let garbage_divisor = if is_space_low { LOW_SPACE_GARBAGE_DIVISOR } else { GARBAGE_DIVISOR };
        Self { store, garbage_divisor, is_stopping, has_failed_merge: Cell::new(false) }
    }

    /// Returns whether a merge has run out of space, and left its output on the disk.
    pub fn has_failed_merge(&self) -> bool {
        self.has_failed_merge.get()
    }

    fn merge_error(&self, error: LsmError) -> EngineError {
        let error = tree_error(error);
        self.has_failed_merge.set(error == EngineError::Full);
        error
    }

    /// Frees the space of about `garbage_bytes` of deleted values. Returns false if another pass may free more.
    pub fn run(&self, garbage_bytes: u64) -> Result<bool> {
        self.flush()?;
        // The flush has written all deletes into tables, where merges find them.
        let mut is_complete = true;
        for keyspace in self.store.keyspaces() {
            if (self.is_stopping)() {
                return Ok(false);
            }
            if self.merge(keyspace, garbage_bytes)? {
                continue;
            }
            if !keyspace.is_kv_separated() {
                is_complete &= self.rewrite_tables(keyspace)?;
            }
        }
        // The merges have dropped keys of blocks. The values of these keys are in files of their own.
        is_complete &= self.collect_values()?;
        Ok(is_complete && !(self.is_stopping)())
    }

    fn flush(&self) -> Result<()> {
        self.store.flush()?;
        self.store.release_replaced();
        Ok(())
    }

    /// Returns the free bytes that a step may use. Commits go on meanwhile. So a step takes the space that a full OSD
    /// keeps free, or half of what is left before the disk is nearly full.
    fn spare_bytes(&self) -> Result<u64> {
        let usage = self.store.usage()?;
        let kept_bytes = MERGE_TABLES * self.store.table_bytes + usage.total_bytes / KEPT_SPACE_DIVISOR;
        // The other databases on the disk may begin a step at the same time.
        let databases = self.store.disk.databases();
        let unneeded_bytes =
            (usage.free_bytes() / databases).saturating_sub(self.store.database.write_buffer_size() + MARGIN_BYTES);
        Ok(unneeded_bytes.min(kept_bytes + usage.bytes_until_nearly_full() / (2 * databases)))
    }

    /// Returns whether a step may write so many bytes. The reserve is used if necessary.
    fn claim(&self, bytes: u64) -> Result<bool> {
        if bytes > self.spare_bytes()? {
            return Ok(false);
        }
        self.store.reserve.provide(bytes + self.store.worker_bytes() + MARGIN_BYTES)?;
        Ok(true)
    }

    /// Merges tables, so that deletes reach the values that they hide. Returns true if all tables were merged.
    fn merge(&self, keyspace: &Keyspace, garbage_bytes: u64) -> Result<bool> {
        let is_cheap = bytes_of_tables(keyspace) <= garbage_bytes.saturating_mul(MAX_MERGE_COST);
        if !is_cheap || !self.claim(self.full_merge_bytes(keyspace)?)? {
            self.merge_some(keyspace)?;
            return Ok(false);
        }
        let merge = || keyspace.tree.major_compact(self.store.table_bytes, self.store.oldest_snapshot());
        self.store.guard_merge(merge)?.map_err(|e| self.merge_error(e))?;
        self.store.release_replaced();
        Ok(true)
    }

    /// Returns an upper bound for the bytes that a merge of all tables writes, or else more than the spare bytes.
    fn full_merge_bytes(&self, keyspace: &Keyspace) -> Result<u64> {
        let table_bytes = bytes_of_tables(keyspace);
        if keyspace.is_kv_separated() {
            return Ok(table_bytes + moved_bytes(keyspace));
        }
        let spare_bytes = self.spare_bytes()?;
        if table_bytes <= spare_bytes {
            return Ok(table_bytes);
        }
        let mut live_bytes = 0;
        for entry in keyspace.iter() {
            let (key, value) = entry.into_inner().map_err(engine_error)?;
            live_bytes += rewrite::entry_bytes(&key, &value);
            if live_bytes > spare_bytes {
                break;
            }
        }
        Ok(live_bytes)
    }

    /// Merges a few tables at a time, as long as the disk has space for the next merge.
    fn merge_some(&self, keyspace: &Keyspace) -> Result<()> {
        // The tiny ratio makes every level too large, except the last one.
        let strategy = Leveled::default()
            .with_l0_threshold(1)
            .with_table_target_size(self.store.table_bytes.min(SMALL_TABLE_BYTES))
            .with_level_ratio_policy(vec![0.01]);
        let strategy = Arc::new(strategy);
        for _ in 0..MAX_SMALL_MERGES {
            let may_merge = !(self.is_stopping)() && self.claim(self.store.next_merge_bytes(keyspace))?;
            if !may_merge || !self.merge_once(keyspace, &strategy)? {
                break;
            }
        }
        Ok(())
    }

    /// Moves tables down until no large merge is pending, because the space for such a merge is lost for files. A call ends
    /// after some seconds, so that garbage is collected in between.
    pub fn get_ahead_of_large_merges(&self) -> Result<()> {
        // With this ratio, fjall takes the largest level above the last one. It does the smaller merges there first.
        let draining =
            Leveled::default().with_table_target_size(self.store.table_bytes).with_level_ratio_policy(vec![1.0]);
        let draining = Arc::new(draining);
        let began = Instant::now();
        for keyspace in self.store.keyspaces() {
            while began.elapsed() < REWRITE_TIME && !(self.is_stopping)() {
                let bytes = largest_merge_bytes(keyspace, self.store.table_bytes);
                if !self.store.is_large(bytes) {
                    break;
                }
                let wanted = bytes + moved_bytes(keyspace) + self.store.database.write_buffer_size() + MARGIN_BYTES;
                // The merger pauses, unless the disk has space for its merges too.
                let has_space_for_both = self.store.share_of_free_bytes()? >= wanted + self.store.worker_bytes();
                let _pause = (!has_space_for_both).then(|| self.store.merging.lock());
                if self.store.share_of_free_bytes()? < wanted {
                    break;
                }
                self.store.reserve.provide(wanted)?;
                if !self.merge_once(keyspace, &draining)? {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Runs the merge that a strategy chooses. Returns false if there is none.
    fn merge_once(&self, keyspace: &Keyspace, strategy: &Arc<Leveled>) -> Result<bool> {
        let before = keyspace.tree.current_version().id();
        let merge = || keyspace.tree.compact(strategy.clone(), self.store.oldest_snapshot());
        self.store.guard_merge(merge)?.map_err(|e| self.merge_error(e))?;
        let has_merged = keyspace.tree.current_version().id() != before;
        if has_merged {
            self.store.release_replaced();
        }
        Ok(has_merged)
    }

    /// Rewrites the tables with much garbage. Returns false if another pass may free more.
    fn rewrite_tables(&self, keyspace: &Keyspace) -> Result<bool> {
        let began = Instant::now();
        let mut has_rewritten = false;
        for range in rewrite::ranges_with_deletes(keyspace)? {
            if (self.is_stopping)() || began.elapsed() > REWRITE_TIME {
                return Ok(!has_rewritten);
            }
            let gives_up = |bytes| bytes > MAX_REWRITE_BYTES || (self.is_stopping)();
            let Some(bytes) = rewrite::range_cost(keyspace, &range, self.garbage_divisor, gives_up)? else { continue };
            if self.claim(bytes * REWRITE_COPIES)? {
                rewrite::rewrite_range(self.store, keyspace, &range)?;
                self.flush()?;
                has_rewritten = true;
            }
        }
        // The freed space may suffice for tables that were skipped.
        Ok(!has_rewritten)
    }

    /// Deletes value files without live values, and moves the live values out of those with much garbage. Returns false
    /// if another pass may free more.
    fn collect_values(&self) -> Result<bool> {
        let blocks = &self.store.blocks;
        let began = Instant::now();
        for _ in 0..MAX_VALUE_ROUNDS {
            let stale_bytes = blocks.fragmented_blob_bytes();
            if stale_bytes < MIN_STALE_BYTES {
                return Ok(true);
            }
            if (self.is_stopping)() || began.elapsed() > REWRITE_TIME {
                break;
            }
            // One merge finds the files without live values, and any later one deletes them.
            self.flush()?;
            self.merge(blocks, stale_bytes)?;
            if blocks.fragmented_blob_bytes() < stale_bytes {
                continue;
            }
            // The remaining garbage shares its files with live values. These values are committed again into new files.
            let max_bytes = (self.spare_bytes()? / REWRITE_COPIES).min(MAX_REWRITE_BYTES);
            let files = rewrite::stale_value_files(blocks, self.garbage_divisor, max_bytes)?;
            if files.is_empty() || !self.claim(max_bytes)? {
                return Ok(true);
            }
            rewrite::rewrite_values(self.store, &files)?;
            self.flush()?;
            if !self.merge(blocks, stale_bytes)? && blocks.fragmented_blob_bytes() == stale_bytes {
                // No merge has reached the old values yet. Another rewrite would move the same values again.
                return Ok(true);
            }
        }
        Ok(false)
    }
}
