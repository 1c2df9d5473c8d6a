//! [`Scans`]: ranges of records that a reader goes through, a few pages at a time.

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::{Error, Reason, ShardId};

use crate::features::excerpt::{Excerpt, Scan};
use crate::operation::interrupt::{OpResult, collect_all};
use crate::store::records::Key;

/// The pages of one step, and the records of each.
const STEP_PAGES: usize = 16;
pub(super) const PAGE_RECORDS: usize = 1024;

/// The next page of each range that is not finished.
#[derive(Debug, Default)]
pub(super) struct Scans(Vec<Scan>);

impl Scans {
    /// Returns the scans for the records of one kind in all shards.
    pub fn of_kind(map: &ClusterMap, kind: u8) -> Self {
        Self::of(map.used_shards().into_iter().map(|shard| (shard, Key::all_of_kind(kind))))
    }

    pub fn of(ranges: impl Iterator<Item = (ShardId, (Bytes, Bytes))>) -> Self {
        Self(ranges.map(|(shard, range)| Scan::new(shard, range, PAGE_RECORDS)).collect())
    }

    pub fn is_finished(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the next records.
    pub fn step(&mut self, excerpt: &mut Excerpt) -> OpResult<Vec<(Key, Bytes)>> {
        let mut records = Vec::new();
        for (scan, page) in take_step(&mut self.0, STEP_PAGES, |scan| excerpt.page(scan.clone()))? {
            if page.has_more {
                let unknown = || Error::new(Reason::Corrupt, "a page of the pool has only unknown records");
                let (last, _) = page.records.last().ok_or_else(unknown)?;
                self.0.push(Scan { start: [&last.encode()[..], &[0]].concat().into(), ..scan });
            }
            records.extend_from_slice(&page.records);
        }
        Ok(records)
    }
}

/// Runs a read for each of the last items of a list. The items leave the list only when no record is missing.
pub(super) fn take_step<T, R>(
    items: &mut Vec<T>,
    count: usize,
    read: impl FnMut(&T) -> OpResult<R>,
) -> OpResult<Vec<(T, R)>> {
    let first = items.len().saturating_sub(count);
    let results = collect_all(items[first..].iter().map(read))?;
    Ok(items.drain(first..).zip(results).collect())
}
