//! The growth of the metadata pool with the cluster (R1, R82).

use pando_proto::ids::METADATA_POOL;

use crate::command::{Command, GrowMetadataPool};
use crate::data_pools::MAX_PGS;
use crate::features::Feature;
use crate::holds::PoolKind;
use crate::map::ClusterMap;

/// The pool grows when the OSDs have fewer copies of its placement groups on average, and then to twice as many.
const MIN_COPIES_PER_OSD: u32 = 4;

impl ClusterMap {
    /// True if the records are on the disks of OSDs, and not each OSD has all of them.
    pub fn has_choice_of_disks(&self) -> bool {
        let is_on_disks = !self.stores.metadata_in_database && !self.stores.metadata_in_bucket;
        let size = self.pools.get(&METADATA_POOL).map_or(usize::MAX, |pool| pool.size as usize);
        let mut disks = self.osds.values().filter(|osd| osd.is_meant_for(PoolKind::Metadata));
        self.supports(Feature::RecordSpread) && is_on_disks && disks.nth(size).is_some()
    }

    /// True if new placement groups would get all their members now.
    pub(crate) fn can_grow_metadata_pool(&self) -> bool {
        let size = self.pools.get(&METADATA_POOL).map_or(u32::MAX, |pool| pool.size);
        self.has_choice_of_disks() && self.running_osds() >= size && self.pgs.values().all(|pg| pg.config > 0)
    }

    fn running_osds(&self) -> u32 {
        self.osds.values().filter(|osd| osd.up && osd.takes(PoolKind::Metadata)).count() as u32
    }

    /// Returns the command that gives the metadata pool more placement groups, if it has too few for the OSDs.
    pub fn due_growth(&self) -> Option<Command> {
        let pool = self.pools.get(&METADATA_POOL)?;
        let least = (self.running_osds() * MIN_COPIES_PER_OSD).div_ceil(pool.size.max(1)).min(MAX_PGS);
        let is_due = pool.pg_count < least && self.can_grow_metadata_pool();
        is_due.then(|| Command::GrowMetadataPool(GrowMetadataPool { pg_count: (2 * least).min(MAX_PGS) }))
    }
}
