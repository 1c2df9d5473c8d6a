//! The choice of the members that a placement group gives up when the cluster keeps fewer copies (R184).

use pando_proto::OsdId;

use super::hosts::crowded_members;
use super::{Shares, compare_ratio, loads, pgs_of_pool};
use crate::map::ClusterMap;

/// Removes members until no placement group has more than its pool wants. All members of these groups are up.
///
/// The primary always stays, because no other member is known to serve its copy.
pub(crate) fn drop_surplus_members(map: &mut ClusterMap) {
    for pool in Vec::from_iter(map.pools.keys().copied()) {
        let shares = Shares::of(map, pool);
        let mut loads = loads(map, pool);
        for id in pgs_of_pool(map, pool) {
            let mut pg = map.pgs[&id].clone();
            if pg.members.len() <= map.pg_size(id) {
                continue;
            }
            while pg.members.len() > map.pg_size(id) {
                let faults = |osd: &OsdId| {
                    let is_crowded = crowded_members(map, &pg).any(|member| member == *osd);
                    (is_crowded, !map.osds[osd].takes(map.kind_of_pg(id)))
                };
                let share = |osd: &OsdId| shares.share(&map.osds[osd]);
                let worst = pg.members[1..].iter().copied().max_by(|a, b| {
                    faults(a).cmp(&faults(b)).then(compare_ratio(loads[a].pool, share(a), loads[b].pool, share(b)))
                });
                let Some(worst) = worst else { break };
                pg.members.retain(|member| *member != worst);
                loads.entry(worst).and_modify(|load| load.pool = load.pool.saturating_sub(1));
            }
            // Moves that are still needed begin again.
            pg.joining.clear();
            pg.leaving.clear();
            pg.absent.clear();
            pg.config += 1;
            map.pgs.insert(id, pg);
        }
    }
}
