//! Used and free space of the cluster.

use std::collections::BTreeMap;

use pando_cluster_map::{ClusterMap, Osd, placement};
use pando_proto::OsdId;
use pando_proto::mon::DiskUsage;

/// Free space that is shown for a bucket, which has no size.
const BUCKET_BYTES: u64 = 1 << 50;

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
    /// Number of copies of data placement groups that belong on this disk.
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
        let data = map.data_pool();
        let loads = placement::loads(map, data);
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
        if map.stores.data_in_bucket {
            return Self { free_bytes: BUCKET_BYTES, writable_bytes: BUCKET_BYTES, ..space };
        }
        if !known.values().any(|disk| disk.is_up) {
            return space;
        }
        space.free_bytes =
            known.values().filter(|disk| disk.is_up).fold(0, |sum, disk| disk.writable_bytes.saturating_add(sum));
        // Files are spread evenly over the placement groups. A disk with `members` copies gets this share of each new
        // byte.
        let groups = map.pools.get(&data).map_or(0, |pool| u64::from(pool.pg_count));
        let until_full = |disk: &Disk| disk.writable_bytes.saturating_mul(groups) / disk.members;
        space.writable_bytes = known.values().filter(|disk| disk.members > 0).map(until_full).min().unwrap_or(0);
        space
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
