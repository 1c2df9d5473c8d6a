//! The space that snapshots hold, as the sweep has stored it, and its description for clients and mons (R120).

use std::cmp::Reverse;

use pando_cluster_map::ClusterMap;
use pando_mds_core::pipeline::redo::decode_record;
use pando_mds_core::records::Key;
use pando_proto::mds::{HoldingsRecord, KeptSnapshot, SnapshotUsage};
use pando_proto::mon::Snapshot;
use pando_proto::{Error, SubtreeId};

use crate::backends::Records;

/// Reads the result of the last pass of the sweep.
pub(crate) async fn read(records: &dyn Records) -> Result<HoldingsRecord, Error> {
    let key = Key::Holdings;
    let value = records.get(key.shard(), vec![key.encode()]).await?.pop().flatten();
    Ok(value.as_ref().map(decode_record).transpose()?.unwrap_or_default())
}

/// The snapshots as one reader may see them.
pub(crate) struct Holdings<'a> {
    pub map: &'a ClusterMap,
    pub record: &'a HoldingsRecord,
    /// Returns true if the reader may know the names in a subtree.
    pub is_visible: &'a dyn Fn(SubtreeId) -> bool,
}

impl Holdings<'_> {
    /// Returns the usage of the snapshots in and below a subtree, with up to `most` of those that no listing shows.
    pub fn below(&self, subtree: SubtreeId, most: usize) -> SnapshotUsage {
        let snapshots: Vec<&Snapshot> = self.map.snapshots_below(subtree).collect();
        let closed = snapshots.iter().filter(|it| !self.map.is_open(it) && (self.is_visible)(self.map.home_of(it)));
        let mut kept: Vec<KeptSnapshot> = closed.map(|snapshot| self.describe(snapshot)).collect();
        kept.sort_by_key(|snapshot| (Reverse(snapshot.held_bytes), snapshot.number));
        kept.truncate(most);
        let held_bytes = self.record.by_subtree.get(&subtree.0).copied().unwrap_or(0);
        SnapshotUsage { count: snapshots.len() as u64, held_bytes, kept }
    }

    fn describe(&self, snapshot: &Snapshot) -> KeptSnapshot {
        let keepers = self.record.keepers.get(&snapshot.number);
        let named = keepers.into_iter().flat_map(|keepers| &keepers.first);
        KeptSnapshot {
            number: snapshot.number,
            name: snapshot.name.clone(),
            created: snapshot.created,
            held_bytes: self.record.by_snapshot.get(&snapshot.number).map_or(0, |holding| holding.bytes),
            clone_count: keepers.map_or(0, |keepers| keepers.count),
            clones: named.filter(|it| (self.is_visible)(SubtreeId(it.subtree))).map(|it| it.path.clone()).collect(),
            is_needed: keepers.is_some(),
        }
    }
}
