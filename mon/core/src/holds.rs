//! The kinds of disks: an OSD holds metadata, data, or both (R143).

use pando_proto::ids::METADATA_POOL;
use pando_proto::mon::Holds;
use pando_proto::{PgId, PoolId};

use crate::map::{ClusterMap, Osd};

/// The demand of a placement group on the disks of its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum PoolKind {
    /// The disks store records.
    Metadata,
    /// The disks store objects.
    Data,
    /// The content is in a bucket or a database, so each disk suits.
    External,
}

impl PoolKind {
    /// The kinds that take space on disks.
    pub const ON_DISKS: [Self; 2] = [Self::Metadata, Self::Data];
}

impl Osd {
    /// True if the disk is meant for such a pool, also while the OSD is drained.
    pub fn is_meant_for(&self, kind: PoolKind) -> bool {
        !matches!((self.holds, kind), (Holds::Metadata, PoolKind::Data) | (Holds::Data, PoolKind::Metadata))
    }

    /// True if the OSD gets a share of such a pool.
    pub fn takes(&self, kind: PoolKind) -> bool {
        self.is_in_service() && self.is_meant_for(kind)
    }

    /// True if the OSD gets a copy that would otherwise be missing, or share a host. Data never go to a disk for
    /// metadata, because the copies of one dead hard disk would fill all SSDs.
    pub fn accepts(&self, kind: PoolKind) -> bool {
        self.is_in_service() && (self.is_meant_for(kind) || kind == PoolKind::Metadata)
    }
}

impl ClusterMap {
    /// True if any OSD holds only metadata, or only data.
    pub fn has_kinds_of_disks(&self) -> bool {
        self.osds.values().any(|osd| osd.holds != Holds::All)
    }

    /// Returns the demand of a placement group.
    pub fn kind_of_pg(&self, id: PgId) -> PoolKind {
        match id.pool {
            _ if self.pgs.get(&id).is_some_and(|pg| pg.is_shared) => PoolKind::External,
            // A migration is about to copy the records to the disks.
            METADATA_POOL if self.stores.metadata_in_database && self.stores.migration == 0 => PoolKind::External,
            METADATA_POOL => PoolKind::Metadata,
            _ => PoolKind::Data,
        }
    }

    /// Returns the demand of a pool. A pool on its way to a bucket needs its disks until the last group has left them.
    pub fn kind_of_pool(&self, pool: PoolId) -> PoolKind {
        let pgs = self.pgs.range(PgId { pool, index: 0 }..=PgId { pool, index: u32::MAX });
        pgs.map(|(id, _)| self.kind_of_pg(*id)).find(|kind| *kind != PoolKind::External).unwrap_or(PoolKind::External)
    }
}
