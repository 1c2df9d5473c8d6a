//! The versions that nobody reads, and the contents that only they have kept (R103, R108).
//!
//! For the unread versions of a file, a probe reads the living inode, then the saved one, and then all versions.
//! Whatever has a content now is among these.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::generation::{latest, vintage_of};
use pando_proto::mds::{DataHome, NameVersionRecord, VersionRecord};
use pando_proto::mon::Snapshot;
use pando_proto::osd::ThinRequest;
use pando_proto::{Epoch, Error, Ino};

use super::sharing::Shared;
use super::{Plan, Thinning};
use crate::features::check::inode_in;
use crate::inline::placement::stored_body;
use crate::store::inode::{Inode, is_dir};
use crate::store::pipeline::redo::decode_record;
use crate::store::records::{Key, VersionKind};

/// Returns the stamp of a version, and the subtrees whose snapshots may read it. An empty list means all.
fn stamp_and_tops(version: &VersionRecord) -> (u32, &[u64]) {
    let stamp = version.inode.as_ref().map_or(0, |inode| inode.stamp);
    (stamp, version.readers.as_ref().map_or(&[], |readers| &readers.tops))
}

/// Returns the snapshots that read a version.
pub(super) fn readers_of<'a>(
    map: &'a ClusterMap,
    until: u32,
    version: &'a VersionRecord,
) -> impl Iterator<Item = &'a Snapshot> {
    let (stamp, tops) = stamp_and_tops(version);
    map.snapshots.iter().flat_map(move |snapshots| snapshots.readers(stamp, until, tops))
}

/// Returns true if a snapshot reads a record, or if the record is newer than the map.
fn has_reader(map: &ClusterMap, until: u32, (stamp, tops): (u32, &[u64])) -> bool {
    map.snapshots.as_ref().is_none_or(|snapshots| snapshots.is_read(stamp, until, tops))
}

/// Returns true if only closed snapshots read a record, and no clone shares its inode in any of them (R131).
fn is_unshared(map: &ClusterMap, shared: &Shared, ino: Ino, until: u32, (stamp, tops): (u32, &[u64])) -> bool {
    let Some(snapshots) = map.snapshots.as_ref().filter(|snapshots| until <= snapshots.last_number) else {
        return false;
    };
    !snapshots.readers(stamp, until, tops).any(|reader| shared.may_have(reader.number, ino))
}

/// Returns true if the version of a name in a directory has to stay.
pub(super) fn is_name_read(map: &ClusterMap, shared: &Shared, dir: Ino, until: u32, name: NameVersionRecord) -> bool {
    let readers = (name.dentry.unwrap_or_default().stamp, &name.readers.unwrap_or_default().tops[..]);
    !is_unshared(map, shared, dir, until, readers)
}

/// Returns true if a version may end before the closed snapshots that read it. A filled directory keeps no content, and the
/// right to a hard link may depend on it (R122).
pub(super) fn may_end_early(version: &VersionRecord) -> bool {
    version.inode.as_ref().is_some_and(|inode| !is_dir(inode) || inode.origin.is_some() || inode.replaced.is_some())
}

/// Returns true if snapshots read the version of an inode, and yet it need not stay.
pub(super) fn ends_early(map: &ClusterMap, shared: &Shared, ino: Ino, kind: VersionKind, it: &VersionRecord) -> bool {
    let VersionKind::Until(until) = kind else { return false };
    may_end_early(it) && is_unshared(map, shared, ino, until, stamp_and_tops(it))
}

/// Returns true if the version of an inode has to stay, with its content.
pub(super) fn is_read(map: &ClusterMap, kind: VersionKind, version: &VersionRecord) -> bool {
    match kind {
        VersionKind::Until(until) => has_reader(map, until, stamp_and_tops(version)),
        VersionKind::Leftover(_) => false,
        // The last readers of a lent content have tokens up to the epoch in which it became unused (R109).
        VersionKind::Lent(_) => version.unused_at == 0 || Epoch(version.unused_at) >= map.oldest_token(),
    }
}

/// The sum of all states of a file that has unread versions.
#[derive(Debug, Default)]
pub(super) struct FileStates {
    pub ino: Ino,
    /// An unread version in the page has a content.
    pub has_content: bool,
    /// The generation of the living inode, or else of the saved one.
    present_generation: Option<u64>,
    /// The highest generation that an object may have.
    highest_generation: u64,
    /// The largest number of objects in each pool.
    object_counts: BTreeMap<u32, u64>,
    /// The vintages of the file's own objects that versions read.
    read_vintages: Vec<u32>,
    /// The bodies of the unread versions in the page, as far as no other state has them.
    unread_bodies: BTreeSet<Key>,
    /// The unread versions in the page. Closed snapshots may still have them (R131).
    unread: Vec<VersionKind>,
}

impl FileStates {
    pub fn new(ino: Ino) -> Self {
        Self { ino, ..Self::default() }
    }

    /// Takes an unread version in the page. All of these come before the first call of [`Self::note`].
    pub fn add_unread(&mut self, kind: VersionKind, inode: &Inode) {
        self.unread.push(kind);
        let body = stored_body(self.ino, inode);
        self.has_content |= inode.max_size > 0 || body.is_some();
        self.unread_bodies.extend(body);
        self.add_objects(inode);
    }

    /// Takes a record of the probe.
    pub fn note(&mut self, map: &ClusterMap, key: &Key, value: &Bytes) -> Result<(), Error> {
        if let Key::Version(_, kind) = *key {
            let version: VersionRecord = decode_record(value)?;
            let Some(inode) = &version.inode else { return Ok(()) };
            // The unread versions of later pages may know of objects in further placement groups.
            self.add_objects(inode);
            if is_read(map, kind, &version) && !self.unread.contains(&kind) {
                self.keep_body(inode);
                if inode.home() == DataHome::Objects && inode.origin.is_none() {
                    self.read_vintages.push(vintage_of(inode.generation));
                }
            }
        } else if self.present_generation.is_none()
            && let Some(inode) = inode_in(key, value)?
        {
            self.present_generation = Some(inode.generation);
            self.add_objects(&inode);
            self.keep_body(&inode);
        }
        Ok(())
    }

    fn keep_body(&mut self, inode: &Inode) {
        if let Some(body) = stored_body(self.ino, inode) {
            self.unread_bodies.remove(&body);
        }
    }

    fn add_objects(&mut self, inode: &Inode) {
        self.highest_generation = latest(self.highest_generation, latest(inode.generation, inode.spill_generation + 1));
        if inode.max_size > 0 && inode.object_size > 0 {
            let count = self.object_counts.entry(inode.pool).or_default();
            *count = inode.max_size.div_ceil(inode.object_size).max(*count);
        }
    }

    /// Plans the deletion of the objects and the bodies that nobody reads.
    pub fn free_contents(self, plan: &mut Plan) {
        let request = ThinRequest {
            read_vintages: self.read_vintages,
            generation: self.present_generation.unwrap_or(self.highest_generation + 1),
            has_ended: self.present_generation.is_none(),
            ..ThinRequest::default()
        };
        for (pool, object_count) in self.object_counts {
            plan.thinnings.push(Thinning { ino: self.ino, pool, object_count, request: request.clone() });
        }
        for body in &self.unread_bodies {
            plan.delete_body(body);
        }
    }
}
