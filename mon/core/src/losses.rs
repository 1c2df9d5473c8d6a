//! The placement groups that have lost data, until a clean check of the tree (R113).

use pando_proto::PgId;

use crate::map::ClusterMap;

impl ClusterMap {
    /// Returns true if a placement group may have lost data since the last clean check.
    pub fn has_lost_data(&self, id: PgId) -> bool {
        self.pgs.get(&id).is_some_and(|pg| pg.forgiven > pg.checked)
    }

    /// Returns the placement groups that may have lost data since the last clean check.
    pub fn pgs_with_losses(&self) -> impl Iterator<Item = PgId> {
        self.pgs.iter().filter(|(_, pg)| pg.forgiven > pg.checked).map(|(id, _)| *id)
    }

    /// Returns true if any placement group may have lost data since the last clean check.
    pub fn has_unchecked_loss(&self) -> bool {
        self.pgs_with_losses().next().is_some()
    }

    /// Returns a number that rises with each loss.
    pub fn loss_number(&self) -> u64 {
        self.pgs.values().map(|pg| pg.forgiven).sum()
    }
}
