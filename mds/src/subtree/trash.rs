//! The trash in force in a subtree (R99).

use std::time::Duration;

use pando_cluster_map::{ClusterMap, Feature};
use pando_mds_core::trash::Keeping;
use pando_proto::SubtreeId;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::Retention;

use super::actor::Subtree;

/// The part of the map that says how a subtree keeps deletions.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trash {
    /// The nearest trash at or above the subtree, and its time.
    nearest: Option<(SubtreeId, Duration)>,
    /// The nearest subtree at or above it that cannot be merged.
    fixed_subtree: SubtreeId,
}

impl Trash {
    pub fn of(map: &ClusterMap, subtree: SubtreeId) -> Option<Self> {
        map.trash?;
        let fixed = map.with_ancestors(subtree).find(|id| map.check_not_fixed(*id).is_err());
        Some(Self { nearest: map.trash_over(subtree), fixed_subtree: fixed.unwrap_or(ROOT_SUBTREE) })
    }
}

impl Subtree {
    /// Returns the way in which the deletions of this turn are kept.
    pub(super) fn keeping(&self) -> Option<Keeping> {
        // I9: on a full pool, a deletion has to free its space.
        let Trash { nearest, fixed_subtree } = self.trash.filter(|_| self.full_pgs.is_empty())?;
        let retention = nearest.map(|(trash, time)| Retention {
            removed_at: self.now,
            expires: self.now.saturating_add(i64::try_from(time.as_nanos()).unwrap_or(i64::MAX)),
            trash: trash.0,
            map_epoch: self.map.epoch.0,
        });
        Some(Keeping { now: self.now, retention, fixed_subtree, has_removers: self.map.supports(Feature::Removers) })
    }
}
