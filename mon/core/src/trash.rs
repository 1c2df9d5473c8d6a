//! The trash in force in a subtree, and the end of its entries (R99). Both follow from the map alone.

use std::time::Duration;

use pando_proto::SubtreeId;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::Retention;

use crate::map::ClusterMap;

/// The longest time for which a trash keeps deletions.
pub const MAX_TRASH_TIME: Duration = Duration::from_secs(3653 * 86_400);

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
        // The subtree of a trash that was switched off may have been merged. The root has always been above it.
        let mut above = self.with_ancestors(SubtreeId(retention.trash)).chain([ROOT_SUBTREE]);
        let has_emptied = |id| self.subtrees.get(&id).is_some_and(|subtree| retention.map_epoch < subtree.emptied_at.0);
        let dropped_until = self.trash.map_or(0, |trash| trash.dropped_until);
        now < retention.expires && dropped_until < retention.removed_at && !above.any(has_emptied)
    }
}
