//! The placement groups that have lost data, until a clean check of the tree (R113).

use pando_proto::PgId;

use crate::map::ClusterMap;

/// Nanoseconds by which the clock of a rank may lag behind that of a mon.
const MAX_CLOCK_SKEW: i64 = 1_000_000_000;

impl ClusterMap {
    /// Returns true if a placement group may have lost data since the last clean check.
    pub fn has_lost_data(&self, id: PgId) -> bool {
        self.pgs.get(&id).is_some_and(|pg| pg.forgiven > pg.checked)
    }

    /// Returns true if a file with these times may have lost an object in a group, and may have written to it again.
    pub fn may_have_remade_object(&self, id: PgId, birth_time: i64, ctime: i64) -> bool {
        let lost_at = self.pgs.get(&id).map_or(0, |pg| pg.lost_at);
        self.has_lost_data(id) && lost_at > 0 && birth_time <= lost_at && ctime >= lost_at - MAX_CLOCK_SKEW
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
