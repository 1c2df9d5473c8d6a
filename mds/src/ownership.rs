//! Ownership of a subtree: which process may serve it, and under which epoch (I3).

use pando_cluster_map::ClusterMap;
use pando_proto::{Epoch, Ino, Rank, SubtreeId};

/// A subtree that this process owns, and the epoch under which it does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ownership {
    pub subtree: SubtreeId,
    pub epoch: Epoch,
    pub root: Ino,
}

/// Returns the ownership that a map gives to one process of a rank.
pub(crate) fn ownership(map: &ClusterMap, subtree: SubtreeId, rank: Rank, incarnation: u64) -> Option<Ownership> {
    let ours = map.ranks.get(&rank).is_some_and(|info| info.incarnation == incarnation);
    let found = map.subtrees.get(&subtree).filter(|found| ours && found.owner == rank)?;
    Some(Ownership { subtree, epoch: found.epoch, root: found.root })
}

impl Ownership {
    /// Returns the configuration of the namespace of this subtree.
    pub fn namespace_config(&self, map: &ClusterMap, budget_bytes: u64) -> pando_mds_core::Config {
        pando_mds_core::Config {
            root: self.root,
            subtree: self.subtree,
            budget_bytes,
            inline_limit: map.inline_limit(),
            spread_shards: map.spread_shards(),
            object_size: map.object_size(),
            data_pool: map.data_pool(),
            last_loss: map.last_loss(),
            marks_writers: true,
            ..pando_mds_core::Config::default()
        }
    }
}
