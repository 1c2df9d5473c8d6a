//! Used and free space of the cluster.

use std::collections::BTreeMap;

use pando_cluster_map::{ClusterMap, Osd, PoolKind, placement};
use pando_proto::ids::METADATA_POOL;
use pando_proto::mon::{DiskUsage, Holds, PoolOutlook};
use pando_proto::{OsdId, PoolId};

/// Free space that is shown for a bucket, which has no size.
const BUCKET_BYTES: u64 = 1 << 50;
/// A metadata pool with disks of its own limits the space of the cluster when fewer bytes fit into it. Mounts shrink
/// their logs from this free space on, so that these fit into the reserve of a full disk (R42).
const LOW_METADATA_BYTES: u64 = 4 << 30;

/// Space of all OSDs. A disk that several OSDs share counts once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Space {
    /// Bytes that the data occupy, including all copies.
    pub held_bytes: u64,
    /// Bytes that can still be written to all disks.
    pub free_bytes: u64,
    /// Bytes of new files that fit before the first disk is full.
    pub writable_bytes: u64,
}

/// One disk with all its OSDs.
struct Disk {
    writable_bytes: u64,
    /// Number of copies of the pool's placement groups that belong on this disk.
    members: u64,
    /// One of the OSDs is up. Its report replaces the old reports of the others.
    is_up: bool,
}

impl Space {
    /// Adds up the space. `disks` are the last reports of the OSDs. For an OSD without a report, the map has its
    /// capacity.
    ///
    /// The copies on an OSD that is down count too, because the OSD gets all new data when it returns.
    pub fn of(map: &ClusterMap, disks: &BTreeMap<OsdId, DiskUsage>) -> Self {
        let mut space = Self::for_pool(map, disks, map.data_pool());
        if map.has_kinds_of_disks() && map.kind_of_pool(METADATA_POOL) == PoolKind::Metadata {
            let metadata_bytes = Self::for_pool(map, disks, METADATA_POOL).writable_bytes;
            if metadata_bytes < LOW_METADATA_BYTES {
                space.writable_bytes = space.writable_bytes.min(metadata_bytes);
            }
        }
        space
    }

    /// Adds up the space for files that go into one pool.
    fn for_pool(map: &ClusterMap, disks: &BTreeMap<OsdId, DiskUsage>, pool: PoolId) -> Self {
        let loads = placement::loads(map, pool);
        let mut space = Self::default();
        let mut known: BTreeMap<u64, Disk> = BTreeMap::new();
        for (id, osd) in &map.osds {
            let usage = disks.get(id).copied().unwrap_or_else(|| guess_usage(map, disks, *id, osd));
            space.held_bytes = space.held_bytes.saturating_add(usage.held_bytes);
            let disk =
                known.entry(usage.disk_id).or_insert(Disk { writable_bytes: u64::MAX, members: 0, is_up: false });
            if osd.up == disk.is_up {
                disk.writable_bytes = disk.writable_bytes.min(usage.writable_bytes);
            } else if osd.up {
                disk.writable_bytes = usage.writable_bytes;
                disk.is_up = true;
            }
            disk.members += loads.get(id).map_or(0, |load| load.pool);
        }
        if map.stores.data_in_bucket && pool != METADATA_POOL {
            return Self { free_bytes: BUCKET_BYTES, writable_bytes: BUCKET_BYTES, ..space };
        }
        if !known.values().any(|disk| disk.is_up) {
            return space;
        }
        space.free_bytes =
            known.values().filter(|disk| disk.is_up).fold(0, |sum, disk| disk.writable_bytes.saturating_add(sum));
        // Files are spread evenly over the placement groups. A disk with `members` copies gets this share of each new
        // byte.
        let groups = map.pools.get(&pool).map_or(0, |pool| u64::from(pool.pg_count));
        let until_full = |disk: &Disk| disk.writable_bytes.saturating_mul(groups) / disk.members;
        space.writable_bytes = known.values().filter(|disk| disk.members > 0).map(until_full).min().unwrap_or(0);
        space
    }
}

/// Adds the space of a pool to its outlook, if the pools have different disks (R143).
pub(super) fn of_pool(map: &ClusterMap, disks: &BTreeMap<OsdId, DiskUsage>, outlook: &PoolOutlook) -> PoolOutlook {
    let pool = PoolId(outlook.pool);
    // A pool that waits for its first disk is not full.
    let is_placed = map.pgs.get(&pando_proto::PgId { pool, index: 0 }).is_some_and(|pg| pg.config > 0);
    if !map.has_kinds_of_disks() || !is_placed {
        return outlook.clone();
    }
    let used = disks.iter().filter_map(|(id, disk)| {
        // An engine that cannot tell the pools apart has mostly objects, unless its disk is meant for metadata.
        let guess = if map.osds.get(id)?.holds == Holds::Metadata { 0 } else { disk.held_bytes };
        let object_bytes = disk.object_bytes.unwrap_or(guess);
        Some(if pool == METADATA_POOL { disk.held_bytes.saturating_sub(object_bytes) } else { object_bytes })
    });
    PoolOutlook {
        used_bytes: Some(used.fold(0, u64::saturating_add)),
        writable_bytes: Some(Space::for_pool(map, disks, pool).writable_bytes),
        ..outlook.clone()
    }
}

/// Returns the usage of an OSD that has not reported to this mon. An OSD with the host and the capacity of another one
/// is taken to share its disk.
fn guess_usage(map: &ClusterMap, disks: &BTreeMap<OsdId, DiskUsage>, id: OsdId, osd: &Osd) -> DiskUsage {
    let is_neighbour = |(other, usage): &(&OsdId, &DiskUsage)| {
        usage.total_bytes == osd.total_bytes && map.osds.get(other).is_some_and(|other| other.host == osd.host)
    };
    DiskUsage {
        held_bytes: osd.used_bytes,
        writable_bytes: osd.total_bytes.saturating_sub(osd.used_bytes),
        disk_id: disks.iter().find(is_neighbour).map_or(u64::from(id.0), |(_, usage)| usage.disk_id),
        ..DiskUsage::default()
    }
}

#[cfg(test)]
mod tests {
    use pando_cluster_map::{Pg, Pool};
    use pando_proto::PgId;
    use pando_proto::ids::DATA_POOL;

    use super::*;

    const GIB: u64 = 1 << 30;

    /// Three OSDs, and four placement groups with a copy on each.
    fn map() -> ClusterMap {
        let mut map = ClusterMap::default();
        map.pools.insert(DATA_POOL, Pool { name: "data".into(), size: 3, min_size: 2, pg_count: 4 });
        let members: Vec<OsdId> = (1..=3).map(OsdId).collect();
        map.osds.extend(members.iter().map(|id| (*id, Osd { up: true, total_bytes: GIB, ..Osd::default() })));
        let pg = Pg { members, ..Pg::default() };
        map.pgs.extend((0..4).map(|index| (PgId { pool: DATA_POOL, index }, pg.clone())));
        map
    }

    fn disks(writable: [u64; 3], disk_ids: [u64; 3]) -> BTreeMap<OsdId, DiskUsage> {
        let usage = |at: usize| DiskUsage {
            total_bytes: 100 * GIB,
            used_bytes: 50 * GIB,
            held_bytes: GIB,
            writable_bytes: writable[at],
            disk_id: disk_ids[at],
            ..DiskUsage::default()
        };
        (0..3).map(|at| (OsdId(at as u32 + 1), usage(at))).collect()
    }

    #[test]
    fn a_shared_disk_counts_once() {
        let space = Space::of(&map(), &disks([30 * GIB; 3], [7; 3]));
        assert_eq!(space, Space { held_bytes: 3 * GIB, free_bytes: 30 * GIB, writable_bytes: 10 * GIB });
    }

    #[test]
    fn the_fullest_disk_limits_the_writable_space() {
        let space = Space::of(&map(), &disks([30 * GIB, GIB, 20 * GIB], [1, 2, 3]));
        assert_eq!(space, Space { held_bytes: 3 * GIB, free_bytes: 51 * GIB, writable_bytes: GIB });
        assert_eq!(Space::of(&map(), &disks([30 * GIB, 0, 20 * GIB], [1, 2, 3])).writable_bytes, 0, "ENOSPC");
    }

    /// Marks an OSD as down, as the map does.
    fn fail(map: &mut ClusterMap, osd: OsdId) {
        map.osds.get_mut(&osd).unwrap().up = false;
        for pg in map.pgs.values_mut() {
            pg.members.retain(|member| *member != osd);
            pg.absent.push(osd);
        }
    }

    #[test]
    fn the_writable_space_does_not_grow_when_an_osd_fails() {
        let mut map = map();
        fail(&mut map, OsdId(2));
        let mut shared = disks([30 * GIB; 3], [7; 3]);
        assert_eq!(Space::of(&map, &shared).writable_bytes, 10 * GIB);
        let separate = Space::of(&map, &disks([30 * GIB, GIB, 20 * GIB], [1, 2, 3]));
        assert_eq!((separate.writable_bytes, separate.free_bytes), (GIB, 50 * GIB));
        // A new leader of the mons has no report of the failed OSD.
        shared.remove(&OsdId(2));
        map.osds.values_mut().for_each(|osd| osd.total_bytes = 100 * GIB);
        assert_eq!(Space::of(&map, &shared).writable_bytes, 10 * GIB);
    }

    #[test]
    fn an_osd_without_a_report_counts_with_its_capacity() {
        assert_eq!(Space::of(&map(), &BTreeMap::new()).writable_bytes, GIB);
        assert_eq!(Space::of(&ClusterMap::default(), &BTreeMap::new()), Space::default());
    }
}
