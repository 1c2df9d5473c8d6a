//! Settings of the keyspaces. fjall stores them at the first start, and ignores the ones that a later start passes.
//!
//! - Merged tables have their filter and their index in parts of 4 KiB. A whole filter can exceed one shard of fjall's
//!   cache, above all on a host with many cores. Each look-up would then read megabytes.
//! - Whole filters and indexes stay in memory. Only new tables have them, and the tables of older releases.
//! - fjall's workers never find a merge due, because the [merger](super::merger) runs the merges.

use std::path::Path;
use std::sync::Arc;

use fjall::compaction::Leveled;
use fjall::config::{PartitioningPolicy, PinningPolicy};
use fjall::{AbstractTree as _, Keyspace, KeyspaceCreateOptions, LsmError};
use lsm_tree::{Guard as _, SeqNo, SequenceNumberCounter};

use super::file_sizes::FileSizes;

/// The number of new tables at which fjall's workers would merge. The limit of each level is a multiple of it.
const NEVER: u8 = u8::MAX;
const THRESHOLD: &str = "leveled_l0_threshold";
/// The settings that releases up to 0.3 have stored with other values, in fjall's encoding. A list begins with its length.
const STORED: [(&str, &[u8]); 5] = [
    ("filter_block_partitioning_policy", &[2, 0, 1]),
    ("filter_block_pinning_policy", &[1, 1]),
    ("index_block_partitioning_policy", &[2, 0, 1]),
    ("index_block_pinning_policy", &[1, 1]),
    (THRESHOLD, &[NEVER]),
];
/// A stored setting has the key `c <keyspace be64> <name>`.
const KEY_PREFIX: &str = "c";
const NAME_OFFSET: usize = 9;

/// Returns the settings of a new keyspace.
pub(super) fn for_new_keyspace(sizes: &FileSizes) -> KeyspaceCreateOptions {
    let merging = Leveled::default().with_table_target_size(sizes.table).with_l0_threshold(NEVER);
    KeyspaceCreateOptions::default()
        .max_memtable_size(sizes.memtable)
        .compaction_strategy(Arc::new(merging))
        .filter_block_partitioning_policy(PartitioningPolicy::new([false, true]))
        .index_block_partitioning_policy(PartitioningPolicy::new([false, true]))
        .filter_block_pinning_policy(PinningPolicy::all(true))
        .index_block_pinning_policy(PinningPolicy::all(true))
}

/// Returns a setting of the keyspace's merges, in fjall's encoding.
pub(super) fn of_merges<const BYTES: usize>(keyspace: &Keyspace, name: &str) -> Option<[u8; BYTES]> {
    let settings = keyspace.config.compaction_strategy.get_config();
    settings.iter().find(|(other, _)| &other[..] == name.as_bytes())?.1[..].try_into().ok()
}

/// Returns whether the keyspace has the settings of an older release. [`update`] changes all of them at once.
pub(super) fn are_old(keyspace: &Keyspace) -> bool {
    of_merges(keyspace, THRESHOLD) != Some([NEVER])
}

/// Stores today's settings for all keyspaces of the closed database in `dir`, and returns the number of changed values.
/// They go into one new table of fjall's own keyspace, so a crash keeps all of them or none.
pub(super) fn update(dir: &Path) -> Result<usize, LsmError> {
    let numbers = SequenceNumberCounter::default();
    let tree = lsm_tree::Config::new(dir.join("keyspaces/0"), numbers.clone(), numbers.clone()).open()?;
    numbers.set(tree.get_highest_seqno().map_or(0, |highest| highest + 1));
    let mut changes = Vec::new();
    for entry in tree.prefix(KEY_PREFIX, SeqNo::MAX, None) {
        let (key, old) = entry.into_inner()?;
        let setting = STORED.iter().find(|(name, _)| key.get(NAME_OFFSET..) == Some(name.as_bytes()));
        changes.extend(setting.filter(|(_, new)| old[..] != **new).map(|(_, new)| (key, *new)));
    }
    if !changes.is_empty() {
        let mut table = tree.ingestion()?;
        changes.iter().try_for_each(|(key, value)| table.write(key.clone(), *value))?;
        table.finish()?;
    }
    Ok(changes.len())
}
