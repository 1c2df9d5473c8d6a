//! State of the cluster, with warnings for the administrator.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use pando_cluster_map::reachability::Reporter;
use pando_cluster_map::{ClusterMap, Mon, Pg, PgState, placement};
use pando_mon_client::Daemon;
use pando_proto::{Error, OsdId, PgId, mon};

use super::hosts::{self, LostHosts};
use super::mirrors::{self, MirrorEnd};
use super::schedules::{self, Schedules};
use super::space::{self, Space};
use super::{access, activity, directories, health, jobs, kinds, osd_warnings, ranks};
use crate::input::{Input, MonStates, Status};
use crate::node::Leadership;

/// The source of `pando status`, of the console and of the metrics about the cluster.
pub(crate) struct ClusterState {
    pub map: Arc<ClusterMap>,
    pub known: Status,
    pub status: mon::GetStatusResponse,
    /// The directories that have a quota or a trash, or are tracked.
    pub directories: Vec<mon::DirectoryUsage>,
    pub schedules: Schedules,
    pub mirrors: Vec<MirrorEnd>,
}

impl ClusterState {
    /// Adds the knowledge of the leader to a map.
    pub async fn of(leader: &crate::mon::Mon, map: Arc<ClusterMap>) -> Result<Self, Error> {
        let known = leader.ask_node(|reply| Input::Status { reply }).await?;
        let loads = activity::current_loads(&map, leader.ask_node(|reply| Input::Loads { reply }).await?);
        let directories = directories::list(&map, &loads);
        let now = leader.clock.wall_nanos();
        let schedules = schedules::judge(&map, &known, now);
        let mirrors = mirrors::list(&map, now);
        let problems = [
            Vec::from_iter(osd_warnings::of_refusals(&map, &known, &loads)),
            schedules::problems(&map, &schedules),
            mirrors::problems(&mirrors),
        ];
        let jobs = jobs::summarize(&map, &loads);
        let mut status = status(&map, &known, &directories, problems.concat(), jobs, *leader.leadership.borrow());
        status.warnings.extend(directories::advice(&map, &directories, now));
        status.warnings.extend(mirrors::advice(&mirrors));
        Ok(Self { map, known, status, directories, schedules, mirrors })
    }
}

/// Returns true if an OSD refuses writes.
pub(super) fn is_full(disk: &mon::DiskUsage) -> bool {
    disk.total_bytes > 0 && disk.writable_bytes == 0
}

fn status(
    map: &ClusterMap,
    known: &Status,
    directories: &[mon::DirectoryUsage],
    further_problems: Vec<String>,
    jobs: Vec<mon::JobReport>,
    leadership: Leadership,
) -> mon::GetStatusResponse {
    let count = |state| pgs_in_state(map, state).count() as u32;
    let space = Space::of(map, &known.disks);
    let misplaced = kinds::misplacements(map);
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
    let large_trashes = directories::of_large_trashes(map, &space, directories);
    let hosts = hosts::list(map, known);
    let lost = LostHosts::among(&hosts, known);
    let problems = [
        warnings(map, known, &lost, large_trashes),
        store_warnings(&faults),
        further_problems,
        jobs::problems(map, &jobs),
    ];
    let mut health = health::judge(map, known, &lost, problems.concat());
    health.notes.extend(hosts::note_about_mons(map, &hosts));
    mon::GetStatusResponse {
        hosts,
        expiries: directories::expiries(map),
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
            osd_warnings::advice(map, known),
            kinds::advice(map, &misplaced),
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
        pools: known.storage.pools.iter().map(|pool| space::of_pool(map, &known.disks, pool)).collect(),
        saved_bytes: known.disks.values().map(|disk| disk.saved_bytes).fold(0, u64::saturating_add),
        misplaced_copies: misplaced.values().map(|copies| copies.count() as u32).sum(),
        jobs,
        osds_filled_by_others: (known.disks.iter())
            .filter(|(id, disk)| is_full(disk) && osd_warnings::share_of_others(known, **id).is_some())
            .map(|(id, _)| id.0)
            .collect(),
        voting_mons: known.mons.voters.iter().copied().collect(),
    }
}

/// Returns the placement groups in a state. Those of the metadata pool do not count while the database has the records.
pub(super) fn pgs_in_state(map: &ClusterMap, state: PgState) -> impl Iterator<Item = PgId> {
    placement::used_pgs(map).map(|(id, _)| id).filter(move |id| map.pg_state(*id) == state)
}

/// Returns each reported problem once, with the daemons that have it.
fn store_warnings(reports: &[&mon::StoreReport]) -> Vec<String> {
    let mut daemons: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for report in reports.iter().filter(|report| !report.problem.is_empty()) {
        daemons.entry(&report.problem).or_default().push(&report.daemon);
    }
    daemons.into_iter().map(|(problem, daemons)| format!("{}: {problem}", daemons.join(", "))).collect()
}

fn warnings(map: &ClusterMap, known: &Status, lost: &LostHosts, large_trashes: Option<String>) -> Vec<String> {
    let mut warnings = Vec::new();
    if !map.exists() {
        warnings.push("these mons hold no cluster: make one with `pando-mon --bootstrap`".to_owned());
        return warnings;
    }
    // The first warning becomes the verdict, so those that stop requests come first.
    warnings.extend(osd_warnings::of_pgs(map, &known.storage.scrub.damage));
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
    warnings.extend(large_trashes);
    warnings.extend(osd_warnings::of_osds(map, known, lost));
    warnings.extend(osd_warnings::of_losses(map));
    if known.storage.scrub.damage_count > 0 {
        warnings.push(
            "a scrub has found damaged data that it cannot repair: `pando scrub status` names the files".to_owned(),
        );
    }
    if map.stores.migration != 0 {
        warnings.push("changes wait while `pando pool migrate` copies the records".to_owned());
    }
    warnings.extend(ranks::warnings(map, known, lost));
    if map.ranks.is_empty() {
        warnings.push("no metadata server has registered: start a pando-mds".to_owned());
    }
    let other_mons = map.mons.iter().filter(|(id, _)| !lost.has_mon(**id));
    warnings.extend(other_mons.filter_map(|(id, mon)| mon_warning(*id, mon, &known.mons)));
    let degraded = pgs_in_state(map, PgState::Degraded).count();
    if degraded > 0 {
        let further = kinds::further_osds(map, pgs_in_state(map, PgState::Degraded));
        let end = if map.pgs.values().any(|pg| !pg.absent.is_empty()) {
            "their OSDs are back".to_owned()
        } else if map.pgs.values().any(|pg| !pg.joining.is_empty()) {
            "they have been copied".to_owned()
        } else {
            let missing = hosts::missing(map).map(|missing| format!("; {missing}"));
            format!("{further} are started{}", missing.unwrap_or_default())
        };
        warnings.push(format!("{degraded} placement groups have fewer copies than wanted until {end}"));
    }
    warnings.extend(osd_warnings::of_hosts(map));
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
                "mon {id} at {address} does not answer: start it, or check the network; if its disk is lost, start it \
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
