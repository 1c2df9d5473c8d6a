//! The answers of `DirectoryService`, whose paths and times are plain text.

use std::time::SystemTime;

use pando_client::{Client, QuotaUsage, Snapshot};
use pando_grammar::duration;
use pando_mon_client::AdminClient;
use pando_proto::snapshots::DIRECTORY;
use pando_proto::{Error, Rank, SubtreeId, mon, shown};

pub(super) async fn place(admin: &AdminClient, path: String, id: SubtreeId) -> Result<mon::DirectoryPlace, Error> {
    let subtree = admin.explain_subtree(id).await?.subtree.unwrap_or_default();
    let pinned_to = subtree.pin.map(|rank| Rank(rank).to_string()).unwrap_or_default();
    Ok(mon::DirectoryPlace { path, subtree: id.0, owner: Rank(subtree.owner).to_string(), pinned_to })
}

pub(super) fn quotas(found: Vec<QuotaUsage>) -> mon::DirectoryQuotas {
    let describe = |quota: QuotaUsage| mon::DirectoryQuota {
        path: shown(quota.path.as_os_str().as_encoded_bytes()),
        bytes: quota.usage.bytes,
        max_bytes: quota.max_bytes,
        files: quota.usage.inodes(),
        max_files: quota.max_files,
        snapshots: quota.snapshots.count,
        max_snapshots: quota.max_snapshots,
        snapshot_bytes: quota.snapshots.held_bytes,
        max_snapshot_bytes: quota.max_snapshot_bytes,
        unnamed_bytes: quota.usage.unnamed_bytes,
        max_unnamed_bytes: quota.max_unnamed_bytes,
        is_counting: !quota.usage.is_complete,
    };
    mon::DirectoryQuotas { quotas: found.into_iter().map(describe).collect() }
}

pub(super) fn snapshot(dir: &str, snapshot: Snapshot) -> mon::DirectorySnapshot {
    let text = |time: SystemTime| humantime::format_rfc3339_seconds(time).to_string();
    mon::DirectorySnapshot {
        path: format!("{}/{DIRECTORY}/{}", dir.trim_end_matches('/'), snapshot.name),
        name: snapshot.name,
        created: text(snapshot.created),
        expires: snapshot.expires.map(text).unwrap_or_default(),
        held_bytes: snapshot.held_bytes,
        is_locked: snapshot.is_locked,
    }
}

pub(super) async fn snapshots(client: &Client, path: String) -> Result<mon::DirectorySnapshots, Error> {
    let list = client.snapshots(&path).await?;
    let [every, keep] = list.schedule.map(|it| [it.every, it.keep].map(duration::show)).unwrap_or_default();
    Ok(mon::DirectorySnapshots {
        snapshots: list.snapshots.into_iter().map(|one| snapshot(&path, one)).collect(),
        path,
        every,
        keep,
        schedule_failure: list.schedule_failure.unwrap_or_default(),
    })
}
