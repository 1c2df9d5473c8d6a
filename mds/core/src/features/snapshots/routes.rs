//! The routes by which clients read a snapshot at any rank (R107).
//!
//! All records of a snapshot are in the pool. Only the owner of its directory knows whether a caller may enter it now,
//! so the owner checks that once, and answers with a route. The route has the version of the subtree's route, which
//! rises before a permission on the way changes (R16).

use std::sync::Arc;

use pando_cluster_map::{ClusterMap, Feature};
use pando_proto::mds::{FileKind, InodeRecord, Operation, SnapshotRoute};
use pando_proto::mon::Snapshot;
use pando_proto::snapshots::{DIRECTORY, number_in};
use pando_proto::{Errno, Error, Ino, Reason, SubtreeId};

use super::{PathRead, SnapshotPath};
use crate::operation::resolve::checked_target;

/// Returns the error that sends a client to the owner for one read.
pub fn ask_owner() -> Error {
    Error::new(Reason::NotOwner, "this rank cannot answer the read in the snapshot: ask the owner of the subtree")
}

fn stale_route() -> Error {
    Error::new(Reason::StaleRoute, "the route into the snapshot has ended: ask the owner of the subtree")
}

/// Returns the error that a client gets for a read by a route. Only errors that follow from the snapshot alone are
/// final, because the owner may have a newer map, or a better connection to the pool.
pub fn for_client(error: Error) -> Error {
    let is_about_path =
        matches!(error.errno, Errno::ENOENT | Errno::ENOTDIR | Errno::EISDIR | Errno::ENODATA | Errno::ELOOP);
    if error.reason == Reason::StaleRoute || is_about_path && !error.is_retryable() { error } else { ask_owner() }
}

/// Returns the snapshot of a read that follows a route with this version.
///
/// # Errors
/// `StaleRoute` if the route has ended; `NotOwner` if the map is older than the route, or if the read needs the owner.
pub fn check_route<'m>(map: &'m ClusterMap, operation: &Operation, version: u64) -> Result<&'m Snapshot, Error> {
    let read = operation.snapshot_read().ok_or_else(ask_owner)?;
    let number = number_in(read.name).filter(|number| *number <= map.last_cut()).ok_or_else(ask_owner)?;
    // R115: a repair may change the records of snapshots.
    if !map.supports(Feature::SnapshotRoutes) || map.has_unchecked_loss() {
        return Err(ask_owner());
    }
    let snapshot = map.open_snapshot(number).filter(|it| it.root == read.dir.0).ok_or_else(stale_route)?;
    match map.subtrees.get(&SubtreeId(snapshot.subtree)) {
        Some(subtree) if subtree.route == version => Ok(snapshot),
        Some(subtree) if subtree.route < version => Err(ask_owner()),
        _ => Err(stale_route()),
    }
}

impl SnapshotPath {
    /// Returns the route for this read, whose caller has passed the permissions of the living directories.
    pub fn route(&self, map: &ClusterMap) -> Option<SnapshotRoute> {
        let read = self.operation.snapshot_read()?;
        // The client remembers the route under the directory and the name in its request.
        if read.dir != self.root || !map.supports(Feature::SnapshotRoutes) {
            return None;
        }
        // The name `.snapshots` may have been a symlink to another place in the snapshots.
        if self.path.strip_prefix(read.name) != Some(read.rest) {
            return None;
        }
        Some(SnapshotRoute {
            snapshot: map.find_snapshot(self.subtree, read.name)?.number,
            subtree: self.subtree.0,
            route: map.subtrees.get(&self.subtree)?.route,
            path_time: self.dir.placed_at,
        })
    }
}

impl PathRead {
    /// Begins a read that follows a route with this version. Returns also the subtree that has the snapshot.
    ///
    /// # Errors
    /// As [`check_route`], and `NotOwner` for a malformed path.
    pub fn by_route(operation: &Operation, version: u64, map: Arc<ClusterMap>) -> Result<(Self, SubtreeId), Error> {
        let snapshot = check_route(&map, operation, version)?;
        let (subtree, root) = (SubtreeId(snapshot.subtree), Ino(snapshot.root));
        let target = checked_target(operation.targets()[0]).map_err(|_| ask_owner())?;
        let path = target.path.slice(DIRECTORY.len() + 1..);
        // The owner has checked the present permissions of the directory, and no read by a route ends at it.
        let dir = InodeRecord { kind: FileKind::Directory.into(), mode: 0o111, ..InodeRecord::default() };
        Ok((Self::new(SnapshotPath { operation: operation.clone(), subtree, root, dir, path }, map), subtree))
    }
}

#[cfg(test)]
mod tests {
    use pando_cluster_map::snapshots::Snapshots;
    use pando_cluster_map::{FEATURE_LEVEL, OLDEST_LEVEL, Subtree};
    use pando_proto::mds::operation::Op;
    use pando_proto::mds::{StatRequest, Target};

    use super::*;

    #[test]
    fn r107_a_route_needs_its_version_and_an_open_snapshot_of_its_directory() {
        let snapshot =
            |number, is_removed| (number, Snapshot { number, subtree: 2, root: 20, is_removed, ..Snapshot::default() });
        let by_number = [snapshot(1, false), snapshot(2, true)].into_iter().collect();
        let mut map = ClusterMap { feature_level: FEATURE_LEVEL, ..ClusterMap::default() };
        map.snapshots = Some(Snapshots { last_number: 2, by_number, ..Snapshots::default() }.into());
        map.subtrees.insert(SubtreeId(2), Subtree { route: 5, ..Subtree::default() });
        let check = |map: &ClusterMap, base, path: &'static str, version| {
            let request = StatRequest { target: Some(Target { base, path: path.into() }), ..StatRequest::default() };
            let checked = check_route(map, &Operation { op: Some(Op::Stat(request)) }, version);
            checked.map(|snapshot| snapshot.number).map_err(|error| error.reason)
        };
        assert_eq!(check(&map, 20, ".snapshots/@1/f", 5), Ok(1));
        for (base, path, version) in [(20, ".snapshots/@1", 4), (20, ".snapshots/@2", 5), (21, ".snapshots/@1", 5)] {
            assert_eq!(check(&map, base, path, version), Err(Reason::StaleRoute), "{base} {path} {version}");
        }
        for (path, version) in [(".snapshots/@1", 6), (".snapshots/@3", 5), (".snapshots", 5), ("f", 5)] {
            assert_eq!(check(&map, 20, path, version), Err(Reason::NotOwner), "{path} {version}");
        }
        map.feature_level = OLDEST_LEVEL;
        assert_eq!(check(&map, 20, ".snapshots/@1/f", 5), Err(Reason::NotOwner));
    }
}
