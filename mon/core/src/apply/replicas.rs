//! Command that changes the number of copies of a running cluster (R184).

use std::collections::BTreeSet;

use pando_proto::ids::BUCKET_POOL;
use pando_proto::{PgId, PoolId};

use super::{Applied, CHANGED, UNCHANGED};
use crate::command::{CommandError, SetReplicas};
use crate::holds::PoolKind;
use crate::map::{ClusterMap, PgState, Pool};
use crate::placement;

pub(super) fn set(map: &mut ClusterMap, command: SetReplicas) -> Applied {
    let size = command.replicas;
    if !(1..=Pool::MAX_SIZE).contains(&size) {
        return Err(CommandError::Invalid(format!("a cluster keeps 1 to {} copies, not {size}", Pool::MAX_SIZE)));
    }
    let Some(present) = map.replicas() else {
        return Err(CommandError::Invalid("no pool is on the OSDs: the external stores keep the copies".to_owned()));
    };
    if size == present {
        return Ok(UNCHANGED);
    }
    if size > present {
        check_room(map, command)?;
    } else {
        check_lowering(map, command)?;
    }
    for (_, pool) in map.pools.iter_mut().filter(|(id, _)| **id != BUCKET_POOL) {
        pool.size = size;
        pool.min_size = pool.min_size.min(size);
    }
    if size < present {
        // A new cluster waits for one OSD less for each copy less.
        map.expected_osds = map.expected_osds.saturating_sub(present - size).max(size);
        placement::drop_surplus_members(map);
    }
    placement::place_new_pgs(map);
    placement::fill_free_places(map);
    placement::rebalance(map);
    raise_min_sizes(map);
    Ok(CHANGED)
}

/// Refuses copies that would have no OSD, or no host of their own.
fn check_room(map: &ClusterMap, command: SetReplicas) -> Result<(), CommandError> {
    let size = command.replicas as usize;
    let kinds: BTreeSet<PoolKind> = map.pools.keys().map(|pool| map.kind_of_pool(*pool)).collect();
    for kind in kinds.into_iter().filter(|kind| *kind != PoolKind::External) {
        let osds = Vec::from_iter(map.osds.values().filter(|osd| osd.up && osd.takes(kind)));
        let hosts = BTreeSet::from_iter(osds.iter().map(|osd| &osd.host)).len();
        let (unit, count) = if command.allows_shared_hosts { ("OSDs", osds.len()) } else { ("hosts", hosts) };
        if count < size {
            return Err(CommandError::InUse(format!(
                "{size} copies need {size} running {unit} that hold {kind}, and the cluster has {count}: add {} more first",
                size - count
            )));
        }
    }
    Ok(())
}

/// Refuses to give up copies while some are missing, because the remaining ones may be the last.
fn check_lowering(map: &ClusterMap, command: SetReplicas) -> Result<(), CommandError> {
    let placed = map.pgs.iter().filter(|(_, pg)| !pg.members.is_empty());
    let degraded = placed.filter(|(id, _)| map.pg_state(**id) != PgState::Healthy).count();
    if degraded > 0 {
        return Err(CommandError::InUse(format!(
            "{degraded} placement groups lack copies: lower the number when `pando health` reports no problem"
        )));
    }
    if !command.accepts_fewer_copies {
        let text = format!("this deletes all but {} copies of each file, and needs your consent", command.replicas);
        return Err(CommandError::InUse(text));
    }
    Ok(())
}

/// Gives each pool that has got all its further copies the `min_size` of a new pool. Any earlier, it would refuse writes.
pub(super) fn raise_min_sizes(map: &mut ClusterMap) {
    let is_complete = |pool: PoolId| {
        let mut pgs = map.pgs.range(PgId { pool, index: 0 }..=PgId { pool, index: u32::MAX });
        pgs.all(|(id, pg)| pg.members.len() >= map.pg_size(*id))
    };
    let due =
        map.pools.iter().filter(|(id, pool)| pool.min_size < Pool::usual_min_size(pool.size) && is_complete(**id));
    for id in Vec::from_iter(due.map(|(id, _)| *id)) {
        map.pools.entry(id).and_modify(|pool| pool.min_size = Pool::usual_min_size(pool.size));
    }
}
