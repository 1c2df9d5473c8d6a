//! The trash in force in a subtree (R99).

use std::time::Duration;

use pando_cluster_map::{ClusterMap, Feature};
use pando_proto::SubtreeId;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::Retention;

use super::Keeping;

/// The part of the map that says how a subtree keeps deletions.
#[derive(Clone, Copy, Debug)]
pub struct Trash {
    /// The nearest trash at or above the subtree, and its time.
    nearest: Option<(SubtreeId, Duration)>,
    /// The nearest subtree at or above it that cannot be merged.
    fixed_subtree: SubtreeId,
}

impl Trash {
    /// Returns the trash of a subtree, unless the cluster has never had one.
    pub fn of(map: &ClusterMap, subtree: SubtreeId) -> Option<Self> {
        map.trash?;
        let fixed = map.with_ancestors(subtree).find(|id| map.check_not_fixed(*id).is_err());
        Some(Self { nearest: map.trash_over(subtree), fixed_subtree: fixed.unwrap_or(ROOT_SUBTREE) })
    }

    /// Returns the way in which the deletions of this moment are kept.
    pub fn keeping(self, map: &ClusterMap, now: i64) -> Keeping {
        let retention = self.nearest.map(|(trash, time)| Retention {
            removed_at: now,
            expires: now.saturating_add(i64::try_from(time.as_nanos()).unwrap_or(i64::MAX)),
            trash: trash.0,
            map_epoch: map.epoch.0,
        });
        Keeping { now, retention, fixed_subtree: self.fixed_subtree, has_removers: map.supports(Feature::Removers) }
    }
}
