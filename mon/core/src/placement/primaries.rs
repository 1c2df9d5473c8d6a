//! Changes of primaries, so that each OSD answers its share of the reads (R66).

use pando_proto::{OsdId, PgId};

use super::{compare_ratio, is_stable, loads};
use crate::map::ClusterMap;

/// Returns stable placement groups, each with the member that should become its primary.
pub fn plan_primaries(map: &ClusterMap) -> Vec<(PgId, OsdId)> {
    let weight = |osd: OsdId| u64::from(map.osds[&osd].weight);
    let mut plan = Vec::new();
    for pool in map.pools.keys().copied() {
        let mut loads = loads(map, pool);
        for (id, pg) in map.pgs.iter().filter(|(id, pg)| id.pool == pool && is_stable(map, pg, map.pg_size(**id))) {
            let Some((&present, others)) = pg.members.split_first() else { continue };
            let led = |osd: OsdId| loads[&osd].primaries;
            let candidates = others.iter().copied().filter(|osd| map.osds[osd].takes(map.kind_of_pg(*id)));
            let least = candidates.min_by(|a, b| compare_ratio(led(*a) + 1, weight(*a), led(*b) + 1, weight(*b)));
            // Each change pauses the placement group for a moment, so a difference of two is left alone.
            let helps =
                |next: &OsdId| compare_ratio(led(*next) + 2, weight(*next), led(present), weight(present)).is_lt();
            if let Some(next) = least.filter(helps) {
                loads.entry(present).or_default().primaries -= 1;
                loads.entry(next).or_default().primaries += 1;
                plan.push((*id, next));
            }
        }
    }
    plan
}
