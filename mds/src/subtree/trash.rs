//! The trash in force in a subtree (R99).

use pando_mds_core::trash::Keeping;
pub(super) use pando_mds_core::trash::Trash;

use super::actor::Subtree;

impl Subtree {
    /// Returns the way in which the deletions of this turn are kept.
    pub(super) fn keeping(&self) -> Option<Keeping> {
        // I9: on a full pool, a deletion has to free its space.
        if !self.full_pgs.is_empty() {
            return None;
        }
        Some(self.trash?.keeping(&self.map, self.now))
    }
}
