//! [`LinkSearch`]: the proof, without a walk, that a tree in a snapshot has no hard links (R170).
//!
//! If a file has two names in the tree, one of them had a back link at the time of the snapshot. Either the pool still has
//! that back link, or the file has changed since, and has a version with several names. Both change in one batch, so the
//! search reads the back links first, and the versions last.

use std::collections::BTreeSet;

use pando_cluster_map::ClusterMap;
use pando_proto::Ino;
use pando_proto::mds::{Origin, VersionRecord};

use super::STEP_INODES;
use super::scans::{Scans, take_step};
use crate::features::excerpt::{Excerpt, ReadContext};
use crate::features::snapshots::{AtSnapshot, removed};
use crate::operation::interrupt::OpResult;
use crate::store::inode::{is_linked, is_remains};
use crate::store::pipeline::redo::decode_record;
use crate::store::records::{Key, VersionKind};

/// The records after which a search gives up. They belong to the whole cluster, so an index may well cost less.
const MAX_READ_RECORDS: usize = 200_000;

/// The search below one directory. A step changes nothing until it has all its records.
#[derive(Debug)]
pub(in crate::features::snapshots) struct LinkSearch {
    snapshot: u32,
    top: Ino,
    back_links: Scans,
    versions: Scans,
    /// The directories with back links and those above them, and the ones among them that are not read yet.
    dirs: BTreeSet<Ino>,
    unread: Vec<Ino>,
    read_count: usize,
    has_candidate: bool,
}

impl LinkSearch {
    /// Begins the search below the directory of an origin.
    pub fn new(map: &ClusterMap, origin: &Origin) -> Self {
        Self {
            snapshot: origin.snapshot,
            top: Ino(origin.ino),
            back_links: Scans::of_kind(map, b'l'),
            versions: Scans::of_kind(map, b'm'),
            dirs: BTreeSet::new(),
            unread: Vec::new(),
            read_count: 0,
            has_candidate: false,
        }
    }

    /// Returns true if the tree certainly has no links. Continues until records are missing.
    pub fn run(&mut self, context: &mut ReadContext<'_>) -> OpResult<bool> {
        // R108: the sweep deletes the versions of a snapshot only after this rank has got a map in which it has ended.
        let subtree = context.map.open_snapshot(self.snapshot).ok_or_else(removed)?.subtree;
        while !self.has_candidate && self.read_count <= MAX_READ_RECORDS && !context.map.has_unchecked_loss() {
            if !self.unread.is_empty() {
                self.read_dirs(context.excerpt)?;
            } else if !self.back_links.is_finished() {
                self.read_back_links(context.excerpt)?;
            } else if !self.versions.is_finished() {
                self.read_versions(context.excerpt, subtree)?;
            } else {
                return Ok(true);
            }
            *context.excerpt = Excerpt::default();
        }
        Ok(false)
    }

    fn add_dir(&mut self, dir: Ino) {
        self.has_candidate |= dir == self.top;
        if dir.is_valid() && self.dirs.insert(dir) {
            self.unread.push(dir);
        }
    }

    fn read_back_links(&mut self, excerpt: &mut Excerpt) -> OpResult<()> {
        for (key, _) in self.back_links.step(excerpt)? {
            self.read_count += 1;
            if let Key::BackLink(_, dir, _) = key {
                self.add_dir(dir);
            }
        }
        Ok(())
    }

    /// Follows directories to their parents at the time of the snapshot.
    fn read_dirs(&mut self, excerpt: &mut Excerpt) -> OpResult<()> {
        let at = AtSnapshot(self.snapshot);
        for (_, dir) in take_step(&mut self.unread, STEP_INODES, |dir| at.inode(excerpt, *dir))? {
            self.read_count += 1;
            // A directory outside of the snapshot leaves no version when it changes, and so seems lost.
            if dir.lost_parts.is_none() && !is_remains(&dir) {
                self.add_dir(Ino(dir.parent));
            }
        }
        Ok(())
    }

    /// Looks for a changed file that had several names, and that a snapshot of this subtree may read.
    fn read_versions(&mut self, excerpt: &mut Excerpt, subtree: u64) -> OpResult<()> {
        for (key, value) in self.versions.step(excerpt)? {
            self.read_count += 1;
            if !matches!(key, Key::Version(_, VersionKind::Until(until)) if until >= self.snapshot) {
                continue;
            }
            let VersionRecord { inode, readers, .. } = decode_record(&value)?;
            let may_be_read = readers.is_none_or(|it| it.tops.is_empty() || it.tops.contains(&subtree));
            self.has_candidate |= may_be_read && inode.is_some_and(|it| it.stamp < self.snapshot && is_linked(&it));
        }
        Ok(())
    }
}
