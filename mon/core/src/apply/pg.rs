//! Commands and events that change the configurations of placement groups (R25, R26).

use pando_proto::ids::METADATA_POOL;
use pando_proto::{OsdId, PgId, PoolId};

use super::{Applied, CHANGED, UNCHANGED};
use crate::command::{CommandError, ConfirmMember, OverridePg, ReplaceMember, StartScrub};
use crate::features::Feature;
use crate::map::{ClusterMap, Osd, Pg};
use crate::placement;

fn is_up(osds: &crate::Table<OsdId, Osd>, id: OsdId) -> bool {
    osds.get(&id).is_some_and(|osd| osd.up)
}

/// Begins new configurations after the restart of an OSD, so that late messages of its old process have no effect. This
/// also applies to placement groups that the OSD is joining: the primary may just be confirming what the old process
/// held.
pub(super) fn on_osd_restart(map: &mut ClusterMap, osd: OsdId) {
    for pg in map.pgs.values_mut() {
        if pg.members.contains(&osd) || pg.joining.contains(&osd) {
            pg.config += 1;
        }
    }
}

/// Gives an OSD that has started the places that were reserved for it, and further ones if the data should be spread
/// anew.
pub(super) fn on_osd_up(map: &mut ClusterMap, osd: OsdId) {
    map.osds.entry(osd).and_modify(|osd| osd.is_avoided = false);
    for pg in map.pgs.values_mut() {
        if let Some(at) = pg.absent.iter().position(|absent| *absent == osd) {
            pg.absent.remove(at);
            pg.joining.push(osd);
        }
    }
    placement::take_over_shared_pgs(map);
    placement::place_new_pgs(map);
    placement::fill_free_places(map);
    placement::empty_osds(map);
    placement::rebalance(map);
}

/// Removes an OSD that is down from all configurations that have another member, and reserves its places. The last
/// member of a configuration stays, because only this OSD is known to hold all data (R26).
pub(super) fn on_osd_down(map: &mut ClusterMap, osd: OsdId) {
    let osds = &map.osds;
    for pg in map.pgs.values_mut() {
        if let Some(at) = pg.joining.iter().position(|joiner| *joiner == osd) {
            pg.joining.remove(at);
            // The primary may just be confirming this OSD. The confirmation must have no effect when the OSD is back.
            pg.config += 1;
            // The first joining OSDs replace leaving members, because a replacement begins only when nothing else is
            // under way. In this case the replacement is cancelled, and no place is reserved.
            if at < pg.leaving.len() {
                pg.leaving.remove(at);
            } else {
                pg.absent.push(osd);
            }
        }
        if pg.members.contains(&osd) {
            remove_down_members(pg, |id| is_up(osds, id));
        }
    }
    placement::take_over_shared_pgs(map);
}

/// Removes all members that are down, unless all of them are.
fn remove_down_members(pg: &mut Pg, is_up: impl Fn(OsdId) -> bool) {
    if !pg.members.iter().any(|osd| is_up(*osd)) {
        return;
    }
    let dead: Vec<OsdId> = pg.members.iter().copied().filter(|osd| !is_up(*osd)).collect();
    for osd in dead {
        pg.members.retain(|member| *member != osd);
        match pg.leaving.iter().position(|leaving| *leaving == osd) {
            Some(at) => drop(pg.leaving.remove(at)),
            None => pg.absent.push(osd),
        }
        pg.config += 1;
    }
}

/// Frees the places that were reserved for an OSD, because it was removed from the map.
pub(super) fn on_osd_removed(map: &mut ClusterMap, osd: OsdId) {
    for pg in map.pgs.values_mut().filter(|pg| pg.absent.contains(&osd)) {
        pg.absent.retain(|absent| *absent != osd);
        // A leaving member stays if no other OSD takes its place.
        pg.leaving.truncate(pg.joining.len() + pg.absent.len());
    }
}

/// Checks that a command was made for the current configuration.
pub(super) fn check_config(id: PgId, pg: &Pg, given: u64) -> Result<(), CommandError> {
    if pg.config == given {
        return Ok(());
    }
    Err(CommandError::Stale { what: format!("the configuration of PG {id}"), have: pg.config, given })
}

pub(super) fn confirm_member(map: &mut ClusterMap, command: ConfirmMember) -> Applied {
    let id = PgId { pool: PoolId(command.pool), index: command.index };
    let osd = OsdId(command.osd_id);
    let osds = &map.osds;
    let size = map.pg_size(id);
    let pg = map.pgs.get_mut(&id).ok_or_else(|| CommandError::Unknown(format!("PG {id}")))?;
    // This is a repeated command: the answer to the first one was lost.
    if pg.members.contains(&osd) && pg.config == command.config + 1 {
        return Ok(UNCHANGED);
    }
    check_config(id, pg, command.config)?;
    let Some(at) = pg.joining.iter().position(|joiner| *joiner == osd) else {
        return Err(CommandError::Invalid(format!("{osd} is not joining PG {id}")));
    };
    pg.joining.remove(at);
    pg.members.push(osd);
    // A member leaves only when there are more members than needed: this OSD may have filled another free place.
    if pg.members.len() > size
        && let Some(leaving) = pg.leaving.pop()
    {
        pg.members.retain(|member| *member != leaving);
    }
    // A leaving member stays if no other OSD takes its place.
    pg.leaving.truncate(pg.joining.len() + pg.absent.len());
    pg.config += 1;
    remove_down_members(pg, |id| is_up(osds, id));
    // Only stable placement groups take part in moves, and this one may have become stable.
    placement::empty_osds(map);
    if map.supports(Feature::EvenFilling) {
        placement::rebalance(map);
    }
    if map.supports(Feature::Replicas) {
        super::replicas::raise_min_sizes(map);
    }
    Ok(CHANGED)
}

/// Makes a member the primary. The configuration changes even if that OSD is no member, because the present primary
/// answers no read until then (R66).
pub(super) fn hand_over(map: &mut ClusterMap, command: ConfirmMember) -> Applied {
    let id = PgId { pool: PoolId(command.pool), index: command.index };
    let next = OsdId(command.osd_id);
    let pg =
        map.pgs.get_mut(&id).filter(|pg| pg.config > 0).ok_or_else(|| CommandError::Unknown(format!("PG {id}")))?;
    // This is a repeated command: the answer to the first one was lost.
    if pg.primary() == Some(next) && pg.config == command.config.wrapping_add(1) {
        return Ok(UNCHANGED);
    }
    check_config(id, pg, command.config)?;
    if let Some(at) = pg.members.iter().position(|member| *member == next) {
        pg.members[..=at].rotate_right(1);
    }
    pg.config += 1;
    Ok(CHANGED)
}

pub(super) fn start_scrub(map: &mut ClusterMap, command: StartScrub) -> Applied {
    if command.after != map.scrub_round {
        return Ok(UNCHANGED);
    }
    map.scrub_round += 1;
    Ok(CHANGED)
}

/// Removes a member from the configuration and makes it join again, because it must not become primary: it lacks
/// acknowledged writes, is about to be overwritten, or cannot be reached. The last member cannot be removed (R26).
pub(super) fn demote_member(map: &mut ClusterMap, command: ConfirmMember) -> Applied {
    let id = PgId { pool: PoolId(command.pool), index: command.index };
    let osd = OsdId(command.osd_id);
    let osds = &map.osds;
    let pg = map.pgs.get_mut(&id).ok_or_else(|| CommandError::Unknown(format!("PG {id}")))?;
    // This is a repeated command: the answer to the first one was lost.
    if !pg.members.contains(&osd) && pg.config == command.config + 1 {
        return Ok(UNCHANGED);
    }
    check_config(id, pg, command.config)?;
    if !pg.members.contains(&osd) {
        return Err(CommandError::Invalid(format!("{osd} is no member of PG {id}")));
    }
    // If one member is up, all are: members that are down leave the configuration.
    if pg.members.len() < 2 || !is_up(osds, osd) {
        return Err(CommandError::InUse(format!("PG {id} needs {osd}: no other member of it is up")));
    }
    pg.members.retain(|member| *member != osd);
    match pg.leaving.iter().position(|leaving| *leaving == osd) {
        // Another OSD is already joining in its place.
        Some(at) => drop(pg.leaving.remove(at)),
        None => pg.joining.push(osd),
    }
    pg.config += 1;
    Ok(CHANGED)
}

/// Lets an OSD join in the place of a member. The member leaves when the OSD holds all data, as for a drained member
/// (R26). If the OSD that was to take the place cannot get the data, another OSD joins instead of it.
pub(super) fn replace_member(map: &mut ClusterMap, command: ReplaceMember) -> Applied {
    let id = PgId { pool: PoolId(command.pool), index: command.index };
    let (from, to) = (OsdId(command.leaving_osd), OsdId(command.joining_osd));
    let can_join = map.osds.get(&to).is_some_and(|osd| osd.up && osd.accepts(map.kind_of_pg(id)));
    let pg = map.pgs.get_mut(&id).ok_or_else(|| CommandError::Unknown(format!("PG {id}")))?;
    // This is a repeated command: the answer to the first one was lost.
    if pg.leaving.contains(&from) && pg.joining.contains(&to) {
        return Ok(UNCHANGED);
    }
    check_config(id, pg, command.config)?;
    // The first joining OSDs replace leaving members; see [`on_osd_down`].
    let joiner = pg.joining.iter().take(pg.leaving.len()).position(|joiner| *joiner == from);
    let is_taken = pg.members.contains(&to) || pg.joining.contains(&to);
    if !(pg.members.contains(&from) || joiner.is_some()) || is_taken || !can_join {
        return Err(CommandError::Invalid(format!("{to} cannot take the place of {from} in PG {id}")));
    }
    if let Some(at) = joiner {
        pg.joining[at] = to;
        // The primary may just be confirming the former OSD.
        pg.config += 1;
    } else if pg.joining.is_empty() && pg.leaving.is_empty() {
        pg.joining.push(to);
        pg.leaving.push(from);
    } else {
        return Err(CommandError::InUse(format!("another OSD is joining PG {id}")));
    }
    if map.supports(Feature::EvenFilling) {
        map.osds.entry(from).and_modify(|osd| osd.is_avoided = true);
    }
    Ok(CHANGED)
}

/// Declares one copy to be the valid one, as an administrator has asked; the other copies get its content (R26). Ranks
/// may have records in memory that are lost now, so every subtree is opened anew.
pub(super) fn override_pg(map: &mut ClusterMap, command: OverridePg) -> Applied {
    let id = PgId { pool: PoolId(command.pool), index: command.index };
    let osd = OsdId(command.osd_id);
    let osds = &map.osds;
    let may_be_empty = map.supports(Feature::AnyOverride) && map.primary(id).is_none();
    let others = map.pools.get(&id.pool).map_or(0, |pool| pool.size as usize).saturating_sub(1);
    let pg = map.pgs.get_mut(&id).ok_or_else(|| CommandError::Unknown(format!("PG {id}")))?;
    // This is a repeated command: the answer to the first one was lost.
    if pg.forgiven == command.config + 1 && pg.forgiven == pg.config && pg.members == [osd] {
        return Ok(UNCHANGED);
    }
    check_config(id, pg, command.config)?;
    if pg.is_shared {
        return Err(CommandError::Invalid(format!("PG {id} is in the bucket, and has no copies to choose from")));
    }
    if !is_up(osds, osd) {
        return Err(CommandError::Invalid(format!("{osd} is down: start it first, or choose another copy of PG {id}")));
    }
    if !pg.members.contains(&osd) && !pg.joining.contains(&osd) && (!may_be_empty || pg.members.is_empty()) {
        return Err(CommandError::Invalid(format!("{osd} holds no copy of PG {id}")));
    }
    let copies = pg.members.iter().chain(&pg.joining).copied().filter(|other| *other != osd);
    let (mut joining, dead): (Vec<_>, Vec<_>) = copies.partition(|other| is_up(osds, *other));
    // With a leaving member, there were more copies than the pool needs.
    joining.truncate(others);
    pg.absent.extend(dead);
    pg.absent.truncate(others - joining.len());
    pg.joining = joining;
    pg.members = vec![osd];
    pg.leaving.clear();
    pg.config += 1;
    pg.forgiven = pg.config;
    if map.supports(Feature::Repairs) {
        let loss_number = map.loss_number();
        map.pgs.entry(id).and_modify(|pg| (pg.loss_number, pg.marked_in) = (loss_number, pando_proto::Epoch(0)));
    }
    if id.pool == METADATA_POOL {
        let now = map.next_epoch();
        for subtree in map.subtrees.values_mut() {
            subtree.set_owner(subtree.owner, now);
        }
    }
    placement::fill_free_places(map);
    // R143: the chosen copy may be on the wrong kind of disk.
    if map.has_kinds_of_disks() {
        placement::empty_osds(map);
    }
    Ok(CHANGED)
}
