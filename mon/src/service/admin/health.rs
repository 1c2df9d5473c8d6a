//! The verdict about the cluster: long waits with their causes, and notes about work under way (R59).

use std::collections::BTreeSet;
use std::time::Duration;

use pando_cluster_map::reachability::Reporter;
use pando_cluster_map::{ClusterMap, FEATURE_LEVEL, PgState, Store};
use pando_mon_client::Awaited;
use pando_proto::{ClientId, OsdId, PgId, mon, shown};

use super::hosts::LostHosts;
use super::status::place;
use crate::copy_progress::CopyProgress;
use crate::input::Status;
use crate::progress::ReportedWait;

/// A wait of this length is a problem. A failover ends sooner, and a report of it arrives long before 10 s have passed.
const LONG_WAIT: Duration = Duration::from_secs(5);
/// A shorter wait does not explain another one.
const MIN_CAUSE_WAIT: Duration = Duration::from_secs(2);
/// While a host is lost, a shorter wait for a running daemon is taken for a part of the failover. That may need the leases
/// of the host's daemons and mounts to end.
const MAX_FAILOVER_WAIT: Duration = Duration::from_secs(60);
/// Largest number of sentences about waits.
const MAX_WAIT_PROBLEMS: usize = 8;
/// A data pool with this part of the suitable number of placement groups causes a note.
const COARSE_POOL_DIVISOR: u32 = 3;
/// Largest number of names in one sentence.
const MAX_NAMES: usize = 5;

/// Draws the verdict from the reported waits and from the other problems, which are ordered by their weight.
pub(super) fn judge(map: &ClusterMap, known: &Status, lost: &LostHosts, others: Vec<String>) -> mon::Health {
    let problems = [lost.warnings(), wait_problems(map, known, lost), others].concat();
    // The sentences contain names that other processes have chosen.
    let problems: Vec<_> = problems.iter().map(|problem| shown(problem.as_bytes())).collect();
    let verdict = match &problems[..] {
        [] => "Healthy: all daemons work, and no request waits for long.".to_owned(),
        [only] => format!("Not healthy: {only}."),
        [first, _] => format!("Not healthy: {first} (and 1 more problem)."),
        [first, rest @ ..] => format!("Not healthy: {first} (and {} more problems).", rest.len()),
    };
    let notes = [
        copy_notes(map, known.storage.copies),
        storage_notes(map, &known.storage.scrub),
        version_notes(map, &known.versions),
        Vec::from_iter(super::ranks::standby_note(map)),
    ]
    .concat();
    mon::Health { is_healthy: problems.is_empty(), verdict, problems, notes }
}

/// Returns one sentence for each cause of long waits, with its oldest wait. The oldest wait of all is first.
fn wait_problems(map: &ClusterMap, known: &Status, lost: &LostHosts) -> Vec<String> {
    // Everything waits in a cluster that has never stored anything, and another sentence says for what.
    if !map.pgs.is_empty() && map.pgs.values().all(|pg| pg.members.is_empty()) && !map.stores.metadata_in_database {
        return Vec::new();
    }
    let mut long: Vec<&ReportedWait> = known.waits.iter().filter(|wait| wait.age >= LONG_WAIT).collect();
    long.sort_by_key(|wait| std::cmp::Reverse(wait.age));
    let mut causes = BTreeSet::new();
    let mut problems = Vec::new();
    for wait in long {
        let is_for_daemon = matches!(root_cause(map, &known.waits, wait).awaited, Awaited::Subtree(_) | Awaited::Pg(_));
        let cause = match lost.first() {
            Some(host) if is_for_daemon && wait.age < MAX_FAILOVER_WAIT => format!("the failover from host {host}"),
            _ => describe_cause(map, known, wait),
        };
        if problems.len() < MAX_WAIT_PROBLEMS && causes.insert(cause.clone()) {
            let waiter = if wait.awaited == Awaited::Disk { "a request".to_owned() } else { place(map, wait.reporter) };
            problems.push(format!("{waiter} has waited {} s for {cause}", wait.age.as_secs()));
        }
    }
    problems
}

/// Follows a wait to the process that does not answer: a client may wait for a rank, which waits for a placement group,
/// one of whose OSDs waits for its disk.
fn root_cause<'w>(map: &ClusterMap, waits: &'w [ReportedWait], wait: &'w ReportedWait) -> &'w ReportedWait {
    let oldest_of = |is_awaited: &dyn Fn(Reporter) -> bool| {
        let of_awaited = waits.iter().filter(|other| is_awaited(other.reporter) && other.age >= MIN_CAUSE_WAIT);
        of_awaited.max_by_key(|other| other.age)
    };
    let mut wait = wait;
    if let Awaited::Subtree(subtree) = wait.awaited
        && let Some((owner, _)) = map.successor(subtree).and_then(|id| map.owner(id))
    {
        wait = oldest_of(&|reporter| reporter == Reporter::Rank(owner)).unwrap_or(wait);
    }
    if let Awaited::Client(holder) = wait.awaited {
        wait = storage_wait_of(holder, waits).unwrap_or(wait);
    }
    if let Awaited::Pg(id) = wait.awaited
        && let Some(pg) = map.pgs.get(&id)
    {
        let has_copy = |reporter| pg.members.iter().chain(&pg.joining).any(|osd| reporter == Reporter::Osd(*osd));
        wait = oldest_of(&has_copy).unwrap_or(wait);
    }
    wait
}

/// Returns the wait of a client for OSDs. Such a client cannot store its data, and so cannot return its leases.
pub(super) fn storage_wait_of(client: ClientId, waits: &[ReportedWait]) -> Option<&ReportedWait> {
    let own = waits.iter().filter(|wait| wait.reporter == Reporter::Client(client));
    own.filter(|wait| matches!(wait.awaited, Awaited::Pg(_)) && wait.age >= MIN_CAUSE_WAIT).max_by_key(|wait| wait.age)
}

/// Describes the root cause of a wait.
pub(super) fn describe_cause(map: &ClusterMap, known: &Status, wait: &ReportedWait) -> String {
    let wait = root_cause(map, &known.waits, wait);
    match wait.awaited {
        Awaited::Disk => format!("the disk of {}, which completes nothing: check that disk", place(map, wait.reporter)),
        Awaited::Pg(id) => describe_pg(map, known, id),
        Awaited::Subtree(subtree) => match map.successor(subtree).and_then(|id| map.owner(id)) {
            Some((owner, _)) => {
                format!("{}, which does not answer: check its log, and the network", place(map, Reporter::Rank(owner)))
            }
            None => "a subtree that no running rank owns: start a pando-mds".to_owned(),
        },
        Awaited::Client(client) => format!(
            "{}, which does not return a lease: check that machine, or run `pando session evict {}`",
            place(map, Reporter::Client(client)),
            client.0
        ),
        Awaited::OpenFiles(client) => format!(
            "{}, which has not named its open files: if that program has exited, run `pando session evict {}`",
            place(map, Reporter::Client(client)),
            client.0
        ),
        Awaited::Database => format!("the database {}: check its server", Store::of_metadata(&map.stores)),
    }
}

fn describe_pg(map: &ClusterMap, known: &Status, id: PgId) -> String {
    let Some((primary, _)) = map.primary(id).filter(|_| map.pg_state(id) != PgState::Down) else {
        return "placement groups with too few running OSDs".to_owned();
    };
    let primary = place(map, Reporter::Osd(primary));
    let pg = map.pgs.get(&id);
    let is_full = |osd: &&OsdId| known.disks.get(*osd).is_some_and(|it| it.total_bytes > 0 && it.writable_bytes == 0);
    if pg.is_some_and(|pg| pg.is_shared) {
        format!("{primary} or its bucket {}: check the log of the OSD", map.stores.bucket)
    } else if let Some(full) = pg.and_then(|pg| pg.members.iter().find(is_full)) {
        format!("{}, whose disk is full: check its log, and free some space there", place(map, Reporter::Osd(*full)))
    } else {
        format!("{primary}, which does not answer: check its log, and the network")
    }
}

/// Describes drains and recovery.
fn copy_notes(map: &ClusterMap, progress: CopyProgress) -> Vec<String> {
    let mut notes = Vec::new();
    for (id, _) in map.osds.iter().filter(|(_, osd)| osd.draining) {
        notes.push(match map.pgs_of_osd(*id).len() {
            0 => format!("{id} is drained: stop it, and run `pando osd rm {}`", id.0),
            left => format!("{id} is being drained: {left} placement groups are left"),
        });
    }
    for (rank, _) in map.ranks.iter().filter(|(_, info)| info.draining) {
        notes.push(match map.subtrees.values().filter(|subtree| subtree.owner == *rank).count() {
            0 => format!("{rank} is drained: it can be stopped"),
            left => format!("{rank} is being drained: {left} subtrees are left"),
        });
    }
    // Nothing is copied from a primary that is down.
    let served = || map.pgs.iter().filter(|(id, _)| map.primary(**id).is_some()).map(|(_, pg)| pg);
    let copying = served().filter(|pg| !pg.joining.is_empty()).count();
    if copying > 0 {
        let targets: BTreeSet<_> = served().flat_map(|pg| &pg.joining).collect();
        let targets = names(targets.iter().map(ToString::to_string));
        let CopyProgress { done, remaining, time_left } = progress;
        let time =
            time_left.map_or_else(String::new, |time| format!(", about {} left", pando_rpc::rough_duration(time)));
        notes.push(format!(
            "recovery: {copying} placement groups are being copied to {targets}; {done} of {} copies are done{time}",
            done + remaining
        ));
    }
    notes
}

/// Names repairs, and a data pool that is too coarse for the OSDs.
fn storage_notes(map: &ClusterMap, scrub: &mon::ScrubReport) -> Vec<String> {
    let mut notes = Vec::new();
    if scrub.repaired_copies > 0 {
        let copies = scrub.repaired_copies;
        notes.push(format!(
            "the last scrub has repaired damaged copies ({copies}): the logs of the OSDs name the disks"
        ));
    }
    let present = map.pools.get(&map.data_pool()).map_or(u32::MAX, |pool| pool.pg_count);
    if !map.stores.data_in_bucket && present <= map.suitable_pg_count() / COARSE_POOL_DIVISOR {
        notes.push(format!("{present} placement groups cannot fill these OSDs evenly: run `pando pool grow`"));
    }
    notes
}

/// Names the daemons that keep the feature level down, and the clients that lack features of the cluster (R56).
fn version_notes(map: &ClusterMap, versions: &[mon::DaemonVersion]) -> Vec<String> {
    let mut notes = Vec::new();
    let is_older =
        |daemon: &&mon::DaemonVersion| daemon.version.as_ref().is_none_or(|it| it.feature_level < FEATURE_LEVEL);
    let older = names(versions.iter().filter(is_older).map(|daemon| daemon.daemon.clone()));
    if map.feature_level < FEATURE_LEVEL && !older.is_empty() {
        notes.push(format!("new features are off until these daemons run the new version, or are removed: {older}"));
    }
    let clients = map.sessions.iter().filter(|(_, it)| !it.is_of_rank() && it.feature_level < map.feature_level);
    let older = names(clients.map(|(id, _)| place(map, Reporter::Client(*id))));
    if !older.is_empty() {
        notes.push(format!("these clients are older than the cluster, or connected before its update: {older}"));
    }
    notes
}

/// Joins the first few names, and counts the rest.
pub(super) fn names(mut all: impl Iterator<Item = String>) -> String {
    let first: Vec<String> = all.by_ref().take(MAX_NAMES).collect();
    match all.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

#[cfg(test)]
mod tests;
