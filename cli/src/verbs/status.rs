//! `pando status`. JSON: `cluster_id` (hex), `map_epoch`, `leader`, `mons` (with `id` and `address`), `osds_up`,
//! `osds_total`, `ranks_up`, `ranks_total`, `pgs_healthy`, `pgs_degraded`, `pgs_down`, `total_bytes`, `used_bytes`
//! (with all copies), `writable_bytes` (of files), `saved_bytes` (by compression), `misplaced_copies` (on the wrong kind of
//! disk), `sessions`, `warnings`, `metadata_store`, `data_store`,
//! `replicas` (the copies on the disks of the OSDs; null if all is in external stores),
//! `database_copies` (null without a database), `pgs_to_upload`, `bucket_reads` and `bucket_writes` (requests of all running OSDs),
//! `health` (as `pando health` prints it), `feature_level`, `versions` (with `daemon`, and with `version` and
//! `feature_level`, which are null if the daemon has reported none), `scrub` (as the last object of `pando scrub status`),
//! `pools` (with `name` and `seconds_until_full`, which is null if the pool is not filling), `jobs` (with `name`, `last_pass`,
//! `last_error`, `last_error_time`, which are null if there was none, and `overdue`), `expiry_rules` (with `path`, `rule` in
//! words, and `obstacle`, which is null if the rule acts).

use std::time::Duration;

use pando_cluster_map::Store;
use pando_proto::Epoch;
use pando_proto::ids::{METADATA_POOL, hex_id};
use pando_proto::mon::{DaemonVersion, ExpiryReport, GetStatusResponse, JobReport, PoolOutlook, StoreReport};
use serde_json::json;

use crate::failure::Result;
use crate::output::{self, bytes_text};
use crate::session::Session;
use crate::verbs::scrub;

/// The expiry rules that the text names.
const MAX_SHOWN_RULES: usize = 5;

pub async fn run(session: &Session) -> Result<()> {
    let mut status = session.admin()?.status().await?;
    if let Some(own) = session.net()?.identity() {
        status.warnings.extend(pando_rpc::tls::expiry_warning(&own.name, own.due, own.expires));
    }
    // All pools on the OSDs have the same size.
    let map = session.mon()?.get_map(Epoch(0)).await?;
    let replicas = map.pools.get(&METADATA_POOL).map_or(0, |pool| pool.size);
    if session.json { json_line(&status, replicas) } else { text(session, &status, replicas) }
}

fn json_line(status: &GetStatusResponse, replicas: u32) -> Result<()> {
    let mons: Vec<_> = status.mons.iter().map(|mon| json!({"id": mon.id, "address": mon.address})).collect();
    let stores = status.stores.clone().unwrap_or_default();
    let uses_disks = [Store::of_metadata(&stores), Store::of_data(&stores)].contains(&Store::Osds);
    output::object(json!({
        "cluster_id": hex_id(&status.cluster_id),
        "map_epoch": status.map_epoch,
        "leader": status.leader_id,
        "mons": mons,
        "osds_up": status.osds_up,
        "osds_total": status.osds_total,
        "ranks_up": status.ranks_up,
        "ranks_total": status.ranks_total,
        "pgs_healthy": status.pgs_healthy,
        "pgs_degraded": status.pgs_degraded,
        "pgs_down": status.pgs_down,
        "total_bytes": status.total_bytes,
        "used_bytes": status.used_bytes,
        "writable_bytes": status.writable_bytes,
        "saved_bytes": status.saved_bytes,
        "misplaced_copies": status.misplaced_copies,
        "sessions": status.sessions,
        "warnings": status.warnings,
        "metadata_store": Store::of_metadata(&stores).to_string(),
        "data_store": Store::of_data(&stores).to_string(),
        "replicas": uses_disks.then_some(replicas),
        "database_copies": database(status).map(|report| report.copies),
        "pgs_to_upload": status.pgs_to_upload,
        "bucket_reads": status.bucket_reports.iter().map(|report| report.reads).sum::<u64>(),
        "bucket_writes": status.bucket_reports.iter().map(|report| report.writes).sum::<u64>(),
        "health": status.health,
        "scrub": status.scrub.as_ref().map(scrub::to_json),
        "pools": status.pools.iter().map(|pool| json!({"name": pool.name, "seconds_until_full": pool.seconds_until_full})).collect::<Vec<_>>(),
        "jobs": status.jobs.iter().map(job_json).collect::<Vec<_>>(),
        "expiry_rules": status.expiries.iter().map(expiry_json).collect::<Vec<_>>(),
        "feature_level": status.feature_level,
        "versions": status.versions.iter().map(version_json).collect::<Vec<_>>(),
    }))
}

fn version_json(daemon: &DaemonVersion) -> serde_json::Value {
    let version = daemon.version.as_ref();
    json!({
        "daemon": daemon.daemon,
        "version": version.map(|version| &version.number),
        "feature_level": version.map(|version| version.feature_level),
    })
}

fn expiry_json(report: &ExpiryReport) -> serde_json::Value {
    json!({"path": report.path, "rule": report.rule, "obstacle": Some(&report.obstacle).filter(|it| !it.is_empty())})
}

fn describe_expiry(report: &ExpiryReport) -> String {
    let state = if report.obstacle.is_empty() { "" } else { " (paused: see `pando expiry ls`)" };
    format!("{}: {}{state}", report.path, report.rule)
}

fn job_json(job: &JobReport) -> serde_json::Value {
    let has_failed = job.last_error_at != 0;
    json!({
        "name": job.name,
        "last_pass": (job.last_pass_at != 0).then_some(job.last_pass_at),
        "last_error": has_failed.then_some(&job.last_error),
        "last_error_time": has_failed.then_some(job.last_error_at),
        "overdue": job.is_overdue,
    })
}

fn describe_job(job: &JobReport) -> String {
    let mut text = format!("{}: {}", job.name, if job.is_overdue { "overdue; " } else { "" });
    match job.last_pass_at {
        0 => text += "no whole pass yet",
        time => text += &format!("last whole pass at {}", output::time_text(time)),
    }
    if job.last_error_at != 0 {
        text += &format!("; last error at {}: {}", output::time_text(job.last_error_at), job.last_error);
    }
    text
}

/// Returns the report of a rank that reaches the database.
fn database(status: &GetStatusResponse) -> Option<&StoreReport> {
    status.database_reports.iter().find(|report| report.copies > 0)
}

fn describe(store: &Store, status: &GetStatusResponse, replicas: u32) -> String {
    let detail = match (store, database(status)) {
        (Store::Osds, _) if replicas == 1 => {
            return "stored on the OSDs, only 1 copy: a lost disk loses files".to_owned();
        }
        (Store::Osds, _) => return format!("stored on the OSDs, {replicas} copies"),
        (Store::Database(_), None) => "no rank is connected".to_owned(),
        (Store::Database(_), Some(StoreReport { server, copies: 1, .. })) => format!("primary {server}, 1 copy"),
        (Store::Database(_), Some(StoreReport { server, copies, .. })) => {
            format!("primary {server}, {copies} synchronous copies")
        }
        (Store::Bucket(_), _) if status.pgs_to_upload == 0 => "the bucket keeps the copies".to_owned(),
        (Store::Bucket(_), _) => format!("{} placement groups are still on the OSDs", status.pgs_to_upload),
    };
    format!("{store}, {detail}")
}

fn describe_outlook(pool: &PoolOutlook) -> String {
    match pool.seconds_until_full {
        None => format!("{} is not filling", pool.name),
        Some(0) => format!("{} is full", pool.name),
        Some(seconds) => format!(
            "{} is full in {} at the present rate",
            pool.name,
            pando_rpc::rough_duration(Duration::from_secs(seconds))
        ),
    }
}

fn text(session: &Session, status: &GetStatusResponse, replicas: u32) -> Result<()> {
    let mons: Vec<_> = status.mons.iter().map(|mon| mon.address.as_str()).collect();
    let asked = session.mons();
    let stores = status.stores.clone().unwrap_or_default();
    let mut rows = vec![
        ("cluster", hex_id(&status.cluster_id)),
        ("asked", asked),
        ("mons", format!("{}, leader {}, map epoch {}", mons.join(", "), status.leader_id, status.map_epoch)),
        ("osds", format!("{} of {} up", status.osds_up, status.osds_total)),
        ("ranks", format!("{} of {} up", status.ranks_up, status.ranks_total)),
        ("metadata", describe(&Store::of_metadata(&stores), status, replicas)),
        ("data", describe(&Store::of_data(&stores), status, replicas)),
        ("pgs", format!("{} healthy, {} degraded, {} down", status.pgs_healthy, status.pgs_degraded, status.pgs_down)),
        (
            "space",
            format!(
                "{} held, {} of files can be written",
                bytes_text(status.used_bytes),
                bytes_text(status.writable_bytes)
            ),
        ),
        ("sessions", status.sessions.to_string()),
    ];
    if !status.pools.is_empty() {
        rows.push(("pools", status.pools.iter().map(describe_outlook).collect::<Vec<_>>().join("; ")));
    }
    if let Some(report) = status.scrub.as_ref().filter(|report| report.pgs > 0) {
        rows.push(("scrub", scrub::summary(report)));
    }
    rows.extend(status.expiries.iter().take(MAX_SHOWN_RULES).map(|report| ("expiry", describe_expiry(report))));
    if let more @ 1.. = status.expiries.len().saturating_sub(MAX_SHOWN_RULES) {
        rows.push(("expiry", format!("and {more} more: see `pando expiry ls`")));
    }
    rows.extend(status.jobs.iter().map(|job| ("job", describe_job(job))));
    let health = status.health.clone().unwrap_or_default();
    output::line(&health.verdict)?;
    rows.iter().try_for_each(|(word, value)| output::line(format!("{word:<9} {value}")))?;
    status.warnings.iter().try_for_each(|warning| output::line(format!("warning   {warning}")))?;
    health.notes.iter().try_for_each(|note| output::line(format!("note      {note}")))
}
