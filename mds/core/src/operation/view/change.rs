//! The records that follow from the staged changes of an operation: versions (R104), bodies (R82), and the rest.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use pando_proto::Ino;
use pando_proto::generation::{latest, vintage_of, with_vintage};
use pando_proto::mds::{NameVersionRecord, VersionRecord};
use smallvec::SmallVec;

use super::{View, split_link};
use crate::api::{Change, Write};
use crate::cache::delta::CacheDelta;
use crate::cache::names::State;
use crate::features::hooks::{changed_records, follow_rename, is_renamed};
use crate::inline::placement::stored_body;
use crate::operation::view::Unseen;
use crate::store::coverage::{Coverage, leftover};
use crate::store::inode::{self, Inode, MAX_LAG_NANOS, encode, is_file, is_linked, lost_bytes};
use crate::store::records::{FORMAT, Key, VersionKind};

/// Stages the mark of each watched snapshot that may read the version of an inode (R129). A change of a name also changes
/// its directory.
fn mark_watched(
    records: &mut impl Extend<(Key, Option<Bytes>)>,
    coverage: &Coverage,
    ino: Ino,
    version: &VersionRecord,
) {
    let Some((inode, readers)) = version.inode.as_ref().zip(version.readers.as_ref()) else { return };
    let mark = |number| (Key::ChangeMark(ino.shard(), number), Some(Bytes::from_static(&[FORMAT])));
    records.extend(coverage.watching(inode.stamp, readers).map(mark));
}

/// Notes the time of the cluster in each inode that a slow clock has just changed (R165). That began at `since`.
fn note_late_changes(memory: &mut CacheDelta, since: i64, cluster_time: i64) {
    let late = since..cluster_time - MAX_LAG_NANOS;
    if late.is_empty() {
        return;
    }
    for inode in memory.inodes.iter_mut().filter_map(|staged| staged.inode.as_mut()) {
        if late.contains(&inode.ctime) {
            let inode = Arc::make_mut(inode);
            inode.received_at = cluster_time;
            if inode.placed_at == inode.ctime {
                inode.placed_at = cluster_time;
            }
        }
    }
}

impl View<'_> {
    /// Stages the version that the former owner of an inode owes. Returns the inode for further changes.
    pub fn keep_arrived(&mut self, ino: Ino, mut inode: Inode) -> Inode {
        if let Some(readers) = inode.owed_to.take() {
            // The former owner has sent the file with its next vintage.
            let generation = with_vintage(inode.generation, vintage_of(inode.generation).saturating_sub(1));
            let earlier = Some(Inode { generation, ..inode.clone() });
            let subtree = if readers.tops.is_empty() { self.ns.config.subtree.0 } else { 0 };
            let version = VersionRecord {
                inode: earlier,
                readers: Some(*readers),
                subtree,
                keeps_content_id: true,
                ..Default::default()
            };
            mark_watched(&mut self.records, &self.ns.coverage, ino, &version);
            inode.stamp = inode.stamp.max(self.ns.coverage.stamp);
            self.put_record(Key::Version(ino, VersionKind::Until(inode.stamp)), Some(encode(&version)));
        }
        inode
    }

    /// Stages a record by which the sweep frees a content that the inode gives up, unless a version does that.
    pub fn leave_content(&mut self, ino: Ino) {
        if let Some(stored) = self.ns.cache.peek_inode(ino).filter(|stored| !self.ns.coverage.is_due(stored)) {
            let Write { key, value } = leftover(ino, stored);
            self.put_record(key, value);
        }
    }

    /// Stamps all staged inodes and names, and stages a version of each one that is due. A version is in the shard of its
    /// record, so both change at one moment.
    fn keep_versions(&mut self, memory: &mut CacheDelta) {
        let coverage = &self.ns.coverage;
        if !coverage.has_snapshots() {
            return;
        }
        let stamp = coverage.stamp;
        for staged in &mut memory.inodes {
            if self.unseen == Unseen::RemainsAndRoot && staged.ino == self.root() {
                continue;
            }
            let stored = self.ns.cache.peek_stored(staged.ino).filter(|_| !memory.arrived.contains(&staged.ino));
            let mut generation = 0;
            if let Some((stored, readers)) =
                stored.and_then(|stored| Some((stored, self.readers_of(staged.ino, stored)?)))
            {
                let mut earlier = stored.clone();
                // R115: the snapshot has the objects that the repair has found incomplete.
                if let Some(marked) = staged.inode.as_deref().filter(|inode| lost_bytes(inode).is_some()) {
                    earlier.lost_parts.clone_from(&marked.lost_parts);
                }
                // R120: if the readers are not known, the place of the file decides for which quotas it counts.
                let subtree = if readers.tops.is_empty() { self.ns.config.subtree.0 } else { 0 };
                let version = VersionRecord {
                    inode: Some(earlier),
                    readers: Some(readers),
                    subtree,
                    keeps_content_id: true,
                    ..Default::default()
                };
                // A file in remains may have a further name that a path leads to.
                if self.unseen == Unseen::Nothing || is_linked(stored) {
                    mark_watched(&mut self.records, coverage, staged.ino, &version);
                }
                self.records.push((Key::Version(staged.ino, VersionKind::Until(stamp)), Some(encode(&version))));
                generation = if is_file(stored) { with_vintage(0, vintage_of(stored.generation) + 1) } else { 0 };
            }
            if let Some(inode) = staged.inode.as_mut().filter(|inode| inode.stamp < stamp || generation > 0) {
                let inode = Arc::make_mut(inode);
                inode.stamp = inode.stamp.max(stamp);
                inode.generation = latest(inode.generation, generation);
            }
        }
        for (dir, name, dentry) in &mut memory.names {
            let stored = self.ns.cache.peek(*dir).and_then(|node| node.names.as_ref()?.state_of(name));
            if let Some(State::Present(stored)) = stored
                && let Some(readers) = coverage.readers_above(stored.stamp)
            {
                let version = NameVersionRecord { dentry: Some(stored.into()), readers: Some(readers) };
                self.records.push((Key::NameVersion(*dir, name.clone(), stamp), Some(encode(&version))));
            }
            if let Some(dentry) = dentry {
                dentry.stamp = stamp;
            }
        }
    }

    /// Stages the records by which the clones, and their ends, are found. A rename cancels an end (R128).
    fn keep_clone_records(&mut self, memory: &mut CacheDelta) {
        for staged in memory.inodes.iter_mut().filter(|staged| staged.inode.as_deref().is_none_or(inode::is_dir)) {
            if let Some(inode) = staged.inode.as_mut().filter(|inode| is_renamed(inode)) {
                follow_rename(Arc::make_mut(inode));
            }
            let is_foreign = memory.arrived.contains(&staged.ino);
            let before = self.ns.cache.peek_stored(staged.ino).filter(|_| !is_foreign);
            self.records.extend(changed_records(staged.ino, before, staged.inode.as_deref(), is_foreign));
        }
    }

    /// Chooses the key of each staged body, and notes it in the staged inode (R82). Returns the writes of the bodies.
    fn place_bodies(&mut self, memory: &mut CacheDelta) -> SmallVec<Write, 2> {
        let mut writes = SmallVec::new();
        for (ino, data) in &mut memory.bodies {
            let staged = memory.inodes.iter_mut().find(|staged| staged.ino == *ino);
            let staged = staged.and_then(|staged| staged.inode.as_mut());
            // The operation has read the inode, so the cache has it unless the file is new.
            let stored = self.ns.cache.peek_inode(*ino);
            let mut present = stored.and_then(|inode| stored_body(*ino, inode));
            let generation = staged.as_deref().map(|inode| &**inode).or(stored).map_or(0, |inode| inode.generation);
            let vintage = vintage_of(generation);
            // R102: versions may read a body of an earlier vintage, so only the sweep deletes it.
            if present.is_some() && stored.is_some_and(|it| it.body_vintage < vintage || self.ns.coverage.is_due(it)) {
                present = None;
                self.leave_content(*ino);
            }
            let shard = self.ns.placement.of_body(*ino, present.as_ref().map(Key::shard));
            let new_key = data.is_some().then(|| Key::body_with_vintage(shard, *ino, vintage));
            if let Some(key) = present.filter(|key| Some(key) != new_key.as_ref()) {
                if key.shard() != ino.shard() {
                    memory.left_shards.push(*ino);
                }
                writes.push(Write { key, value: None });
            }
            let Some(inode) = staged else { continue };
            let body_shard = if new_key.is_some() && shard != ino.shard() { shard.0.into() } else { 0 };
            let body_vintage = if new_key.is_some() { vintage } else { 0 };
            if (inode.body_shard, inode.body_vintage) != (body_shard, body_vintage) || inode.origin.is_some() {
                let inode = Arc::make_mut(inode);
                inode.body_shard = body_shard;
                inode.body_vintage = body_vintage;
                inode.origin = None;
            }
            if let Some((key, content)) = new_key.zip(data.take()) {
                let (record, content) = inode::encode_body(inode.inline_version, content);
                *data = Some(content);
                writes.push(Write { key, value: Some(record) });
            }
        }
        writes
    }

    /// Takes the staged change. `None` if nothing was staged.
    pub fn take_change(&mut self) -> Option<Change> {
        if self.delta.is_empty() && self.records.is_empty() && self.follow_up.is_empty() {
            return None;
        }
        let mut memory = Box::new(std::mem::take(&mut self.delta));
        if self.ctx.cluster_time != 0 {
            note_late_changes(&mut memory, self.ctx.now.min(self.now), self.ctx.cluster_time);
        }
        self.keep_range_records(&memory);
        self.keep_clone_records(&mut memory);
        self.keep_versions(&mut memory);
        // The bodies come first, because their inodes say where they go.
        let bodies = self.place_bodies(&mut memory);
        if cfg!(debug_assertions) {
            for (ino, inode) in memory.inodes.iter().filter_map(|staged| Some((staged.ino, staged.inode.as_deref()?))) {
                // A damaged record may have broken a rule before.
                let was_sound = || self.ns.cache.peek_inode(ino).and_then(inode::broken_rule).is_none();
                assert_eq!(inode::broken_rule(inode).filter(|_rule| was_sound()), None, "{inode:?}");
            }
        }
        let records = std::mem::take(&mut self.records);
        let writes = if self.ns.config.stores_records { writes_of(&memory, bodies, records) } else { Vec::new() };
        Some(Change { writes, memory, follow_up: std::mem::take(&mut self.follow_up), purpose: self.purpose })
    }
}

/// Returns the writes of a change. `records` are those that the cache does not hold.
fn writes_of(memory: &CacheDelta, bodies: SmallVec<Write, 2>, records: Vec<(Key, Option<Bytes>)>) -> Vec<Write> {
    // The shell adds the position of a log.
    let mut writes = Vec::with_capacity(
        memory.inodes.len() + memory.names.len() + bodies.len() + memory.links.len() + records.len() + 1,
    );
    for staged in &memory.inodes {
        writes.push(Write { key: Key::Inode(staged.ino), value: staged.inode.as_deref().map(encode) });
    }
    for (dir, name, value) in &memory.names {
        writes.push(Write { key: Key::Dentry(*dir, name.clone()), value: value.map(inode::encode_dentry) });
    }
    for (ino, link, value) in &memory.links {
        let (dir, name) = split_link(link);
        let value = value.map(|_| encode(&pando_proto::mds::BackLinkRecord {}));
        writes.push(Write { key: Key::BackLink(*ino, dir, name), value });
    }
    writes.extend(bodies);
    // Several inodes of a shard may leave the same mark.
    let mut marks = BTreeSet::new();
    let records =
        records.into_iter().filter(|(key, _)| !matches!(key, Key::ChangeMark(..)) || marks.insert(key.clone()));
    writes.extend(records.map(|(key, value)| Write { key, value }));
    writes
}
