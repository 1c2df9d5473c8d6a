//! The summary of the present activity, for `pando top` and the console.

use std::collections::BTreeMap;
use std::time::Duration;

use pando_cluster_map::{ClusterMap, Osd, Subtree, balancer, settings};
use pando_mon_client::Daemon;
use pando_proto::ids::hex_id;
use pando_proto::{OsdId, Rank, SubtreeId, mon, shown};

use super::clients;
use super::status::{ClusterState, is_full};
use crate::input::Status;
use crate::mon::Mon;
use crate::observer::{Observer, short_text, subtree_text};
use crate::progress::SLOW_DISK_WAIT;

pub(super) type RankLoads = BTreeMap<Rank, mon::RankLoad>;

pub(super) fn summarize(
    leader: &Mon,
    ClusterState { map, known, status, directories, mirrors, .. }: ClusterState,
    loads: Vec<mon::RankLoadOf>,
    request: mon::GetActivityRequest,
) -> mon::GetActivityResponse {
    let now = leader.clock.boottime();
    let mut observer = leader.observer.lock();
    observer.expire(&map, now);
    let loads = current_loads(&map, loads);
    let ranks = list_ranks(&map, &observer, &loads);
    let health = status.health.unwrap_or_default();
    let warnings = status.warnings.iter().filter(|warning| !health.problems.contains(warning));
    let floods = ranks.iter().filter_map(|rank| clients::describe_flood(&map, &observer.recent, rank));
    let data_pool = if map.stores.data_in_bucket { None } else { map.pools.get(&map.data_pool()) };
    mon::GetActivityResponse {
        at_millis: leader.wall_millis(),
        cluster_id: hex_id(&map.cluster_id),
        leader: status.leader_id,
        advice: floods.chain(warnings.map(|warning| shown(warning.as_bytes()))).collect(),
        health: Some(health),
        traffic: observer.recent.traffic(),
        ranks,
        osds: map.osds.iter().map(|(id, osd)| describe_osd(*id, osd, &known, &observer)).collect(),
        subtrees: list_subtrees(&map, &observer, &loads, request.subtrees as usize),
        clients: clients::list(&map, &observer.recent, request.clients as usize),
        client_count: map.sessions.values().filter(|session| !session.is_of_rank()).count() as u32,
        waits: clients::open_waits(&map, &observer.recent, &known),
        tasks: observer.tasks.update(&map, &known.storage, now),
        pools: status.pools,
        saved_bytes: status.saved_bytes,
        used_bytes: status.used_bytes,
        writable_bytes: status.writable_bytes,
        total_bytes: if map.stores.data_in_bucket { 0 } else { status.total_bytes },
        copies: data_pool.map_or(0, |pool| pool.size),
        omitted_directories: directories.len().saturating_sub(super::directories::MAX_DIRECTORIES) as u32,
        directories: super::directories::largest(directories),
        mirrors: mirrors.into_iter().take(super::directories::MAX_DIRECTORIES).map(|end| end.report).collect(),
    }
}

/// Leaves out the last reports of ranks that are down or silent.
pub(super) fn current_loads(map: &ClusterMap, loads: Vec<mon::RankLoadOf>) -> RankLoads {
    let lease_millis = map.setting_u64(settings::LEASE_MILLIS);
    let is_up = |rank| map.ranks.get(&Rank(rank)).is_some_and(|rank| rank.up);
    let current = loads.into_iter().filter(|report| report.age_millis < lease_millis && is_up(report.rank));
    current.filter_map(|report| Some((Rank(report.rank), report.load?))).collect()
}

fn list_ranks(map: &ClusterMap, observer: &Observer, loads: &RankLoads) -> Vec<mon::RankActivity> {
    let mut counts: BTreeMap<Rank, u32> = BTreeMap::new();
    for subtree in map.subtrees.values() {
        *counts.entry(subtree.owner).or_default() += 1;
    }
    let ranks = map.ranks.iter().map(|(rank, info)| {
        let reports = observer.recent.of(Daemon::Rank(*rank));
        mon::RankActivity {
            rank: rank.0,
            address: short_text(&info.address),
            is_up: info.up,
            is_draining: info.draining,
            subtrees: counts.get(rank).copied().unwrap_or(0),
            busy_permille: loads.get(rank).map(|load| load.busy_permille),
            traffic: reports.map(|reports| reports.traffic()),
            waits: reports.map(|reports| reports.waits()),
            cache: reports.and_then(|reports| reports.last()?.cache),
            http_address: observer.http_addresses.get(&rank.to_string()).cloned().unwrap_or_default(),
        }
    });
    ranks.collect()
}

fn describe_osd(id: OsdId, osd: &Osd, known: &Status, observer: &Observer) -> mon::OsdActivity {
    let disk = known.disks.get(&id).filter(|_| osd.up);
    let disk_wait = known.disk_wait(id);
    let state = if disk_wait >= SLOW_DISK_WAIT {
        "hanging"
    } else if !osd.up {
        "down"
    } else if disk.is_some_and(is_full) {
        "full"
    } else if osd.draining {
        "draining"
    } else {
        "up"
    };
    mon::OsdActivity {
        id: id.0,
        host: short_text(&osd.host),
        state: state.to_owned(),
        holds: osd.holds.to_string(),
        total_bytes: disk.map_or(osd.total_bytes, |disk| disk.total_bytes),
        used_bytes: disk.map(|disk| disk.used_bytes),
        writable_bytes: disk.map(|disk| disk.writable_bytes),
        seconds_until_full: known.storage.disks_full_in.get(&id).filter(|_| osd.up).map(Duration::as_secs),
        disk_wait_millis: disk_wait.as_millis() as u64,
        traffic: observer.recent.of(Daemon::Osd(id)).map(|reports| reports.traffic()),
        http_address: observer.http_addresses.get(&id.to_string()).cloned().unwrap_or_default(),
    }
}

/// Lists the busiest subtrees.
fn list_subtrees(map: &ClusterMap, observer: &Observer, loads: &RankLoads, limit: usize) -> Vec<mon::SubtreeActivity> {
    if limit == 0 {
        return Vec::new();
    }
    let reported: BTreeMap<(Rank, u64), &mon::SubtreeLoad> =
        loads.iter().flat_map(|(rank, load)| load.subtrees.iter().map(|load| ((*rank, load.subtree), load))).collect();
    let describe = |(id, subtree): (&SubtreeId, &Subtree)| {
        let load = reported.get(&(subtree.owner, id.0));
        let last_move =
            observer.moves.get(id).filter(|it| it.move_id == subtree.last_move && subtree.taken_from.is_none());
        mon::SubtreeActivity {
            id: id.0,
            path: String::new(),
            rank: subtree.owner.0,
            // The average of an idle subtree never reaches 0.
            ops_per_s: load.map_or(0.0, |load| (load.ops_per_s * 10.0).round() / 10.0),
            busy_permille: load.map_or(0, |load| load.busy_permille),
            pin: balancer::pinned_to(map, *id).map(|rank| rank.0),
            moving_to: (subtree.move_id != 0).then_some(subtree.moving_to.0),
            pause_micros: last_move.map(|finished| finished.pause_micros),
            taken_from: subtree
                .taken_from
                .filter(|rank| map.ranks.get(rank).is_some_and(|it| !it.up))
                .map(|rank| rank.0),
        }
    };
    let mut subtrees: Vec<_> = map.subtrees.iter().map(describe).collect();
    subtrees.sort_by(|one, other| other.ops_per_s.total_cmp(&one.ops_per_s));
    subtrees.truncate(limit);
    for subtree in &mut subtrees {
        subtree.path = subtree_text(map, SubtreeId(subtree.id));
    }
    subtrees
}
