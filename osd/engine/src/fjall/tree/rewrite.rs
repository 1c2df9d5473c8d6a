//! Rewrites: the live values of a file with much garbage are committed again, so that the file can be deleted.
//!
//! A rewrite holds the lock of the commits while it reads and writes values. So it changes no value, and a crash at any
//! point loses nothing.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use fjall::{AbstractTree as _, Keyspace, PersistMode, UserKey};
use lsm_tree::{InternalValue, KeyRange, Table, ValueType};
use prost::encoding::decode_varint;

use super::store::Store;
use super::{engine_error, tree_error};
use crate::Result;

/// Upper bound for the bytes of an entry beside its key and value, in a table or a journal.
const ENTRY_OVERHEAD_BYTES: u64 = 24;
/// Upper bound for the bytes of a value's header and key in a value file.
const VALUE_OVERHEAD_BYTES: u64 = 96;
/// Less garbage in a file is not worth a rewrite.
const MIN_GARBAGE_BYTES: u64 = 32 << 10;
/// Separated values that one commit rewrites. Each is at most one block.
const VALUES_PER_COMMIT: usize = 128;

/// Returns an upper bound for the bytes that an entry takes on the disk.
pub(super) fn entry_bytes(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64 + ENTRY_OVERHEAD_BYTES
}

/// Returns the key ranges of the tables with keys that newer tables delete. The table with the largest share comes
/// first.
pub(super) fn ranges_with_deletes(keyspace: &Keyspace) -> Result<Vec<KeyRange>> {
    let version = keyspace.tree.current_version();
    // The newest run comes first. The tables of a run are sorted, and do not overlap.
    let runs: Vec<_> = version.iter_levels().flat_map(|level| level.iter()).collect();
    let mut deletes: BTreeMap<u64, (&Table, u64)> = BTreeMap::new();
    for (index, run) in runs.iter().enumerate() {
        for table in run.iter().filter(|table| table.tombstone_count() > 0) {
            for entry in table.scan().map_err(tree_error)? {
                let key = entry.map_err(tree_error)?.key;
                if !key.is_tombstone() {
                    continue;
                }
                for older in runs[index + 1..].iter().filter_map(|run| run.get_for_key(&key.user_key)) {
                    deletes.entry(older.id()).or_insert((older, 0)).1 += 1;
                }
            }
        }
    }
    let mut tables: Vec<_> = deletes.into_values().collect();
    tables.sort_by_key(|(table, count)| Reverse(count * 1000 / table.metadata.item_count.max(1)));
    Ok(tables.into_iter().map(|(table, _)| table.metadata.key_range.clone()).collect())
}

/// Passes all entries of a key range in all tables to `visit`, newer tables first. The flag says whether the table lies
/// completely within the range. Returns false if `visit` has ended the walk.
fn visit_range(
    keyspace: &Keyspace,
    range: &KeyRange,
    mut visit: impl FnMut(InternalValue, bool) -> ControlFlow<()>,
) -> Result<bool> {
    let version = keyspace.tree.current_version();
    for table in version.iter_tables().filter(|table| table.metadata.key_range.overlaps_with_key_range(range)) {
        let is_within = range.contains_range(&table.metadata.key_range);
        for entry in table.range(range.min().clone()..=range.max().clone()) {
            if visit(entry.map_err(tree_error)?, is_within).is_break() {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Returns the bytes that a rewrite of this range writes. `None` if it frees less than one part in `garbage_divisor`, or
/// if `gives_up` returns true for the bytes so far.
pub(super) fn range_cost(
    keyspace: &Keyspace,
    range: &KeyRange,
    garbage_divisor: u64,
    gives_up: impl Fn(u64) -> bool,
) -> Result<Option<u64>> {
    let mut seen = BTreeSet::new();
    let mut written_bytes = 0;
    let mut garbage_bytes = 0;
    let is_complete = visit_range(keyspace, range, |entry, is_within| {
        // A copy, because the key would keep its whole block in memory.
        let is_newest = seen.insert(entry.key.user_key.to_vec());
        if is_newest {
            written_bytes += entry_bytes(&entry.key.user_key, &entry.value);
        } else if is_within {
            garbage_bytes += entry.value.len() as u64;
        }
        if gives_up(written_bytes) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    let is_worth_it = garbage_bytes >= MIN_GARBAGE_BYTES.max((written_bytes + garbage_bytes) / garbage_divisor);
    Ok((is_complete && is_worth_it).then_some(written_bytes))
}

/// Commits the current state of each key of a range again, and deletes all tables within the range. The keyspace must
/// not have separated values.
pub(super) fn rewrite_range(store: &Store, keyspace: &Keyspace, range: &KeyRange) -> Result<()> {
    let commits = store.lock_commits()?;
    // After this wait, the batch below does not have to wait for the workers, which need the next lock.
    store.wait_for_workers()?;
    // No memtable may become a table from here on, because the table could lie within the range.
    let _no_flush = keyspace.tree.get_flush_lock();
    // A deleted key is deleted again: its old value may be in a table that stays, and its delete in one that does not.
    let mut keys = BTreeSet::new();
    visit_range(keyspace, range, |entry, _| {
        if !entry.key.is_tombstone() {
            keys.insert(UserKey::from(&entry.key.user_key[..]));
        }
        ControlFlow::Continue(())
    })?;
    // One scan finds the values. A look-up for each key could read a table's whole index each time, if the cache is
    // small, and all commits would wait for minutes.
    let mut batch = store.database.batch().durability(Some(PersistMode::SyncData));
    for entry in keyspace.range(range.min().clone()..=range.max().clone()) {
        let (key, value) = entry.into_inner().map_err(engine_error)?;
        if let Some(key) = keys.take(&key) {
            batch.insert(keyspace, key, &value[..]);
        }
    }
    keys.into_iter().for_each(|key| batch.remove(keyspace, key));
    batch.commit().map_err(engine_error)?;
    drop(commits);
    keyspace.tree.drop_range(range.min().clone()..=range.max().clone()).map_err(tree_error)
}

/// Returns the value files of which at least one part in `garbage_divisor` is garbage. The files with the largest share
/// are chosen, as long as their live values have at most `max_bytes`.
pub(super) fn stale_value_files(blocks: &Keyspace, garbage_divisor: u64, max_bytes: u64) -> Result<BTreeSet<u64>> {
    let version = blocks.tree.current_version();
    let mut live_bytes: BTreeMap<u64, u64> = BTreeMap::new();
    for table in version.iter_tables() {
        for link in table.list_blob_file_references().map_err(tree_error)?.unwrap_or_default() {
            *live_bytes.entry(link.blob_file_id).or_default() +=
                link.on_disk_bytes + link.len as u64 * VALUE_OVERHEAD_BYTES;
        }
    }
    let mut stale = Vec::new();
    for file in version.blob_files.iter() {
        let (Some(&live), Ok(metadata)) = (live_bytes.get(&file.id()), file.path().metadata()) else { continue };
        if metadata.len().saturating_sub(live) >= MIN_GARBAGE_BYTES.max(metadata.len() / garbage_divisor) {
            stale.push((live * 1000 / metadata.len(), live, file.id()));
        }
    }
    stale.sort_unstable();
    let mut chosen = BTreeSet::new();
    let mut bytes = 0;
    for (_, live, id) in stale {
        if bytes + live <= max_bytes {
            bytes += live;
            chosen.insert(id);
        }
    }
    Ok(chosen)
}

/// Commits the current state of each block again that has a value in one of these files.
pub(super) fn rewrite_values(store: &Store, files: &BTreeSet<u64>) -> Result<()> {
    let mut keys = Vec::new();
    for table in store.blocks.tree.current_version().iter_tables() {
        let links = table.list_blob_file_references().map_err(tree_error)?.unwrap_or_default();
        if !links.iter().any(|link| files.contains(&link.blob_file_id)) {
            continue;
        }
        for entry in table.scan().map_err(tree_error)? {
            let entry = entry.map_err(tree_error)?;
            if value_file(&entry).is_some_and(|file| files.contains(&file)) {
                keys.push(UserKey::from(&entry.key.user_key[..]));
            }
        }
    }
    for part in keys.chunks(VALUES_PER_COMMIT) {
        let _commits = store.lock_commits()?;
        store.wait_for_workers()?;
        commit_again(store, &store.blocks, part.iter().cloned())?;
    }
    Ok(())
}

/// Returns the file of a separated value. The entry begins with two varints: offset and file (`vlog/handle.rs` of
/// lsm-tree).
fn value_file(entry: &InternalValue) -> Option<u64> {
    if entry.key.value_type != ValueType::Indirection {
        return None;
    }
    let mut handle = &entry.value[..];
    decode_varint(&mut handle).ok()?;
    decode_varint(&mut handle).ok()
}

/// Writes the current values of these keys in one synced batch. The caller holds the lock of the commits.
fn commit_again(store: &Store, keyspace: &Keyspace, keys: impl IntoIterator<Item = UserKey>) -> Result<()> {
    let mut batch = store.database.batch().durability(Some(PersistMode::SyncData));
    for key in keys {
        match keyspace.get(&key).map_err(engine_error)? {
            Some(value) => batch.insert(keyspace, key, &value[..]),
            None => batch.remove(keyspace, key),
        }
    }
    batch.commit().map_err(engine_error)
}
