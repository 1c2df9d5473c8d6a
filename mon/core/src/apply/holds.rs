//! Command that changes what OSDs hold (R143).

use std::collections::BTreeSet;

use pando_proto::mon::Holds;
use pando_proto::{OsdId, PgId};

use super::{Applied, CHANGED, UNCHANGED};
use crate::command::{CommandError, SetOsds};
use crate::holds::PoolKind;
use crate::map::{ClusterMap, Osd, PgState};
use crate::placement;
use crate::table::Table;

pub(super) fn set(map: &mut ClusterMap, command: &SetOsds) -> Applied {
    let holds = Holds::try_from(command.holds)
        .map_err(|_| CommandError::Invalid("an OSD holds metadata, data or all".to_owned()))?;
    let mut osds = map.osds.clone();
    let mut changed = BTreeSet::new();
    for id in command.osd_ids.iter().copied().map(OsdId) {
        let osd = osds.get_mut(&id).ok_or_else(|| CommandError::Unknown(id.to_string()))?;
        if std::mem::replace(&mut osd.holds, holds) != holds {
            changed.insert(id);
        }
    }
    if changed.is_empty() {
        return Ok(UNCHANGED);
    }
    check_replicas(map, &osds)?;
    map.osds = osds;
    for id in map.pgs.keys().copied().collect::<Vec<_>>() {
        cancel_joins(map, id, &changed);
    }
    placement::place_new_pgs(map);
    placement::fill_free_places(map);
    placement::rebalance(map);
    Ok(CHANGED)
}

/// Refuses a change that takes a host or an OSD from a pool which needs it for its replicas.
fn check_replicas(map: &ClusterMap, after: &Table<OsdId, Osd>) -> Result<(), CommandError> {
    for (id, pool) in &map.pools {
        let kind = map.kind_of_pool(*id);
        let counts = count_takers(&map.osds, kind).into_iter().zip(count_takers(after, kind));
        for ((unit, before), (_, left)) in counts {
            if left < before.min(pool.size as usize) {
                return Err(CommandError::InUse(format!(
                    "the pool {} has {} replicas, and would keep {left} of its {before} {unit}: first start an OSD that \
                     holds {kind} in the place of each one that it loses",
                    pool.name, pool.size
                )));
            }
        }
    }
    Ok(())
}

/// Counts the hosts and the OSDs of a pool. An OSD that is down may return or not, so both cases are counted.
fn count_takers(osds: &Table<OsdId, Osd>, kind: PoolKind) -> [(&'static str, usize); 4] {
    let all: Vec<&Osd> = osds.values().filter(|osd| osd.takes(kind)).collect();
    let running: Vec<&Osd> = all.iter().copied().filter(|osd| osd.up).collect();
    let hosts = |osds: &[&Osd]| osds.iter().map(|osd| &osd.host).collect::<BTreeSet<_>>().len();
    [("hosts", hosts(&all)), ("OSDs", all.len()), ("running hosts", hosts(&running)), ("running OSDs", running.len())]
}

/// Ends the copies to those of these OSDs that are no longer meant for a placement group. They would have to move again.
fn cancel_joins(map: &mut ClusterMap, id: PgId, changed: &BTreeSet<OsdId>) {
    // The writes of such a group wait for the copy.
    if map.pg_state(id) == PgState::Down {
        return;
    }
    let kind = map.kind_of_pg(id);
    let Some(pg) = map.pgs.get_mut(&id) else { return };
    while let Some(at) = pg.joining.iter().position(|osd| changed.contains(osd) && !map.osds[osd].is_meant_for(kind)) {
        pg.joining.remove(at);
        // The first joining OSDs replace leaving members.
        if at < pg.leaving.len() {
            pg.leaving.remove(at);
        }
        // The primary may just be confirming this OSD.
        pg.config += 1;
    }
}
