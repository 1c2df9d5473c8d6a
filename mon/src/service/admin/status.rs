//! State of the cluster, with warnings for the administrator.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use pando_cluster_map::reachability::Reporter;
use pando_cluster_map::{ClusterMap, Mon, Pg, PgState, settings};
use pando_mon_client::{Daemon, MIN_REPORTED_WAIT};
use pando_proto::ids::METADATA_POOL;
use pando_proto::{Error, OsdId, PgId, mon};

use super::space::Space;
use super::{access, health};
use crate::input::{Input, MonStates, Status};
use crate::node::Leadership;

/// Disk usage in percent from which on an OSD causes a warning.
const NEARLY_FULL_PERCENT: u64 = 85;

/// The source of `pando status`, of the console and of the metrics about the cluster.
pub(crate) struct ClusterState {
    pub map: Arc<ClusterMap>,
    pub known: Status,
    pub status: mon::GetStatusResponse,
}

impl ClusterState {
    /// Adds the knowledge of the leader to a map.
    pub async fn of(leader: &crate::mon::Mon, map: Arc<ClusterMap>) -> Result<Self, Error> {
        let known = leader.ask_node(|reply| Input::Status { reply }).await?;
        let status = status(&map, &known, *leader.leadership.borrow());
        Ok(Self { map, known, status })
    }
}

/// Returns true if an OSD refuses writes.
pub(super) fn is_full(disk: &mon::DiskUsage) -> bool {
    disk.total_bytes > 0 && disk.writable_bytes == 0
}

fn status(map: &ClusterMap, known: &Status, leadership: Leadership) -> mon::GetStatusResponse {
    let count = |state| pgs_in_state(map, state).count() as u32;
    let space = Space::of(map, &known.disks);
    let report = |daemon: Daemon| mon::StoreReport {
        daemon: daemon.to_string(),
        ..known.stores.get(&daemon).cloned().unwrap_or_default()
    };
    let ranks = map.ranks.iter().filter(|(_, rank)| rank.up);
    let database_reports: Vec<_> = ranks.map(|(id, _)| report(Daemon::Rank(*id))).collect();
    let osds = map.osds.iter().filter(|(_, osd)| osd.up);
    let bucket_reports: Vec<_> = osds.map(|(id, _)| report(Daemon::Osd(*id))).collect();
    let (advice, faults): (Vec<_>, Vec<_>) =
        database_reports.iter().chain(&bucket_reports).partition(|it| it.is_advice);
    let health = health::judge(map, known, [warnings(map, known), store_warnings(&faults)].concat());
    mon::GetStatusResponse {
        cluster_id: Bytes::copy_from_slice(&map.cluster_id),
        map_epoch: map.epoch.0,
        leader_id: leadership.leader,
        raft_term: leadership.term,
        mons: map.mons.iter().map(|(id, mon)| mon.to_proto(*id)).collect(),
        osds_up: map.osds.values().filter(|osd| osd.up).count() as u32,
        osds_total: map.osds.len() as u32,
        ranks_up: map.ranks.values().filter(|rank| rank.up).count() as u32,
        ranks_total: map.ranks.len() as u32,
        pgs_healthy: count(PgState::Healthy),
        pgs_degraded: count(PgState::Degraded),
        pgs_down: count(PgState::Down),
        total_bytes: space.held_bytes.saturating_add(space.free_bytes),
        used_bytes: space.held_bytes,
        writable_bytes: space.writable_bytes,
        sessions: map.sessions.len() as u32,
        warnings: [
            health.problems.clone(),
            disk_advice(map, known),
            store_warnings(&advice),
            access::warnings(map, &known.versions),
        ]
        .concat(),
        health: Some(health),
        feature_level: map.feature_level,
        versions: known.versions.clone(),
        stores: Some(map.stores.clone()),
        database_reports,
        bucket_reports,
        pgs_to_upload: map.pgs.keys().filter(|id| map.needs_upload(**id)).count() as u32,
        scrub: Some(known.storage.scrub.clone()),
        pools: known.storage.pools.clone(),
        voting_mons: known.mons.voters.iter().copied().collect(),
    }
}

/// Returns the placement groups in a state. Those of the metadata pool do not count while the database has the records.
fn pgs_in_state(map: &ClusterMap, state: PgState) -> impl Iterator<Item = PgId> {
    let used = map.pgs.keys().copied().filter(|id| id.pool != METADATA_POOL || !map.stores.metadata_in_database);
    used.filter(move |id| map.pg_state(*id) == state)
}

/// Returns each reported problem once, with the daemons that have it.
fn store_warnings(reports: &[&mon::StoreReport]) -> Vec<String> {
    let mut daemons: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for report in reports.iter().filter(|report| !report.problem.is_empty()) {
        daemons.entry(&report.problem).or_default().push(&report.daemon);
    }
    daemons.into_iter().map(|(problem, daemons)| format!("{}: {problem}", daemons.join(", "))).collect()
}

fn warnings(map: &ClusterMap, known: &Status) -> Vec<String> {
    let mut warnings = Vec::new();
    if !map.exists() {
        warnings.push("these mons hold no cluster: make one with `pando-mon --bootstrap`".to_owned());
        return warnings;
    }
    // The first warning becomes the verdict, so those that stop requests come first.
    pg_warnings(map, &mut warnings);
    for (reporter, osd) in &known.broken_links {
        let (one, other) = (place(map, *reporter), place(map, Reporter::Osd(*osd)));
        let waiting = pgs_without_writes(map, *reporter, *osd);
        let effect = if waiting > 0 {
            format!("; {waiting} placement groups take no writes until it works, or until another OSD has their data")
        } else {
            String::new()
        };
        warnings.push(format!(
            "{one} cannot reach {other}, though the mons reach both: check the network between them{effect}"
        ));
    }
    osd_warnings(map, known, &mut warnings);
    if known.storage.scrub.damage_count > 0 {
        warnings.push(
            "a scrub has found damaged data that it cannot repair: `pando scrub status` names the files".to_owned(),
        );
    }
    if map.stores.migration != 0 {
        warnings.push("changes wait while `pando pool migrate` copies the records".to_owned());
    }
    for (rank, info) in map.ranks.iter().filter(|(_, info)| !info.up) {
        let owns = map.subtrees.values().any(|subtree| subtree.owner == *rank);
        let rest = if let Some(failure) = known.failures.get(&Daemon::Rank(*rank)) {
            format!("it has ended: {failure}")
        } else if known.suspended.contains(&Daemon::Rank(*rank)) {
            "the mons reach it, but no client did: check the network and its --advertise address".to_owned()
        } else if owns {
            "start its pando-mds; its files wait".to_owned()
        } else {
            format!("it owns nothing: start its pando-mds, or `pando rank rm {}` if it was a mistake", rank.0)
        };
        warnings.push(format!("{rank} (last at {}) is down: {rest}", info.address));
    }
    if map.ranks.is_empty() {
        warnings.push("no metadata server has registered: start a pando-mds".to_owned());
    }
    warnings.extend(map.mons.iter().filter_map(|(id, mon)| mon_warning(*id, mon, &known.mons)));
    let degraded = pgs_in_state(map, PgState::Degraded).count();
    if degraded > 0 {
        warnings.push(format!("{degraded} placement groups have fewer copies than wanted until their OSDs are back"));
    }
    warnings
}

/// Number of placement groups that wait for the connection between two OSDs: one is the primary, the other a member.
fn pgs_without_writes(map: &ClusterMap, reporter: Reporter, osd: OsdId) -> usize {
    let Reporter::Osd(other) = reporter else { return 0 };
    let is_led_by_either = |pg: &&Pg| pg.primary().is_some_and(|primary| primary == osd || primary == other);
    let pgs = map.pgs.values().filter(is_led_by_either);
    pgs.filter(|pg| pg.members.contains(&osd) && pg.members.contains(&other)).count()
}

fn mon_warning(id: u64, mon: &Mon, states: &MonStates) -> Option<String> {
    let address = if mon.address.is_empty() { "an unknown address" } else { &mon.address };
    if mon.raft_id == 0 {
        return Some(format!("mon {id} at {address} has not joined: start it, and it joins by itself"));
    }
    if states.with_other_directory.contains(&id) {
        return Some(format!(
            "mon {id} at {address} runs with an empty data directory, and its votes do not count: start it with its old \
             directory, or, if that is lost, run `pando mon replace {id}`"
        ));
    }
    match states.unreachable.get(&id) {
        Some(Some(reason)) => return Some(format!("mon {id} at {address} takes no part: {reason}")),
        Some(None) => {
            return Some(format!(
                "mon {id} at {address} does not answer: start it, or look at the network; if its disk is lost, start it \
                 with an empty data directory and run `pando mon replace {id}`"
            ));
        }
        None => {}
    }
    let is_voter = states.voters.contains(&id);
    (!is_voter).then(|| format!("mon {id} at {address} is being brought up to date and has no vote yet"))
}

/// The name of a daemon or client, with its address if the map has one.
pub(super) fn place(map: &ClusterMap, who: Reporter) -> String {
    let address = match who {
        Reporter::Osd(osd) => map.osds.get(&osd).map(|osd| osd.address.clone()),
        Reporter::Rank(rank) => map.ranks.get(&rank).map(|rank| rank.address.clone()),
        // The description is free text from the client. It must not contain line breaks or control codes for a
        // terminal.
        Reporter::Client(client) => map.sessions.get(&client).map(|session| match session.address.as_str() {
            "" => session.description.escape_debug().to_string(),
            host => format!("{}, host {host}", session.description.escape_debug()),
        }),
    };
    address.map_or_else(|| who.to_string(), |address| format!("{who} ({address})"))
}

fn osd_warnings(map: &ClusterMap, known: &Status, warnings: &mut Vec<String>) {
    let minutes = map.setting_u64(settings::DOWN_OUT_MILLIS).div_ceil(60_000);
    for (id, osd) in &map.osds {
        if !osd.up {
            let (address, host) = (&osd.address, &osd.host);
            let places = map.pgs.values().any(|pg| pg.members.contains(id) || pg.absent.contains(id));
            let rest = if let Some(failure) = known.failures.get(&Daemon::Osd(*id)) {
                format!("it has ended: {failure}")
            } else if known.suspended.contains(&Daemon::Osd(*id)) || known.disk_wait(*id) >= MIN_REPORTED_WAIT {
                "its disk did not answer; the OSD returns by itself when the disk works".to_owned()
            } else if places {
                format!("start it; after {minutes} minutes other OSDs take its places")
            } else {
                format!("it holds nothing that is needed: start it, or `pando osd rm {}` if it is gone for good", id.0)
            };
            warnings.push(format!("{id} ({address} on {host}) is down: {rest}"));
        }
        if osd.up && known.disks.get(id).is_some_and(is_full) {
            warnings.push(format!("{id} is full and takes deletes only: add OSDs, or delete something"));
        }
    }
}

/// Names the disks that are nearly full. They still work, so the cluster counts as healthy.
fn disk_advice(map: &ClusterMap, known: &Status) -> Vec<String> {
    let advice = map.osds.iter().filter(|(_, osd)| osd.up).filter_map(|(id, _)| {
        let disk = known.disks.get(id).filter(|disk| disk.writable_bytes > 0)?;
        let percent = disk.used_bytes.saturating_mul(100).checked_div(disk.total_bytes)?;
        (percent >= NEARLY_FULL_PERCENT)
            .then(|| format!("the disk of {id} is {percent} % full: add OSDs, or delete something"))
    });
    advice.collect()
}

fn pg_warnings(map: &ClusterMap, warnings: &mut Vec<String>) {
    let waiting = map.pgs.values().filter(|pg| pg.members.is_empty()).count();
    if waiting > 0 {
        let (up, expected) = (map.osds.values().filter(|osd| osd.up).count(), map.expected_osds);
        warnings.push(format!(
            "no data can be stored yet: {up} of {expected} OSDs are up, placement groups get their members when all are"
        ));
        return;
    }
    let down: Vec<PgId> = pgs_in_state(map, PgState::Down).collect();
    if !down.is_empty() {
        let mut missing: Vec<String> = (down.iter())
            .flat_map(|id| map.pgs[id].members.iter().chain(&map.pgs[id].absent))
            .filter(|osd| !map.osds[osd].up)
            .map(ToString::to_string)
            .collect();
        missing.sort_unstable();
        missing.dedup();
        let needed =
            if missing.is_empty() { "wait for recovery".to_owned() } else { format!("start {}", missing.join(", ")) };
        warnings.push(format!("{} placement groups take no writes: {needed}", down.len()));
    }
}
