//! Check that the records of the metadata pool, and the objects of the files, form one tree (I6, I7, R15).
//!
//! [`TreeCheck`] gets all records, and then all objects, either at once or for one [`Part`] of the inodes after the
//! other. It needs memory for the inodes of one part, and for the parents that the caller leaves in it.
//!
//! Records that are read while the cluster works can contradict each other. Then a [`Finding`] is only a suspicion. The
//! functions of this module also check single inodes and names again.

mod finding;
mod inode;

use std::collections::BTreeMap;
use std::collections::hash_map::Entry;

use bytes::Bytes;
use pando_proto::mds::{DataHome, DentryRecord, FileKind, InodeRecord, RemovedNameRecord, SavedInodeRecord};
use pando_proto::random::GOLDEN;
use pando_proto::{Error, Ino, ShardId};
use rustc_hash::{FxHashMap, FxHashSet};

use crate::pipeline::redo::decode_record;
use crate::placement::stored_body;
use crate::records::Key;
pub use finding::{Finding, InodeProblem, Name};
pub use inode::{InodeRecords, body_length, body_length_in_head};

/// Objects of a file: which ones may exist, and how many were found.
#[derive(Clone, Copy, Debug)]
struct Objects {
    /// Objects below this index may exist (R23).
    allowed: u64,
    /// Objects below this index contain data, unless the file has holes.
    expected: u64,
    found: u64,
}

/// A set of inodes that can be checked apart from the others. The default has all inodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Part {
    /// The number of leading bits that the hashes of the inodes share.
    bits: u32,
    /// The value of these bits.
    prefix: u64,
}

impl Part {
    /// Returns the number of halvings that lead from all inodes to this part.
    pub fn bits(self) -> u32 {
        self.bits
    }

    /// Returns the parts that result from halving this one so many times.
    pub fn split(self, bits: u32) -> impl Iterator<Item = Self> {
        (0..1 << bits).map(move |index| Self { bits: self.bits + bits, prefix: self.prefix << bits | index })
    }

    /// Returns the place of an inode's part among those of [`split`](Self::split), if the inode is in this part.
    pub fn index_of(self, ino: Ino, bits: u32) -> Option<usize> {
        // The multiplication mixes all bits of the number into the highest ones.
        let prefix = ino.0.wrapping_mul(GOLDEN).checked_shr(u64::BITS - self.bits - bits).unwrap_or(0);
        (prefix >> bits == self.prefix).then_some((prefix % (1 << bits)) as usize)
    }

    /// Returns whether the inode is in this part.
    pub fn contains(self, ino: Ino) -> bool {
        self.index_of(ino, 0).is_some()
    }
}

/// Returns the inodes whose parts need a record. A dentry concerns its directory, and the inode that it names.
pub fn inodes_of_record(key: &Key, value: &Bytes) -> [Option<Ino>; 2] {
    match key {
        Key::Dentry(dir, _) => [Some(*dir), decode_record::<DentryRecord>(value).ok().map(|it| Ino(it.ino))],
        Key::Purge(ino) | Key::MovedBody(_, ino) | Key::RemovedName(ino, ..) => [Some(*ino), None],
        _ => [InodeRecords::owner(key), None],
    }
}

/// State of a check of all records and objects.
#[derive(Debug, Default)]
pub struct TreeCheck {
    /// The part that is being checked.
    part: Part,
    inodes: FxHashMap<Ino, InodeRecords>,
    /// Names of which only one half was found: 1 if the directory has the name, and -1 if the inode refers to it.
    names: FxHashMap<Name, i8>,
    /// Moved bodies of which only one half was found: the length that the inode names, and that of the record.
    moved_bodies: FxHashMap<(Ino, ShardId), [Option<u64>; 2]>,
    /// Directories, and the directories that contain them. The caller may remove those that are in no loop.
    pub parents: BTreeMap<Ino, Ino>,
    /// Files whose data are in objects.
    objects: FxHashMap<Ino, Objects>,
    /// Inodes whose objects are being deleted.
    purges: FxHashSet<Ino>,
    /// Number of inodes.
    pub inode_count: u64,
    /// Number of inodes without a name, which are deleted after the last close.
    pub orphan_count: u64,
    /// Number of inodes in the trash.
    pub saved_count: u64,
}

impl TreeCheck {
    /// Begins the next part. The caller adds the records of its inodes ([`inodes_of_record`]), and then their objects.
    pub fn begin_part(&mut self, part: Part) {
        self.part = part;
    }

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
                if self.part.contains(Ino(dentry.ino)) {
                    self.count_name(Name::new(*dir, name, Ino(dentry.ino)), 1);
                }
            }
            Key::BackLink(ino, dir, name) => self.count_name(Name::new(*dir, name, *ino), -1),
            Key::MovedBody(shard, ino) => self.note_moved_body(*ino, *shard, 1, body_length(value)?),
            Key::Purge(ino) => drop(self.purges.insert(*ino)),
            Key::Orphan(_) => self.orphan_count += 1,
            Key::SavedInode(ino) => self.add_saved_inode(*ino, decode_record(value)?),
            // R100: a removed name and its inode end independently.
            Key::RemovedName(..) => drop(decode_record::<RemovedNameRecord>(value)?),
            _ => {}
        }
        if let Some(ino) = InodeRecords::owner(key).filter(|ino| self.part.contains(*ino)) {
            self.inodes.entry(ino).or_default().add(key, value)?;
        }
        Ok(())
    }

    /// Adds the body of a file by the bytes of its content, in place of its record in this shard.
    pub fn add_body(&mut self, shard: ShardId, ino: Ino, bytes: u64) {
        if shard == ino.shard() {
            self.inodes.entry(ino).or_default().add_body(bytes);
        } else {
            self.note_moved_body(ino, shard, 1, bytes);
        }
    }

    fn add_inode(&mut self, ino: Ino, inode: &InodeRecord) {
        self.inode_count += 1;
        if let Some(name) = Name::primary(ino, inode) {
            self.count_name(name, -1);
        }
        if inode.kind() == FileKind::Directory && !inode.dead {
            self.parents.insert(ino, Ino(inode.parent));
        }
        self.add_content(ino, inode, !inode.dead);
    }

    fn add_saved_inode(&mut self, ino: Ino, saved: SavedInodeRecord) {
        self.saved_count += 1;
        if saved.is_doomed {
            // The content may exist or not.
            self.purges.insert(ino);
        } else {
            self.add_content(ino, &saved.inode.unwrap_or_default(), true);
        }
    }

    /// Notes the moved body and the objects of an inode. With `is_needed`, a missing object is reported.
    fn add_content(&mut self, ino: Ino, inode: &InodeRecord, is_needed: bool) {
        if let Some(Key::MovedBody(shard, _)) = stored_body(ino, inode) {
            self.note_moved_body(ino, shard, 0, inode.size);
            self.inodes.entry(ino).or_default().add_body(inode.size);
        }
        if inode.max_size > 0 && inode.object_size > 0 {
            // During a spill, objects exist beside the inline body (R24).
            let is_complete = inode.home() == DataHome::Objects && is_needed;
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

    /// Returns the wrong inodes of a part, its names without inodes, and its inodes without names. Frees their memory.
    pub fn end_part(&mut self) -> Vec<Finding> {
        let is_doomed = |ino: &Ino| self.inodes.get(ino).is_some_and(InodeRecords::is_doomed);
        let mut moved_bodies = std::mem::take(&mut self.moved_bodies);
        moved_bodies.retain(|(ino, _), _| !is_doomed(ino));
        let wrong = |(ino, records): (Ino, InodeRecords)| records.problem().map(|problem| Finding::Inode(ino, problem));
        let mut findings: Vec<_> = std::mem::take(&mut self.inodes).into_iter().filter_map(wrong).collect();
        let names = std::mem::take(&mut self.names).into_iter();
        findings.extend(names.map(|(name, halves)| Finding::Name(name, halves > 0)));
        for ((ino, shard), [named, found]) in moved_bodies {
            findings.push(match named {
                Some(named) => Finding::Inode(ino, InodeProblem::Size(named as i64 - found.unwrap_or(0) as i64)),
                None => Finding::LeakedBody(ino, shard),
            });
        }
        findings
    }

    /// Returns the findings of [`end_part`](Self::end_part), and the directories that cannot be reached from the root.
    /// Call it after the last record of all.
    pub fn end_records(&mut self) -> Vec<Finding> {
        let mut findings = self.end_part();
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

    /// Returns the files that lack objects, and how many. Sparse files lack some as well. Call it after the last object
    /// of each part.
    pub fn end_objects(&mut self) -> Vec<(Ino, u64)> {
        self.purges.clear();
        let lacking = |objects: Objects| objects.expected.saturating_sub(objects.found);
        std::mem::take(&mut self.objects)
            .into_iter()
            .map(|(ino, objects)| (ino, lacking(objects)))
            .filter(|(_, count)| *count > 0)
            .collect()
    }
}

#[cfg(test)]
mod tests;
