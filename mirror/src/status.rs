//! The mirrors of a directory, for programs that run none.

use std::path::Path;

use pando_client::internal::Node;
use pando_client::{Client, Errno, Ino, Result};
use pando_cluster_map::mirrors::{Mark, MirrorStatus, Role};
use pando_proto::mds::change_snapshot_request::Change;

use crate::end::Snapshots;
use crate::request::call;

/// The mirrors of a directory at a time.
#[derive(Debug, Default)]
pub struct Mirrors {
    /// One entry for each other end.
    pub all: Vec<MirrorStatus>,
    /// The clock of the cluster, in nanoseconds.
    pub now: i64,
}

/// Returns the mirrors of a directory.
///
/// # Errors
/// The directory is gone, or the cluster does not answer.
pub async fn mirrors_in(client: &Client, dir: &Path) -> Result<Mirrors> {
    let snapshots = Snapshots::of(&Node::at(client, dir)?).await?;
    if snapshots.all.iter().all(|snapshot| Mark::parse(&snapshot.name).is_none()) {
        return Ok(Mirrors::default());
    }
    let own = client.map().end_id(Ino(client.metadata(dir).await?.ino()));
    Ok(Mirrors { all: MirrorStatus::all(own, &snapshots.all), now: snapshots.now })
}

/// Returns true if a mirror writes a directory, as far as the user may look there.
///
/// # Errors
/// The cluster does not answer.
pub async fn is_target(client: &Client, dir: &Path) -> Result<bool> {
    match mirrors_in(client, dir).await {
        Err(error) if matches!(error.errno(), Errno::EACCES | Errno::ENOENT | Errno::ENOTDIR) => Ok(false),
        mirrors => Ok(mirrors?.all.iter().any(|status| matches!(status.role, Role::Target | Role::Promoting))),
    }
}

/// Removes a snapshot, even if it is the last state of a target.
///
/// # Errors
/// The errors are those of [`Client::remove_snapshot`].
pub async fn force_removal(client: &Client, dir: &Path, name: &str) -> Result<()> {
    let change = Some(Change::Remove(name.to_owned()));
    let dir = Node::at(client, dir)?;
    call!(&dir, ChangeSnapshot, ChangeSnapshotRequest { change, is_forced: true }).map(drop)
}
