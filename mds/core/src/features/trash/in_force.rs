//! The trash in force in a subtree (R99).

use std::sync::Arc;
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_proto::SubtreeId;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::Retention;

use crate::api::Keeping;

/// The part of the map that says how a subtree keeps deletions.
#[derive(Clone, Debug)]
pub struct Trash {
    /// The nearest trash at or above the subtree, and its time.
    nearest: Option<(SubtreeId, Duration)>,
    /// The nearest subtree at or above it that cannot be merged.
    fixed_subtree: SubtreeId,
    /// The subtree, and those above it.
    subtrees: Arc<[u64]>,
}

impl Trash {
    /// Returns the trash of a subtree, unless the cluster has never had one.
    pub fn of(map: &ClusterMap, subtree: SubtreeId) -> Option<Self> {
        map.trash.as_ref()?;
        let fixed = map.with_ancestors(subtree).find(|id| map.check_not_fixed(*id).is_err());
        let subtrees = map.with_ancestors(subtree).map(|id| id.0).collect();
        Some(Self { nearest: map.trash_over(subtree), fixed_subtree: fixed.unwrap_or(ROOT_SUBTREE), subtrees })
    }

    /// Returns the way in which the deletions of this moment are kept. `is_full`: a pool refuses writes (I9).
    pub fn keeping(&self, map: &ClusterMap, now: i64, is_full: bool) -> Keeping {
        let gives_way = |id: &SubtreeId| is_full && map.subtrees.get(id).is_some_and(|it| it.trash_expires_early);
        let retention = self.nearest.filter(|(trash, _)| !gives_way(trash)).map(|(trash, time)| Retention {
            removed_at: now,
            expires: now.saturating_add(i64::try_from(time.as_nanos()).unwrap_or(i64::MAX)),
            trash: trash.0,
            map_epoch: map.epoch.0,
        });
        Keeping { now, retention, fixed_subtree: self.fixed_subtree, subtrees: Arc::clone(&self.subtrees) }
    }
}
