//! Sizes of the merges between the levels below the new tables.
//!
//! fjall takes neighbouring tables of the lower level, and all upper tables within their keys. It chooses the smallest
//! such merge, and no other one until that has run. So the disk must have space for every merge that can become the
//! smallest one.
//!
//! - A table with scattered keys needs many lower tables. fjall takes at most 50 of them.
//! - Rising keys, such as new inode numbers, all fall within one lower table. fjall has no limit for these upper tables.
//!   Their merge can be as large as their level.

use std::collections::BTreeSet;
use std::fs::{self, DirEntry};

use fjall::{AbstractTree as _, Keyspace};
use lsm_tree::{KeyRange, Table};

use super::MAX_MOVED_FRACTION;

/// Tables of the lower level that fjall takes at most.
const MAX_LOWER_TABLES: u64 = 50;
/// Tables that a merge of scattered keys writes at most.
pub(super) const MAX_MERGE_TABLES: u64 = MAX_LOWER_TABLES + 6;

/// Upper bounds for the bytes of one merge.
#[derive(Clone, Copy, Default)]
struct Merge {
    /// The bytes of the lower tables that have keys of the upper table.
    lower_bytes: u64,
    bytes: u64,
}

/// Returns an upper bound for the bytes of the merge that fjall chooses next, in any level.
pub(super) fn next_lower_merge_bytes(keyspace: &Keyspace) -> u64 {
    largest_among_levels(keyspace, |merges| merges.iter().map(|merge| merge.bytes).min())
}

/// Returns the bytes of the largest merge that fjall may choose later, if it writes tables of this size.
pub(super) fn largest_merge_bytes(keyspace: &Keyspace, table_bytes: u64) -> u64 {
    let is_allowed = |merge: &&Merge| merge.lower_bytes <= MAX_LOWER_TABLES * table_bytes;
    largest_among_levels(keyspace, |merges| merges.iter().filter(is_allowed).map(|merge| merge.bytes).max())
}

/// Returns the bytes of the tables that merges are writing, or that they have replaced and that are not deleted yet.
pub(super) fn bytes_in_transit(keyspace: &Keyspace) -> u64 {
    let files: Vec<DirEntry> = fs::read_dir(keyspace.path().join("tables")).into_iter().flatten().flatten().collect();
    let in_use: BTreeSet<u64> = keyspace.tree.current_version().iter_tables().map(Table::id).collect();
    let id = |file: &DirEntry| file.file_name().to_str()?.parse().ok();
    let unused = files.iter().filter(|file| id(file).is_some_and(|id| !in_use.contains(&id)));
    unused.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}

/// Passes the possible merges of each level to `choose`, and returns its largest answer.
fn largest_among_levels(keyspace: &Keyspace, choose: impl Fn(&[Merge]) -> Option<u64>) -> u64 {
    let version = keyspace.tree.current_version();
    debug_assert!(version.iter_levels().skip(1).all(|level| level.run_count() <= 1), "only new tables overlap");
    let levels: Vec<&[Table]> =
        version.iter_levels().skip(1).map(|level| level.first_run().map_or(&[][..], |run| &run[..])).collect();
    levels.windows(2).filter_map(|pair| choose(&merges_between(pair[0], pair[1]))).max().unwrap_or_default()
}

/// Returns the smallest merge of each upper table that can be merged. Neighbours with the same merge count once.
fn merges_between(upper: &[Table], lower: &[Table]) -> Vec<Merge> {
    let bytes = |tables: &[Table]| tables.iter().map(|table| table.metadata.file_size).sum::<u64>();
    let keys_of = |tables: &[Table]| {
        Some(KeyRange::aggregate([tables.first()?, tables.last()?].into_iter().map(|it| &it.metadata.key_range)))
    };
    let all = keys_of(lower);
    let mut merges = Vec::new();
    let mut last_covered = None;
    for range in upper.iter().map(|table| &table.metadata.key_range) {
        let window = overlapping(lower, range);
        let Some(covered) = keys_of(window) else {
            // The table is moved, not rewritten.
            merges.push(Merge::default());
            continue;
        };
        if all.as_ref().is_some_and(|all| all.contains_range(range)) && last_covered.as_ref() != Some(&covered) {
            // A key in a gap between two lower tables needs the table beyond the gap too.
            let edges = bytes(&window[..1]) + bytes(&window[window.len() - 1..]);
            let lower_bytes = bytes(window);
            merges.push(Merge { lower_bytes, bytes: lower_bytes + edges + bytes(overlapping(upper, &covered)) });
            last_covered = Some(covered);
        }
    }
    merges
}

/// Returns the tables of a sorted level that have keys in this range.
fn overlapping<'t>(tables: &'t [Table], range: &KeyRange) -> &'t [Table] {
    let start = tables.partition_point(|table| table.metadata.key_range.max() < range.min());
    let end = tables.partition_point(|table| table.metadata.key_range.min() <= range.max());
    &tables[start..end]
}

/// Returns an upper bound for the bytes of separated values that fjall itself moves in one merge. fjall moves the values
/// of a few files of which at least a quarter is deleted.
pub(super) fn moved_bytes(keyspace: &Keyspace) -> u64 {
    let stale_bytes = keyspace.fragmented_blob_bytes();
    let live_bytes = keyspace.disk_space().saturating_sub(stale_bytes).min(3 * stale_bytes);
    (live_bytes as f64 * f64::from(MAX_MOVED_FRACTION)) as u64
}
