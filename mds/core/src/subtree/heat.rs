//! Samples of where in a subtree the operations are, for administrators and for deals.

use std::collections::BTreeMap;

use bytes::Bytes;
use pando_proto::random::mix;
use pando_proto::{ClientId, Ino};

use super::deal::{Count, Traffic};
use crate::cache::Cache;
use crate::store::inode::is_dir;

/// So many operations are all counted after each report. A slow rank has few, and samples of them would be mostly noise.
const ALL_COUNTED: u64 = 512;
/// Sampling rate for the further operations: one in this number is counted.
const SAMPLE: u64 = 8;
/// Largest number of directories with a count of their own.
const MAX_DIRECTORIES: usize = 4096;
/// Largest distance between an inode and the root.
const MAX_CLIMB: u32 = 256;

/// Counts of operations, by child directory of the root.
#[derive(Debug, Default)]
pub(crate) struct Heat {
    /// Place of the current operation: the last directory of its path, or the inode of its handle.
    pub current: Ino,
    /// Number of operations since the last report.
    seen: u64,
    /// Weight of all samples, also of those in the root itself.
    samples: f64,
    counts: BTreeMap<Ino, f64>,
    /// The same samples at any depth, for deals.
    pub traffic: Traffic,
}

impl Heat {
    /// Divides `operations` as the samples since the last call were divided. Returns child directories of the root, as
    /// (inode, name, operations in and below it). The name is empty if it is not in memory.
    pub fn take(&mut self, cache: &Cache, operations: u64) -> Vec<(Ino, Bytes, f64)> {
        let name = |ino| cache.peek_inode(ino).map(|inode| inode.name.clone()).unwrap_or_default();
        self.seen = 0;
        let per_sample = operations as f64 / std::mem::take(&mut self.samples);
        std::mem::take(&mut self.counts).into_iter().map(|(ino, count)| (ino, name(ino), count * per_sample)).collect()
    }

    /// Counts an operation that was decided. `is_cached`: it is an entry of a log, or a lease.
    pub fn count(&mut self, cache: &Cache, root: Ino, client: ClientId, is_cached: bool) {
        self.seen += 1;
        // Busy sessions take turns. So a fixed stride would meet the same ones again and again.
        let weight = match self.seen {
            ..=ALL_COUNTED => 1.0,
            seen if mix(seen).is_multiple_of(SAMPLE) => SAMPLE as f64,
            _ => return,
        };
        self.samples += weight;
        if self.traffic.is_read()
            && let Some(inode) = cache.peek_inode(self.current)
        {
            let dir = if is_dir(inode) { self.current } else { Ino(inode.parent) };
            self.traffic.count(cache, dir, client, Count { all: weight, is_cached });
        }
        if let Some(dir) = below_root(cache, root, self.current)
            && (self.counts.len() < MAX_DIRECTORIES || self.counts.contains_key(&dir))
        {
            *self.counts.entry(dir).or_default() += weight;
        }
    }
}

/// The child directory of the root that contains an inode, if the cache shows it.
fn below_root(cache: &Cache, root: Ino, mut at: Ino) -> Option<Ino> {
    for _ in 0..MAX_CLIMB {
        let inode = cache.peek_inode(at)?;
        let above = Ino(inode.parent);
        if above == root {
            return (at != above && is_dir(inode)).then_some(at);
        }
        at = above;
    }
    None
}
