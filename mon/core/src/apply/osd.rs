//! Commands for OSDs: register, up, down, out, drain and remove.

use pando_proto::{MAX_PATH_BYTES, OsdId};

use super::{Applied, CHANGED, MAX_TEXT, UNCHANGED, check_address, check_text, check_token, pg};
use crate::command::{CommandError, CommandValue, DaemonState, DrainOsd, RegisterOsd, RemoveDaemon};
use crate::map::{ClusterMap, Osd};
use crate::placement;

const MAX_OSDS: usize = 4096;
const DEFAULT_WEIGHT: u32 = 1000;
const MAX_WEIGHT: u32 = 1_000_000;

pub(super) fn register(map: &mut ClusterMap, command: &RegisterOsd) -> Applied {
    let Ok(uuid) = <[u8; 16]>::try_from(command.uuid.as_slice()) else {
        return Err(CommandError::Invalid("the OSD's uuid has to have 16 bytes".to_owned()));
    };
    check_token("boot id", &command.boot_id)?;
    check_address(&command.address)?;
    check_text("host", &command.host, MAX_TEXT)?;
    check_text("data directory", &command.data_dir, MAX_PATH_BYTES)?;
    check_text("mount point", &command.mount_point, MAX_PATH_BYTES)?;
    if command.weight > MAX_WEIGHT {
        return Err(CommandError::Invalid(format!("the weight is above {MAX_WEIGHT}")));
    }
    let known = map.osds.iter().find(|(_, osd)| osd.uuid == uuid).map(|(id, osd)| (*id, osd.clone()));
    let Some((id, before)) = known else { return register_new(map, uuid, command) };
    let restarted = before.boot_id != command.boot_id;
    let osd = updated_osd(before.clone(), command, before.incarnation + u64::from(restarted));
    let value = CommandValue::Osd(id, osd.incarnation);
    if osd == before {
        return Ok((false, value));
    }
    let returned = !before.up;
    map.osds.insert(id, osd);
    if restarted {
        // R25: a restarted member needs a new configuration.
        pg::on_osd_restart(map, id);
    }
    if returned || restarted {
        pg::on_osd_up(map, id);
    }
    Ok((true, value))
}

fn register_new(map: &mut ClusterMap, uuid: [u8; 16], command: &RegisterOsd) -> Applied {
    if map.osds.len() >= MAX_OSDS {
        return Err(CommandError::TooMany("4096 OSDs"));
    }
    let id = OsdId(map.next_osd_id);
    map.next_osd_id += 1;
    let osd = updated_osd(Osd { uuid, holds: command.holds(), ..Osd::default() }, command, 1);
    let replaced: Vec<OsdId> = map.osds_in_place_of(&osd).filter(|(_, old)| !old.up).map(|(old, _)| old).collect();
    map.osds.insert(id, osd);
    // R81: the earlier disk will not return while this one is in its place, so nothing waits for it.
    for old in replaced {
        placement::replace_absent(map, old);
    }
    pg::on_osd_up(map, id);
    Ok((true, CommandValue::Osd(id, 1)))
}

fn updated_osd(osd: Osd, command: &RegisterOsd, incarnation: u64) -> Osd {
    let weight = match command.weight {
        _ if command.weighs_nothing => 0,
        0 => DEFAULT_WEIGHT,
        weight => weight,
    };
    Osd {
        address: command.address.clone(),
        host: command.host.clone(),
        weight,
        up: true,
        incarnation,
        boot_id: command.boot_id.clone(),
        total_bytes: command.total_bytes,
        data_dir: command.data_dir.clone(),
        mount_point: command.mount_point.clone(),
        ..osd
    }
}

/// Finds an OSD, and checks that its current process is the given one.
fn find(map: &mut ClusterMap, command: DaemonState) -> Result<(OsdId, &mut Osd), CommandError> {
    let id = OsdId(command.id);
    let osd = map.osds.get_mut(&id).ok_or_else(|| CommandError::Unknown(id.to_string()))?;
    if osd.incarnation != command.incarnation {
        let what = format!("the incarnation of {id}");
        return Err(CommandError::Stale { what, have: osd.incarnation, given: command.incarnation });
    }
    Ok((id, osd))
}

pub(super) fn down(map: &mut ClusterMap, command: DaemonState) -> Applied {
    let (id, osd) = find(map, command)?;
    if !osd.up {
        return Ok(UNCHANGED);
    }
    osd.up = false;
    pg::on_osd_down(map, id);
    // This OSD may have been the destination for the data of a drained one, which needs another destination now.
    placement::empty_osds(map);
    Ok(CHANGED)
}

pub(super) fn up(map: &mut ClusterMap, command: DaemonState) -> Applied {
    let (id, osd) = find(map, command)?;
    if osd.up {
        return Ok(UNCHANGED);
    }
    osd.up = true;
    pg::on_osd_up(map, id);
    Ok(CHANGED)
}

pub(super) fn out(map: &mut ClusterMap, command: DaemonState) -> Applied {
    let (id, osd) = find(map, command)?;
    if osd.up {
        return Ok(UNCHANGED);
    }
    Ok((placement::replace_absent(map, id), CommandValue::Done))
}

pub(super) fn stop_avoiding(map: &mut ClusterMap, command: DaemonState) -> Applied {
    let (_, osd) = find(map, command)?;
    if !std::mem::take(&mut osd.is_avoided) {
        return Ok(UNCHANGED);
    }
    placement::rebalance(map);
    Ok(CHANGED)
}

/// The OSD deletes the copies that it has begun, and so has space again.
pub(super) fn cancel_moves(map: &mut ClusterMap, command: DaemonState) -> Applied {
    let (id, _) = find(map, command)?;
    let moves = placement::optional_moves_to(map, id);
    if moves.is_empty() {
        return Ok(UNCHANGED);
    }
    for (pg, at) in moves {
        map.pgs.entry(pg).and_modify(|pg| {
            pg.joining.remove(at);
            pg.leaving.remove(at);
            // The primary may just be confirming this OSD.
            pg.config += 1;
        });
    }
    map.osds.entry(id).and_modify(|osd| osd.is_avoided = true);
    placement::rebalance(map);
    Ok(CHANGED)
}

pub(super) fn drain(map: &mut ClusterMap, command: DrainOsd) -> Applied {
    let id = OsdId(command.osd_id);
    let osd = map.osds.get_mut(&id).ok_or_else(|| CommandError::Unknown(id.to_string()))?;
    if std::mem::replace(&mut osd.draining, command.draining) == command.draining {
        return Ok(UNCHANGED);
    }
    if command.draining {
        placement::empty_osds(map);
    } else {
        osd.is_avoided = false;
        placement::take_over_shared_pgs(map);
        placement::place_new_pgs(map);
        placement::fill_free_places(map);
        placement::rebalance(map);
    }
    Ok(CHANGED)
}

/// Removes an OSD from the map. If the OSD starts again, it gets a new id, because ids are never reused (R26).
pub(super) fn remove(map: &mut ClusterMap, command: RemoveDaemon) -> Applied {
    let id = OsdId(command.id);
    if id.0 == 0 || id.0 >= map.next_osd_id {
        return Err(CommandError::Unknown(id.to_string()));
    }
    let Some(osd) = map.osds.get(&id) else { return Ok(UNCHANGED) };
    if osd.up {
        let message = format!("{id} (at {}) holds a lease: stop its pando-osd first", osd.address);
        return Err(CommandError::InUse(message));
    }
    let holding = map.pgs_of_osd(id);
    if let Some(first) = holding.first() {
        // R26: an OSD that is down stays a member only if it is the last one.
        let message = format!(
            "{id} is the last member of {} placement groups (PG {first} is one): what they hold would be lost; start it, \
             or run `pando osd lost {}`",
            holding.len(),
            id.0
        );
        return Err(CommandError::InUse(message));
    }
    pg::on_osd_removed(map, id);
    map.osds.remove(&id);
    placement::fill_free_places(map);
    Ok(CHANGED)
}
