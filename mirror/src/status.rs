//! The mirrors of a directory, for programs that run none.

use std::path::Path;

use pando_client::{Client, Errno, Ino, Result, SnapshotList};
use pando_cluster_map::mirrors::{Mark, MirrorStatus, Role};

/// Returns the mirrors of a directory that has these snapshots.
///
/// # Errors
/// The directory is gone, or the cluster does not answer.
pub async fn mirrors_in(client: &Client, list: &SnapshotList) -> Result<Vec<MirrorStatus>> {
    if list.snapshots.iter().all(|snapshot| Mark::parse(&snapshot.name).is_none()) {
        return Ok(Vec::new());
    }
    let own = client.map().end_id(Ino(client.metadata(&list.path).await?.ino()));
    Ok(MirrorStatus::all(own, list.snapshots.iter().map(|it| (it.name.as_str(), it.is_locked))))
}

/// Returns true if a mirror writes a directory, as far as the user may look there.
///
/// # Errors
/// The cluster does not answer.
pub async fn is_target(client: &Client, dir: &Path) -> Result<bool> {
    let list = match client.snapshots(dir).await {
        Err(error) if matches!(error.errno(), Errno::EACCES | Errno::ENOENT | Errno::ENOTDIR) => return Ok(false),
        list => list?,
    };
    Ok(mirrors_in(client, &list).await?.iter().any(|status| matches!(status.role, Role::Target | Role::Promoting)))
}
