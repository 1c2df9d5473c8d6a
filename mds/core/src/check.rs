//! Check that the records of the metadata pool, and the objects of the files, form one tree (I6, I7, R15).
//!
//! [`TreeCheck`] gets all records, and then all objects. All records about an inode are in its shard
//! (R1), except its names and a moved body. Such a name or body in another shard is kept until the other half is found. So the check
//! needs memory for the current shards, and for all directories, all files that were linked or renamed into another
//! directory, and all files whose data are in objects.
//!
//! Records that are read while the cluster works can contradict each other. Then a [`Finding`] is only a suspicion. The
//! functions of this module also check single inodes and names again.

mod finding;
mod inode;

use std::collections::BTreeMap;
use std::collections::hash_map::Entry;

use bytes::Bytes;
use pando_proto::mds::{DataHome, DentryRecord, FileKind, InodeRecord};
use pando_proto::{Error, Ino, ShardId};
use rustc_hash::{FxHashMap, FxHashSet};

use crate::pipeline::redo::decode_record;
use crate::placement::stored_body;
use crate::records::Key;
pub use finding::{Finding, InodeProblem, Name};
pub use inode::InodeRecords;

/// Objects of a file: which ones may exist, and how many were found.
#[derive(Clone, Copy, Debug)]
struct Objects {
    /// Objects below this index may exist (R23).
    allowed: u64,
    /// Objects below this index contain data, unless the file has holes.
    expected: u64,
    found: u64,
}

/// State of a check of all records and objects.
#[derive(Debug, Default)]
pub struct TreeCheck {
    /// Inodes of the shards that have not ended yet.
    shards: BTreeMap<ShardId, FxHashMap<Ino, InodeRecords>>,
    /// Names of which only one half was found: 1 if the directory has the name, and -1 if the inode refers to it.
    names: FxHashMap<Name, i8>,
    /// Moved bodies of which only one half was found: the length that the inode names, and that of the record.
    moved_bodies: FxHashMap<(Ino, ShardId), [Option<u64>; 2]>,
    /// Directories, and the directories that contain them.
    parents: BTreeMap<Ino, Ino>,
    /// Files whose data are in objects.
    objects: FxHashMap<Ino, Objects>,
    /// Inodes whose objects are being deleted.
    purges: FxHashSet<Ino>,
    /// Number of inodes.
    pub inode_count: u64,
    /// Number of inodes without a name, which are deleted after the last close.
    pub orphan_count: u64,
}

impl TreeCheck {
    /// Adds a record.
    ///
    /// Errors: the value cannot be read.
    pub fn add(&mut self, key: &Key, value: &Bytes) -> Result<(), Error> {
        match key {
            Key::Inode(ino) => {
                let inode: InodeRecord = decode_record(value)?;
                self.add_inode(*ino, &inode);
            }
            Key::Dentry(dir, name) => {
                let dentry: DentryRecord = decode_record(value)?;
                self.count_name(Name::new(*dir, name, Ino(dentry.ino)), 1);
            }
            Key::BackLink(ino, dir, name) => self.count_name(Name::new(*dir, name, *ino), -1),
            Key::MovedBody(shard, ino) => self.note_moved_body(*ino, *shard, 1, inode::body_length(value)?),
            Key::Purge(ino) => drop(self.purges.insert(*ino)),
            Key::Orphan(_) => self.orphan_count += 1,
            _ => {}
        }
        if let Some(ino) = InodeRecords::owner(key) {
            self.shards.entry(ino.shard()).or_default().entry(ino).or_default().add(key, value)?;
        }
        Ok(())
    }

    fn add_inode(&mut self, ino: Ino, inode: &InodeRecord) {
        self.inode_count += 1;
        if let Some(Key::MovedBody(shard, _)) = stored_body(ino, inode) {
            self.note_moved_body(ino, shard, 0, inode.size);
            self.shards.entry(ino.shard()).or_default().entry(ino).or_default().add_body(inode.size);
        }
        if let Some(name) = Name::primary(ino, inode) {
            self.count_name(name, -1);
        }
        if inode.kind() == FileKind::Directory && !inode.dead {
            self.parents.insert(ino, Ino(inode.parent));
        }
        if inode.max_size > 0 && inode.object_size > 0 {
            // During a spill, objects exist beside the inline body (R24).
            let is_complete = inode.home() == DataHome::Objects && !inode.dead;
            let expected = if is_complete { inode.size.min(inode.max_size) } else { 0 };
            let objects = Objects {
                allowed: inode.max_size.div_ceil(inode.object_size),
                expected: expected.div_ceil(inode.object_size),
                found: 0,
            };
            self.objects.insert(ino, objects);
        }
    }

    fn note_moved_body(&mut self, ino: Ino, shard: ShardId, half: usize, bytes: u64) {
        let halves = self.moved_bodies.entry((ino, shard)).or_default();
        halves[half] = Some(bytes);
        if halves[0] == halves[1] {
            self.moved_bodies.remove(&(ino, shard));
        }
    }

    fn count_name(&mut self, name: Name, half: i8) {
        match self.names.entry(name) {
            Entry::Occupied(mut known) => {
                *known.get_mut() += half;
                if *known.get() == 0 {
                    known.remove();
                }
            }
            Entry::Vacant(free) => drop(free.insert(half)),
        }
    }

    /// Returns the wrong inodes of a shard, and frees its memory. Call it after the last record of the shard.
    pub fn end_shard(&mut self, shard: ShardId) -> Vec<Finding> {
        let wrong = |(ino, records): (Ino, InodeRecords)| records.problem().map(|problem| Finding::Inode(ino, problem));
        self.shards.remove(&shard).into_iter().flatten().filter_map(wrong).collect()
    }

    /// Returns the wrong inodes of all shards that have not ended, names without inodes, inodes without names, and
    /// directories that cannot be reached from the root. Call it after the last record.
    pub fn end_records(&mut self) -> Vec<Finding> {
        let shards: Vec<_> = self.shards.keys().copied().collect();
        let mut findings: Vec<_> = shards.into_iter().flat_map(|shard| self.end_shard(shard)).collect();
        let names = std::mem::take(&mut self.names).into_iter();
        findings.extend(names.map(|(name, halves)| Finding::Name(name, halves > 0)));
        for ((ino, shard), [named, found]) in std::mem::take(&mut self.moved_bodies) {
            findings.push(match named {
                Some(named) => Finding::Inode(ino, InodeProblem::Size(named as i64 - found.unwrap_or(0) as i64)),
                None => Finding::LeakedBody(ino, shard),
            });
        }
        let parents = std::mem::take(&mut self.parents);
        let mut reached = FxHashSet::from_iter([Ino::ROOT]);
        for start in parents.keys() {
            let (mut path, mut at) = (Vec::new(), *start);
            while reached.insert(at) {
                path.push(at);
                // A missing directory is a finding of its own.
                let Some(parent) = parents.get(&at) else { break };
                at = *parent;
            }
            if path.contains(&at) && parents.contains_key(&at) {
                findings.push(Finding::Loop(at));
            }
        }
        findings
    }

    /// Adds an object, and returns whether it belongs to a file. Call it after all records were added.
    pub fn add_object(&mut self, ino: Ino, index: u64) -> bool {
        match self.objects.get_mut(&ino) {
            Some(objects) if index < objects.allowed => {
                objects.found += u64::from(index < objects.expected);
                true
            }
            _ => self.purges.contains(&ino),
        }
    }

    /// Returns the files that lack objects, and how many. Sparse files lack some as well. Call it after the last object.
    pub fn end_objects(self) -> Vec<(Ino, u64)> {
        let lacking = |objects: Objects| objects.expected.saturating_sub(objects.found);
        self.objects.into_iter().map(|(ino, objects)| (ino, lacking(objects))).filter(|(_, count)| *count > 0).collect()
    }
}

#[cfg(test)]
mod tests;
