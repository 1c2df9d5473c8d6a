//! The end of the indexes whose snapshots are forgotten, or that a loss has voided (R126). The marks of
//! watched snapshots end with them (R129).

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::{Ino, ShardId};

use super::{Batch, Page, Scan};
use crate::store::records::{IndexedDir, Key};

/// Records in a page of an index that has ended.
const PAGE_RECORDS: usize = 256;

/// A pass over the indexes in one shard. It reads only the first record of each index that is in use.
#[derive(Debug)]
pub struct IndexSweep {
    shard: ShardId,
    /// The key from which the next page begins, and its limit. `None` at the end.
    next: Option<(Bytes, usize)>,
}

fn is_forgotten(map: &ClusterMap, snapshot: u32) -> bool {
    snapshot <= map.last_cut() && map.snapshots.as_ref().is_some_and(|all| !all.by_number.contains_key(&snapshot))
}

fn has_ended(map: &ClusterMap, source: IndexedDir) -> bool {
    is_forgotten(map, source.snapshot) || source.loss_number < map.last_loss()
}

impl IndexSweep {
    /// Begins a pass.
    pub fn new(shard: ShardId) -> Self {
        Self { shard, next: Some((Key::indexes().0, 1)) }
    }

    /// Returns the next read, or `None` at the end of the pass.
    pub fn next_scan(&self) -> Option<Scan> {
        self.next.clone().map(|(start, limit)| Scan::new(self.shard, (start, Key::indexes().1), limit))
    }

    /// Takes the result of the read, and the key at which further records begin. Returns the deletes.
    pub fn take(&mut self, map: &ClusterMap, page: Page, more_from: Option<Bytes>) -> Option<Batch> {
        let mut batch = Batch::new(self.shard);
        self.next = more_from.map(|start| (start, PAGE_RECORDS));
        for (key, _) in page {
            let source = match Key::decode(self.shard, &key) {
                Some(Key::Index(source, _)) => source,
                Some(Key::ChangeMark(_, snapshot)) if is_forgotten(map, snapshot) => {
                    batch.deletes.push(key);
                    continue;
                }
                _ => continue,
            };
            if !has_ended(map, source) {
                let behind = IndexedDir { loss_number: source.loss_number + 1, dir: Ino(0), ..source };
                self.next = Some((behind.head().encode(), 1));
                break;
            }
            batch.deletes.push(key);
        }
        (!batch.deletes.is_empty()).then_some(batch)
    }
}
