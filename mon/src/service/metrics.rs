//! The pages of a mon for Prometheus: its metrics, and the list of the daemons that have some.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::routing::get;
use axum::{Extension, Json, Router};
use pando_cluster_map::mirrors::Role;
use pando_metrics::{Scrape, check_viewer};
use pando_mon_client::Awaited;
use pando_proto::mon::admin_service_server::AdminService as _;
use pando_proto::mon::{DirectoryUsage, GetActivityRequest, JobReport};
use pando_proto::{OsdId, Rank, SubtreeId};
use pando_rpc::{HttpCaller, HttpRefusal};
use serde_json::{Value, json};

use super::admin::{Admin, ClusterState};
use crate::mon::Mon;

pub(super) fn routes() -> Router<Arc<Mon>> {
    Router::new().route("/metrics", get(scrape)).route("/targets", get(list_targets))
}

/// Lists the ranks and OSDs for `http_sd_configs`. After an error, Prometheus keeps its last list.
async fn list_targets(
    State(mon): State<Arc<Mon>>,
    Extension(caller): Extension<HttpCaller>,
) -> Result<Json<Value>, HttpRefusal> {
    check_viewer(&caller, &mon.map.borrow().access)?;
    let activity = Admin(mon).get_activity(tonic::Request::new(GetActivityRequest::default())).await?.into_inner();
    let ranks = activity.ranks.into_iter().map(|rank| (Rank(rank.rank).to_string(), rank.http_address));
    let osds = activity.osds.into_iter().map(|osd| (OsdId(osd.id).to_string(), osd.http_address));
    let targets = ranks.chain(osds).filter(|(_, address)| !address.is_empty());
    Ok(Json(targets.map(|(name, address)| json!({"targets": [address], "labels": {"instance": name}})).collect()))
}

async fn scrape(State(mon): State<Arc<Mon>>, Extension(caller): Extension<HttpCaller>) -> Result<Scrape, HttpRefusal> {
    let map = Arc::clone(&mon.map.borrow());
    check_viewer(&caller, &map.access)?;
    let leadership = *mon.leadership.borrow();
    let mut scrape = mon.metrics.scrape();
    scrape.value("raft_has_leader", "1 if the mon knows a leader.", (leadership.leader != 0).into());
    scrape.value("raft_is_leader", "1 if the mon leads.", mon.is_leader().into());
    scrape.value("raft_term", "The term of the Raft group.", leadership.term as f64);
    scrape.value("map_epoch", "The epoch of the mon's cluster map.", map.epoch.0 as f64);
    // A leader without a quorum resigns within a second, so these figures are never old.
    if mon.is_leader()
        && let Ok(state) = ClusterState::of(&mon, map).await
    {
        scrape.part = "cluster";
        add_health(&mut scrape, &state);
        add_storage(&mut scrape, &state);
        add_directories(&mut scrape, &state);
        add_schedules(&mut scrape, &state);
        add_mirrors(&mut scrape, &state);
        add_jobs(&mut scrape, &state);
    }
    Ok(scrape)
}

fn add_health(scrape: &mut Scrape, ClusterState { map, known, status, .. }: &ClusterState) {
    let is_healthy = status.health.as_ref().is_some_and(|health| health.is_healthy);
    scrape.value("healthy", "1 if `pando health` finds no problem.", is_healthy.into());
    scrape.value("sessions", "Sessions of clients and ranks.", status.sessions.into());
    scrape.value("subtrees", "Subtrees.", map.subtrees.len() as f64);

    let takes_part = |id| known.mons.voters.contains(id) && !known.mons.unreachable.contains_key(id);
    let mons = map.mons.keys().map(|id| (format!("mon.{id}"), takes_part(id).into()));
    let osds = map.osds.iter().map(|(id, osd)| (id.to_string(), osd.up.into()));
    let ranks = map.ranks.iter().map(|(id, rank)| (id.to_string(), rank.up.into()));
    scrape.values("daemon_up", "1 if the daemon takes part in the cluster.", "daemon", mons.chain(osds).chain(ranks));

    let mut longest = ["disk", "placement_group", "subtree", "client", "database"].map(|cause| (cause, 0.0));
    for wait in &known.waits {
        let [disk, pg, subtree, client, database] = &mut longest;
        let (_, seconds) = match wait.awaited {
            Awaited::Disk => disk,
            Awaited::Pg(_) => pg,
            Awaited::Subtree(_) => subtree,
            Awaited::Client(_) | Awaited::OpenFiles(_) => client,
            Awaited::Database => database,
        };
        *seconds = wait.age.as_secs_f64().max(*seconds);
    }
    scrape.values("longest_wait_seconds", "Age of the oldest request that waits now.", "cause", longest);

    let ends =
        status.versions.iter().filter_map(|it| Some((&it.daemon, it.version.as_ref()?.credential_expires as f64)));
    let help = "Time at which the credential of the daemon expires.";
    scrape.values("credential_expiry_timestamp_seconds", help, "daemon", ends.filter(|(_, end)| *end > 0.0));
    let due = status.versions.iter().filter_map(|it| {
        let version = it.version.as_ref().filter(|version| version.credential_expires > 0)?;
        Some((&it.daemon, pando_proto::access::reported_due(version.credential_due, version.credential_expires) as f64))
    });
    let help = "Time from which the renewal of the credential of the daemon is overdue.";
    scrape.values("credential_due_timestamp_seconds", help, "daemon", due);
}

fn add_storage(scrape: &mut Scrape, ClusterState { known, status, .. }: &ClusterState) {
    let pgs = [("healthy", status.pgs_healthy), ("degraded", status.pgs_degraded), ("down", status.pgs_down)];
    scrape.values("pgs", "Placement groups.", "state", pgs.map(|(state, count)| (state, count.into())));
    let full_in =
        status.pools.iter().map(|pool| (&pool.name, pool.seconds_until_full.map_or(f64::INFINITY, |it| it as f64)));
    scrape.values("pool_until_full_seconds", "Time until the pool is full, at the present rate.", "pool", full_in);
    let writable = status.pools.iter().filter_map(|pool| Some((&pool.name, pool.writable_bytes? as f64)));
    scrape.values("pool_writable_bytes", "Bytes that fit into a pool with disks of its own.", "pool", writable);
    let scrub = &known.storage.scrub;
    for (name, help, value) in [
        ("used_bytes", "Space that all copies take.", status.used_bytes),
        ("writable_bytes", "Bytes of files that fit until the first disk is full.", status.writable_bytes),
        ("compression_saved_bytes", "Space that compression saves on all disks.", status.saved_bytes),
        ("misplaced_copies", "Copies of placement groups on the wrong kind of disk.", status.misplaced_copies.into()),
        ("recovery_remaining_copies", "Copies of placement groups to make.", known.storage.copies.remaining as u64),
        ("scrub_due_pgs", "Placement groups that wait for a scrub.", scrub.due_pgs.into()),
        ("scrub_repaired_copies", "Copies that the last scrubs have repaired.", scrub.repaired_copies),
        ("scrub_damaged_parts", "Objects and ranges of records that cannot be repaired.", scrub.damage_count),
    ] {
        scrape.value(name, help, value as f64);
    }
    if scrub.oldest_finished_at != 0 {
        let help = "Time at which the least recently scrubbed placement group finished its scrub.";
        scrape.value("scrub_oldest_timestamp_seconds", help, scrub.oldest_finished_at as f64 / 1e9);
    }
}

fn add_schedules(scrape: &mut Scrape, ClusterState { schedules, .. }: &ClusterState) {
    let failing = schedules.iter().map(|(subtree, failure)| (*subtree, failure.is_some().into()));
    scrape.values("schedule_failing", "1 if a snapshot of the schedule is overdue.", "subtree", failing);
}

fn add_mirrors(scrape: &mut Scrape, ClusterState { mirrors, .. }: &ClusterState) {
    // Both ends of a mirror may be in this cluster.
    let mut times = BTreeMap::new();
    let mut failing = BTreeMap::new();
    for report in mirrors.iter().map(|end| &end.report).filter(|report| report.role != Role::Promoted.to_string()) {
        times.insert(&report.id, report.state_millis as f64 / 1e3);
        let is_failing = failing.entry(&report.id).or_insert(0.0);
        *is_failing = f64::from(report.is_failing).max(*is_failing);
    }
    let help = "Time of the last complete state of the mirror, or the start of its first round.";
    scrape.values("mirror_state_timestamp_seconds", help, "mirror", times);
    scrape.values("mirror_failing", "1 if `pando health` names the mirror.", "mirror", failing);
}

/// Adds the status of the background jobs. The label is `name`, because Prometheus sets `job` itself.
fn add_jobs(scrape: &mut Scrape, ClusterState { status, .. }: &ClusterState) {
    let mut add = |name: &str, help: &str, figure: fn(&JobReport) -> f64| {
        scrape.values(name, help, "name", status.jobs.iter().map(|job| (&job.name, figure(job))));
    };
    add("job_last_pass_timestamp_seconds", "Time at which the last complete pass finished; 0 if never.", |job| {
        job.last_pass_at as f64 / 1e9
    });
    add("job_last_error_timestamp_seconds", "Time of the last error; 0 if never.", |job| {
        job.last_error_at as f64 / 1e9
    });
    add("job_overdue", "1 if the passes of the background job hang or keep failing.", |job| job.is_overdue.into());
}

/// Adds the figures of quotas and trashes. Metrics contain no names of directories.
fn add_directories(scrape: &mut Scrape, ClusterState { map, directories, .. }: &ClusterState) {
    let mut add = |name: &str, help: &str, figure: fn(&DirectoryUsage) -> Option<f64>| {
        let values = directories.iter().filter_map(|it| Some((SubtreeId(it.subtree), figure(it)?)));
        scrape.values(name, help, "subtree", values);
    };
    add("directory_bytes", "Sum of the sizes of the files below a counted directory.", |it| {
        Some(it.usage?.bytes as f64)
    });
    add("directory_files", "Files and directories below a counted directory.", |it| Some(it.usage?.inodes() as f64));
    add("quota_bytes_ratio", "Used part of the quota for bytes.", |it| it.quota?.shares(&it.usage?)[0]);
    add("quota_files_ratio", "Used part of the quota for files.", |it| it.quota?.shares(&it.usage?)[1]);
    add("snapshot_bytes", "Bytes that the snapshots in and below a counted directory hold.", |it| {
        it.usage.map(|_| it.snapshot_bytes as f64)
    });
    add("unnamed_bytes", "Bytes of the open files without a name below a counted directory.", |it| {
        Some(it.usage?.unnamed_bytes as f64)
    });
    add("trash_bytes", "Bytes of the files in a trash.", |it| (it.trash_seconds > 0).then_some(it.trash_bytes as f64));
    add("trash_entries", "Removed names in a trash.", |it| (it.trash_seconds > 0).then_some(it.trash_entries as f64));
    if let Some(trash) = &map.trash {
        let help = "Last time at which entries of the trash were deleted early, because space was low; 0 if never.";
        scrape.value("trash_dropped_timestamp_seconds", help, trash.dropped_at as f64 / 1e9);
    }
}
