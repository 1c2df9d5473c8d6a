//! The placement groups that have lost data, until a clean check of the tree (R113).

use std::ops::Range;

use pando_proto::{Epoch, Ino, PgId, PoolId, SparseObjects};

use crate::map::{ClusterMap, Pg};

/// The losses of all placement groups.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct LossSummary {
    /// The groups that may have lost data since the last clean check. A healthy cluster has none.
    unchecked: Vec<PgId>,
    last_loss: u64,
    loss_number: u64,
}

impl LossSummary {
    pub(crate) fn of(groups: &crate::Table<PgId, Pg>) -> Self {
        Self {
            unchecked: groups.iter().filter(|(_, pg)| pg.forgiven > pg.checked).map(|(id, _)| *id).collect(),
            last_loss: groups.values().map(Pg::last_loss).max().unwrap_or(0),
            loss_number: groups.values().map(|pg| pg.forgiven).fold(0, u64::saturating_add),
        }
    }
}

impl Pg {
    /// Returns the number of the last loss. An unchecked one from before feature level 3 counts as the first.
    fn last_loss(&self) -> u64 {
        self.loss_number.max((self.forgiven > self.checked).into())
    }

    /// See [`ClusterMap::is_in_doubt`].
    pub(crate) fn is_in_doubt(&self, losses_before: u64) -> bool {
        self.forgiven > self.checked && self.loss_number > losses_before && self.marked_in == Epoch(0)
    }
}

impl ClusterMap {
    /// Returns true if a placement group may have lost data since the last clean check.
    pub fn has_lost_data(&self, id: PgId) -> bool {
        self.pgs.get(&id).is_some_and(|pg| pg.forgiven > pg.checked)
    }

    /// Returns true if a placement group may have lost objects of a file that is younger than so many losses.
    pub fn may_have_lost(&self, id: PgId, losses_before: u64) -> bool {
        self.pgs.get(&id).is_some_and(|pg| pg.forgiven > pg.checked && pg.last_loss() > losses_before)
    }

    /// Returns true if a missing object of such a file must not read as a hole, because no check has marked the
    /// damaged files yet (R125).
    pub fn is_in_doubt(&self, id: PgId, losses_before: u64) -> bool {
        self.pgs.get(&id).is_some_and(|pg| pg.is_in_doubt(losses_before))
    }

    /// Returns the two placement groups whose loss can leave a file without an object: that of the object, and that of
    /// the inode. An older copy of the inode may name objects that a truncation or a removal has deleted since.
    pub fn groups_for_object(&self, pool: PoolId, ino: Ino, index: u64) -> [PgId; 2] {
        [self.pg_of_object(pool, ino, index), self.pg_of_shard(ino.shard())]
    }

    /// Returns true if [a group](Self::groups_for_object) for any object of a file may be [in doubt](Self::is_in_doubt).
    pub fn has_doubts(&self, pool: PoolId, ino: Ino, losses_before: u64) -> bool {
        let may_matter = |id: &PgId| id.pool == pool || *id == self.pg_of_shard(ino.shard());
        self.pgs_with_losses().filter(may_matter).any(|id| self.is_in_doubt(id, losses_before))
    }

    /// Returns true if [a group](Self::groups_for_object) for an object is [in doubt](Self::is_in_doubt).
    pub fn is_object_in_doubt(&self, pool: PoolId, ino: Ino, index: u64, losses_before: u64) -> bool {
        self.groups_for_object(pool, ino, index).into_iter().any(|id| self.is_in_doubt(id, losses_before))
    }

    /// Returns the indexes of the objects of a file whose placement groups [are in doubt](Self::is_in_doubt).
    pub fn objects_in_doubt(
        &self,
        pool: PoolId,
        ino: Ino,
        indexes: Range<u64>,
        losses_before: u64,
    ) -> impl Iterator<Item = u64> {
        let indexes = if self.has_doubts(pool, ino, losses_before) { indexes } else { 0..0 };
        indexes.filter(move |index| self.is_object_in_doubt(pool, ino, *index, losses_before))
    }

    /// Returns the loss number if the groups in doubt hold only holes of a file, and else 0.
    pub fn spared_until(&self, objects: Option<SparseObjects>) -> u64 {
        let Some(SparseObjects { pool, ino, losses_before, indexes }) = objects else { return 0 };
        let is_hit = |index: u64| self.is_object_in_doubt(pool, ino, index, losses_before);
        let is_spared = self.has_doubts(pool, ino, losses_before) && !indexes.into_iter().flatten().any(is_hit);
        if is_spared { self.loss_number() } else { 0 }
    }

    /// Returns the number of the last loss, or 0.
    pub fn last_loss(&self) -> u64 {
        self.pgs.losses().last_loss
    }

    /// Returns the placement groups that may have lost data since the last clean check.
    pub fn pgs_with_losses(&self) -> impl Iterator<Item = PgId> {
        self.pgs.losses().unchecked.iter().copied()
    }

    /// Returns true if any placement group may have lost data since the last clean check.
    pub fn has_unchecked_loss(&self) -> bool {
        self.pgs_with_losses().next().is_some()
    }

    /// Returns a number that rises with each loss.
    pub fn loss_number(&self) -> u64 {
        self.pgs.losses().loss_number
    }
}
