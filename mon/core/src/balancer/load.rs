//! Load reports of ranks. They come from other processes, so invalid values are replaced by 0 or left out.

use std::collections::BTreeMap;

use pando_proto::{Rank, SubtreeId, mon};

use crate::map::ClusterMap;

/// Maximum number of subtrees that are read from one report.
const MAX_SUBTREES: usize = 4096;

/// Load of a rank.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Load {
    /// Share of time in which the rank had work, in thousandths.
    pub busy: u32,
    /// Operations per second.
    pub ops: f64,
    /// Load of each of its subtrees.
    pub subtrees: BTreeMap<SubtreeId, SubtreeLoad>,
}

/// Load of a subtree.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SubtreeLoad {
    /// Share of the rank's time that the subtree's actor uses, in thousandths.
    pub busy: u32,
    /// Operations per second.
    pub ops: f64,
    /// The part of this load that a deal could give to other ranks, from 0 to 1.
    pub divisible: f64,
    /// A further part, in directories that are still too new for a deal.
    pub divisible_soon: f64,
    /// Inodes in the rank's cache.
    pub cached_inodes: u64,
}

fn rate(value: f64) -> f64 {
    if value.is_finite() { value.clamp(0.0, 1e12) } else { 0.0 }
}

impl Load {
    /// Reads a report, and corrects invalid values.
    pub fn from_proto(proto: &mon::RankLoad) -> Self {
        let subtree = |load: &mon::SubtreeLoad| (SubtreeId(load.subtree), SubtreeLoad::from_proto(load));
        Self {
            busy: proto.busy_permille.min(1000),
            ops: rate(proto.ops_per_s),
            subtrees: proto.subtrees.iter().take(MAX_SUBTREES).map(subtree).collect(),
        }
    }

    /// Returns the part of the operations that moves and deals could give to other ranks, from 0 to 1.
    pub(super) fn divisible(&self) -> f64 {
        let all: f64 = self.subtrees.values().map(|subtree| subtree.ops).sum();
        let largest = self.subtrees.values().map(|it| it.ops * (1.0 - it.divisible)).fold(0.0, f64::max);
        if all > 0.0 { 1.0 - largest / all } else { 0.0 }
    }

    /// Returns the part of the operations in directories that are still too new for a deal, from 0 to 1.
    pub(super) fn divisible_soon(&self) -> f64 {
        let all: f64 = self.subtrees.values().map(|subtree| subtree.ops).sum();
        self.subtrees.values().map(|it| it.ops * it.divisible_soon).sum::<f64>() / all.max(1.0)
    }
}

impl SubtreeLoad {
    fn from_proto(proto: &mon::SubtreeLoad) -> Self {
        let part = |permille: u32| f64::from(permille.min(1000)) / 1000.0;
        Self {
            busy: proto.busy_permille.min(1000),
            ops: rate(proto.ops_per_s),
            divisible: part(proto.divisible_permille),
            divisible_soon: part(proto.divisible_soon_permille),
            cached_inodes: proto.cached_inodes,
        }
    }
}

/// Load of each subtree, in thousandths of its rank's time. The rank also needs time for connections and similar work;
/// this time is divided among the subtrees in proportion to their load.
pub(super) fn weights(map: &ClusterMap, loads: &BTreeMap<Rank, Load>) -> BTreeMap<SubtreeId, f64> {
    let mut weights = BTreeMap::new();
    for (rank, load) in loads {
        let owns = |id: &SubtreeId| map.subtrees.get(id).is_some_and(|subtree| subtree.owner == *rank);
        let own: Vec<_> = load.subtrees.iter().filter(|(id, _)| owns(id)).collect();
        let busy: f64 = own.iter().map(|(_, subtree)| f64::from(subtree.busy)).sum();
        let ops: f64 = own.iter().map(|(_, subtree)| subtree.ops).sum();
        for (id, subtree) in own {
            let share = if busy > 0.0 {
                f64::from(subtree.busy) / busy
            } else if ops > 0.0 {
                subtree.ops / ops
            } else {
                0.0
            };
            weights.insert(*id, share * f64::from(load.busy));
        }
    }
    weights
}
