//! The trash in force in a subtree, and the end of its entries (R99). Both follow from the map alone.

use std::time::Duration;

use pando_proto::SubtreeId;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::Retention;

use crate::map::{ClusterMap, Subtree};

/// The longest time for which a trash keeps deletions.
pub const MAX_TRASH_TIME: Duration = Duration::from_secs(3653 * 86_400);
/// Space is low on a disk that can take less than this part of what its OSD holds (R100).
pub const LOW_SPACE_DIVISOR: u64 = 10;

/// Returns the time until which the removed entries of a trash have ended early.
pub fn dropped_until(map: &ClusterMap, trash: SubtreeId) -> i64 {
    let own = map.subtrees.get(&trash).map_or(0, |subtree| subtree.trash_dropped_until);
    map.trash.as_ref().map_or(0, |all| all.dropped_until).max(own)
}

impl Subtree {
    /// Returns true if the root directory has a trash, or may have entries of an earlier one.
    pub fn has_had_trash(&self) -> bool {
        self.emptied_at.0 > 0
    }
}

impl ClusterMap {
    /// Returns the nearest trash at or above a subtree, and the time for which it keeps deletions.
    pub fn trash_over(&self, subtree: SubtreeId) -> Option<(SubtreeId, Duration)> {
        self.with_ancestors(subtree).find_map(|id| {
            let seconds = self.subtrees.get(&id)?.trash_seconds;
            (seconds > 0).then(|| (id, Duration::from_secs(seconds)))
        })
    }

    /// Returns true if an entry of a trash has not ended at this time.
    pub fn trash_keeps(&self, retention: &Retention, now: i64) -> bool {
        // The subtree of a trash that was switched off may have been merged. Its entries then belong to the next trash above.
        let subtree = self.successor(SubtreeId(retention.trash)).unwrap_or(ROOT_SUBTREE);
        let trash = self.with_ancestors(subtree).filter_map(|id| self.subtrees.get(&id)).find(|it| it.has_had_trash());
        let merged = self.trash.iter().flat_map(|all| &all.emptied).filter(|it| it.subtree == retention.trash);
        let mut emptyings = merged.map(|it| it.emptied_at).chain(trash.map(|trash| trash.emptied_at.0));
        !self.history.times.has_passed(retention.expires, now)
            && dropped_until(self, SubtreeId(retention.trash)) < retention.removed_at
            && !emptyings.any(|epoch| retention.map_epoch < epoch)
    }
}
