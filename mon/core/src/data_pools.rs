//! The pools for objects, and their numbers of placement groups (R66).
//!
//! The number of placement groups of a pool never changes, because it decides where each object is. A cluster that has
//! grown gets a further pool for new files.

use pando_proto::PoolId;
use pando_proto::ids::{BUCKET_POOL, DATA_POOL, METADATA_POOL};

use crate::map::ClusterMap;

/// Largest number of placement groups in a pool.
pub const MAX_PGS: u32 = 4096;
/// Placement groups of a pool of which each OSD has all.
const MIN_DATA_PGS: u32 = 32;
/// Copies of placement groups for each OSD. One more or less then makes a difference of 2 %.
const COPIES_PER_OSD: u32 = 48;

/// Returns the number of placement groups that fills so many OSDs evenly, with so many copies of each.
pub fn data_pg_count(osds: u32, replicas: u32) -> u32 {
    if osds <= replicas {
        return MIN_DATA_PGS;
    }
    osds.saturating_mul(COPIES_PER_OSD.div_ceil(replicas.max(1))).min(MAX_PGS)
}

impl ClusterMap {
    /// Pool for the objects of new files.
    pub fn data_pool(&self) -> PoolId {
        if self.pools.contains_key(&BUCKET_POOL) { BUCKET_POOL } else { self.data_pools().max().unwrap_or(DATA_POOL) }
    }

    /// All pools for objects.
    pub fn data_pools(&self) -> impl Iterator<Item = PoolId> {
        self.pools.keys().copied().filter(|pool| *pool != METADATA_POOL)
    }

    /// The id that a further data pool on disks would get.
    pub fn next_data_pool(&self) -> PoolId {
        PoolId(self.data_pools().fold(BUCKET_POOL, Ord::max).0.saturating_add(1))
    }

    /// The number of placement groups that a new data pool would get for the present OSDs.
    pub fn suitable_pg_count(&self) -> u32 {
        let osds = self.osds.values().filter(|osd| osd.takes(crate::PoolKind::Data)).count() as u32;
        data_pg_count(osds, self.pools.get(&DATA_POOL).map_or(1, |pool| pool.size))
    }
}
