//! Warnings about OSDs, their hosts, and the placement groups that depend on them.

use std::collections::BTreeSet;

use pando_cluster_map::{ClusterMap, Osd, PgState, placement, scrub_time, settings};
use pando_mon_client::{Daemon, MIN_REPORTED_WAIT};
use pando_proto::mon::{Damage, DamageCause, Holds};
use pando_proto::{OsdId, PgId};
use pando_rpc::rough_duration;

use super::activity::RankLoads;
use super::health::names;
use super::hosts::{self, LostHosts};
use super::kinds;
use super::status::{is_full, pgs_in_state};
use crate::input::Status;
use crate::restarts::LOOP_RESTARTS;

/// Disk usage in percent from which on an OSD causes a warning.
const NEARLY_FULL_PERCENT: u64 = 85;
/// Advice for a lack of space. It names the snapshots, because a deleted file frees nothing while one of them holds it.
pub(super) const CURE_FOR_SPACE: &str = "add OSDs, or remove files and the snapshots that hold them";
/// A disk causes a warning if the usual disk has this percentage of its size more left.
const UNEVEN_PERCENT: u64 = 25;

/// Counts the placement groups that have lost data since the last clean check (R113).
pub(super) fn of_losses(map: &ClusterMap) -> Option<String> {
    let count = map.pgs_with_losses().count();
    (count > 0).then(|| {
        format!("{count} placement groups may have lost data: run `pando fsck --repair`, until `pando fsck` is clean")
    })
}

/// Names the placement groups that take no writes, and the OSDs for which they wait.
pub(super) fn of_pgs(map: &ClusterMap, damage: &[Damage]) -> Vec<String> {
    if map.pgs.values().any(|pg| pg.members.is_empty()) {
        let up = map.osds.values().filter(|osd| osd.up).count();
        let expected = map.expected_osds;
        let waiting = kinds::waiting_pools(map);
        if !waiting.is_empty() {
            return waiting;
        }
        let cure = hosts::missing(map).map_or_else(
            || ", placement groups get their members when all are".to_owned(),
            |missing| format!("; {missing}, or keep fewer copies with `pando pool replicas`"),
        );
        return vec![format!("no data can be stored yet: {up} of {expected} OSDs are up{cure}")];
    }
    let down: Vec<PgId> = pgs_in_state(map, PgState::Down).collect();
    if down.is_empty() {
        return Vec::new();
    }
    let copies = down.iter().flat_map(|id| map.pgs[id].members.iter().chain(&map.pgs[id].absent));
    let missing: BTreeSet<OsdId> = copies.copied().filter(|osd| !map.osds[osd].up).collect();
    let missing: Vec<String> = missing.iter().map(ToString::to_string).collect();
    let needed = if !missing.is_empty() {
        format!("start {}", missing.join(", "))
    } else if damage.iter().any(|damage| damage.cause() == DamageCause::CannotBeCopied) {
        "a damaged disk prevents the recovery, see `pando scrub status`".to_owned()
    } else if down.iter().any(|id| !map.pgs[id].joining.is_empty()) {
        "wait for recovery".to_owned()
    } else {
        format!("start {}", kinds::further_osds(map, down.iter().copied()))
    };
    let subject = if down.len() == 1 { "group takes" } else { "groups take" };
    let mut warning = format!("{} placement {subject} no writes: {needed}", down.len());
    let unserved: Vec<_> = down.iter().filter(|id| map.primary(**id).is_none() && !map.pgs[id].is_shared).collect();
    if !unserved.is_empty() {
        let last: BTreeSet<OsdId> = unserved.iter().flat_map(|id| map.pgs[id].members.iter().copied()).collect();
        let numbers: Vec<String> = last.iter().map(|osd| osd.0.to_string()).collect();
        warning += &format!(
            ". {} of them cannot be read, because no running OSD is known to have their latest writes; if a disk is \
             permanently lost, `pando osd lost {}` shows the other copies",
            unserved.len(),
            numbers.join(" ")
        );
    }
    vec![warning]
}

/// Names the OSDs that are down or full, or that restart again and again.
pub(super) fn of_osds(map: &ClusterMap, known: &Status, lost: &LostHosts) -> Vec<String> {
    let mut warnings = Vec::new();
    for (id, osd) in map.osds.iter().filter(|(id, _)| !lost.has(Daemon::Osd(**id))) {
        let Osd { address, host, .. } = osd;
        if let Some(time) = known.storage.restart_loops.get(id) {
            let cause = known.failures.get(&Daemon::Osd(*id)).map_or("its log has the cause", String::as_str);
            warnings.push(format!(
                "{id} ({address} on {host}) restarts again and again, the last {LOOP_RESTARTS} times in {}: {cause}",
                rough_duration(*time)
            ));
        }
        if !osd.up {
            warnings.push(format!("{id} ({address} on {host}) is down: {}", down_advice(map, known, *id, osd)));
        } else if known.disks.get(id).is_some_and(is_full) {
            warnings.push(format!("{id} is full and takes deletes only{}", cure_for_disk(known, *id, osd)));
        }
    }
    warnings
}

/// Returns the percentage of a disk that other programs use, if they use more of it than its OSDs do.
pub(super) fn share_of_others(known: &Status, id: OsdId) -> Option<u64> {
    let disk = known.disks.get(&id)?;
    let own = known.disks.values().filter(|other| other.disk_id == disk.disk_id).map(|other| other.held_bytes);
    let own_bytes = own.fold(0, u64::saturating_add);
    let other_bytes = disk.used_bytes.saturating_sub(own_bytes);
    // An OSD that reports no bytes has not measured its directory yet.
    (1..other_bytes).contains(&own_bytes).then(|| other_bytes.saturating_mul(100) / disk.total_bytes.max(1))
}

fn cure_for_disk(known: &Status, id: OsdId, osd: &Osd) -> String {
    kinds::cure_for_space(osd, share_of_others(known, id))
}

/// Names the daemons that have refused writes for lack of space in the last minute, although no disk is full now.
pub(super) fn of_refusals(map: &ClusterMap, known: &Status, loads: &RankLoads) -> Option<String> {
    let disks = || known.disks.iter().filter(|(id, _)| map.osds.get(id).is_some_and(|osd| osd.up));
    let osds = disks().filter(|(_, disk)| disk.has_refused_writes).map(|(id, _)| id.to_string());
    let ranks = loads.iter().filter(|(_, load)| load.has_refused_writes).map(|(rank, _)| rank.to_string());
    let daemons = names(osds.chain(ranks));
    if daemons.is_empty() || disks().any(|(_, disk)| is_full(disk)) {
        return None;
    }
    let cure = match disks().min_by_key(|(_, disk)| disk.writable_bytes) {
        Some((id, _)) => format!("; {id} has the least room{}", cure_for_disk(known, *id, &map.osds[id])),
        None => String::new(),
    };
    Some(format!("{daemons} refused writes for lack of space in the last minute{cure}"))
}

fn down_advice(map: &ClusterMap, known: &Status, id: OsdId, osd: &Osd) -> String {
    let number = id.0;
    let is_last_member = map.pgs.values().any(|pg| pg.members.contains(&id));
    let successor = map.osds_in_place_of(osd).find(|(other, info)| *other > id && info.up);
    if let Some((successor, _)) = successor.filter(|_| !is_last_member) {
        format!(
            "{successor} has started with a new directory in its place; if that is right, run `pando osd rm {number}`"
        )
    } else if let Some(failure) = known.failures.get(&Daemon::Osd(id)) {
        format!("it has exited: {failure}")
    } else if known.suspended.contains(&Daemon::Osd(id)) || known.disk_wait(id) >= MIN_REPORTED_WAIT {
        "its disk did not answer; the OSD returns by itself when the disk works".to_owned()
    } else if is_last_member {
        format!("start it, because placement groups wait for it; if its disk is lost, run `pando osd lost {number}`")
    } else if map.pgs.iter().any(|(pg_id, pg)| pg.absent.contains(&id) && map.primary(*pg_id).is_none()) {
        "start it, because it may have the newest copies that are left".to_owned()
    } else if osd.holds == Holds::Data
        && map.pgs.values().any(|pg| pg.absent.contains(&id))
        && !placement::can_replace(map, id)
    {
        format!(
            "start it, because no other OSD can take its data; if its disk is lost, run `pando osd rm {number}`, and start a new OSD that holds data on {}",
            osd.host
        )
    } else if map.pgs.values().any(|pg| pg.absent.contains(&id)) {
        let time = rough_duration(std::time::Duration::from_millis(map.setting_u64(settings::DOWN_OUT_MILLIS)));
        format!(
            "start it; after {time} other OSDs take its places, or at once after `pando osd rm {number}` if \
             its disk is lost"
        )
    } else {
        format!("it holds nothing that is needed: start it, or `pando osd rm {number}` if it is permanently gone")
    }
}

/// Names the hosts that have several copies of a placement group (R80). A cluster on one host promises nothing about
/// hosts.
pub(super) fn of_hosts(map: &ClusterMap) -> Vec<String> {
    let hosts: BTreeSet<&str> = map.osds.values().map(|osd| osd.host.as_str()).collect();
    if hosts.len() < 2 {
        return Vec::new();
    }
    // Metadata would move to any disk of a further host.
    let lacks_data_disk = map.has_kinds_of_disks() && placement::shares_hosts(map, pando_cluster_map::PoolKind::Data);
    let warning = |(host, placement::Crowding { pgs, movable })| {
        let cure = if movable < pgs && lacks_data_disk {
            "start an OSD that holds data on another host"
        } else if movable < pgs {
            "start an OSD on another host"
        } else if map.pgs.values().any(|pg| !pg.absent.is_empty()) {
            "they move to other hosts when the OSDs that are down are back or removed"
        } else {
            "they are moving to other hosts"
        };
        format!("host {host} must not fail, because it has several copies of {pgs} placement groups: {cure}")
    };
    placement::crowded_hosts(map).into_iter().map(warning).collect()
}

/// Names the disks that have far less room left than the others of their kind, and so will be the first to refuse
/// writes.
fn filling_faster(map: &ClusterMap, known: &Status, holds: Holds) -> Option<String> {
    let is_used = |id| map.osds.get(id).is_some_and(|osd| osd.up && osd.is_in_service() && osd.holds == holds);
    let used = known.disks.iter().filter(|(id, _)| is_used(*id));
    let free_percent = used
        .filter_map(|(id, disk)| Some((disk.writable_bytes.saturating_mul(100).checked_div(disk.total_bytes)?, *id)));
    let mut disks: Vec<(u64, OsdId)> = free_percent.collect();
    disks.sort_unstable();
    let (usual, _) = *disks.get(disks.len() / 2).filter(|_| !map.stores.data_in_bucket)?;
    let ahead = disks.iter().filter(|(free, _)| *free > 0 && free + UNEVEN_PERCENT <= usual);
    let ahead = names(ahead.map(|(free, id)| format!("{id} ({free} % left)")));
    (!ahead.is_empty()).then(|| {
        format!(
            "these disks fill faster than the others ({usual} % left), and limit the space that can be written: {ahead}. \
             Look for other files on them, or lower their weight"
        )
    })
}

/// Names the disks that are nearly full, fuller than the others, or too large for the rate of the scrub. They still
/// work, so the cluster counts as healthy.
pub(super) fn advice(map: &ClusterMap, known: &Status) -> Vec<String> {
    let disks = || known.disks.iter().filter(|(id, _)| map.osds.get(id).is_some_and(|osd| osd.up));
    let nearly_full = disks().filter(|(_, disk)| disk.writable_bytes > 0).filter_map(|(id, disk)| {
        let percent = disk.used_bytes.saturating_mul(100).checked_div(disk.total_bytes)?;
        (percent >= NEARLY_FULL_PERCENT)
            .then(|| format!("the disk of {id} is {percent} % full{}", cure_for_disk(known, *id, &map.osds[id])))
    });
    let mut advice: Vec<String> = nearly_full.collect();
    advice.extend(
        [Holds::All, Holds::Metadata, Holds::Data].into_iter().filter_map(|holds| filling_faster(map, known, holds)),
    );
    let interval = std::time::Duration::from_millis(map.setting_u64(settings::SCRUB_INTERVAL_MILLIS));
    let passes = disks().map(|(id, disk)| (scrub_time(map, *id, disk.held_bytes), *id));
    let slow: Vec<_> = passes.filter(|(time, _)| !interval.is_zero() && *time > interval).collect();
    if let Some((longest, _)) = slow.iter().max() {
        advice.push(format!(
            "a scrub of {} takes up to {}, and cannot finish within its interval of {}: raise `{}` or `{}`",
            names(slow.iter().map(|(_, id)| id.to_string())),
            rough_duration(*longest),
            rough_duration(interval),
            settings::SCRUB_BYTES_PER_SECOND,
            settings::SCRUB_INTERVAL_MILLIS
        ));
    }
    advice
}
