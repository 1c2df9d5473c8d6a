//! Check that the records of the metadata pool, and the objects of the files, form one tree (I6, I7, R15).
//!
//! [`TreeCheck`] gets all records, and then all objects, either at once or for one [`Part`] of the inodes after the
//! other. It needs memory for the inodes of one part, and for the parents that the caller leaves in it.
//!
//! Records that are read while the cluster works can contradict each other. Then a [`Finding`] is only a suspicion. The
//! functions of this module also check single inodes and names again.

mod bodies;
mod finding;
mod inode;

use std::collections::BTreeMap;
use std::collections::hash_map::Entry;

use bytes::Bytes;
use pando_proto::generation::original_of_copy;
use pando_proto::mds::{
    CloneEnd, DentryRecord, FileKind, IndexHead, IndexPage, InodeRecord, NameVersionRecord, RangeRecord,
    RemovedNameRecord, SavedInodeRecord, VersionRecord,
};
use pando_proto::random::GOLDEN;
use pando_proto::{Error, Ino};
use rustc_hash::{FxHashMap, FxHashSet};

use crate::inline::placement::stored_body;
use crate::store::pipeline::redo::decode_record;
use crate::store::records::Key;
use bodies::Bodies;
pub use bodies::needed_body;
pub use finding::{Finding, InodeProblem, Name};
pub use inode::{InodeRecords, body_length, body_length_in_head};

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

/// Returns the living, the saved or the earlier inode in a record.
///
/// Errors: the value cannot be read.
pub fn inode_in(key: &Key, value: &Bytes) -> Result<Option<InodeRecord>, Error> {
    match key {
        Key::Inode(_) => decode_record(value).map(Some),
        Key::SavedInode(_) => Ok(decode_record::<SavedInodeRecord>(value)?.inode),
        Key::Version(..) => Ok(decode_record::<VersionRecord>(value)?.inode),
        _ => Ok(None),
    }
}

/// Checks a record that is compared with no other one, because it ends independently of its inode (R100, R126).
///
/// Errors: the value cannot be read.
pub fn check_alone(key: &Key, value: &Bytes) -> Result<(), Error> {
    match key {
        Key::NameVersion(..) => decode_record::<NameVersionRecord>(value).map(drop),
        Key::RemovedName(..) => decode_record::<RemovedNameRecord>(value).map(drop),
        Key::Clone(_) | Key::CloneEnd(_) => decode_record::<CloneEnd>(value).map(drop),
        Key::Range(_) => decode_record::<RangeRecord>(value).map(drop),
        Key::Index(_, 0) => decode_record::<IndexHead>(value).map(drop),
        Key::Index(..) => {
            let page: IndexPage = decode_record(value)?;
            page.entries.iter().try_for_each(|entry| decode_record::<InodeRecord>(&entry.inode).map(drop))
        }
        _ => Ok(()),
    }
}

/// Returns the inodes whose parts need a record. A dentry concerns its directory, and the inode that it names. A
/// clone also concerns the inode whose content it shares.
pub fn inodes_of_record(key: &Key, value: &Bytes) -> [Option<Ino>; 2] {
    match key {
        Key::Dentry(dir, _) => [Some(*dir), decode_record::<DentryRecord>(value).ok().map(|it| Ino(it.ino))],
        Key::Purge(ino) => [Some(*ino), None],
        Key::MovedBody(_, ino) | Key::KeptBody { ino, .. } => [Some(*ino), None],
        _ => {
            let origin = inode_in(key, value).ok().flatten().and_then(|inode| inode.origin);
            [InodeRecords::owner(key), origin.map(|origin| Ino(origin.ino))]
        }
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
    bodies: Bodies,
    /// Directories, and the directories that contain them. The caller may remove those that are in no loop.
    pub parents: BTreeMap<Ino, Ino>,
    /// Files whose data are in objects, and the number of objects that they may have (R23).
    objects: FxHashMap<Ino, u64>,
    /// Files with versions, and the number of objects that these may have.
    kept_objects: FxHashMap<Ino, u64>,
    /// Inodes whose objects are being deleted.
    purges: FxHashSet<Ino>,
    /// Number of inodes.
    pub inode_count: u64,
    /// Number of inodes without a name, which are deleted after the last close.
    pub orphan_count: u64,
    /// Number of inodes in the trash.
    pub saved_count: u64,
    /// Number of earlier states of inodes.
    pub version_count: u64,
    /// Number of living, saved and earlier inodes that are marked because of lost parts (R115).
    pub marked_count: u64,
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
        if let Some((ino, inode)) = InodeRecords::owner(key).zip(inode_in(key, value)?) {
            // A clone comes a second time, with the part of its origin.
            if let Some(body) = needed_body(key, &inode).filter(|body| self.part.contains(bodies::writer_of(body))) {
                self.bodies.note_reader(body, ino, inode.size);
            }
            self.marked_count +=
                u64::from(self.part.contains(ino) && crate::features::repair::lost_bytes(&inode).is_some());
            match key {
                _ if !self.part.contains(ino) => return Ok(()),
                Key::Inode(_) => self.add_inode(ino, &inode),
                Key::Version(..) if inode.max_size > 0 && inode.object_size > 0 => {
                    let count = self.kept_objects.entry(ino).or_default();
                    *count = inode.max_size.div_ceil(inode.object_size).max(*count);
                }
                _ => {}
            }
        }
        match key {
            Key::Dentry(dir, name) => {
                let dentry: DentryRecord = decode_record(value)?;
                if self.part.contains(Ino(dentry.ino)) {
                    self.count_name(Name::new(*dir, name, Ino(dentry.ino)), 1);
                }
            }
            Key::BackLink(ino, dir, name) => self.count_name(Name::new(*dir, name, *ino), -1),
            Key::MovedBody(..) | Key::KeptBody { .. } => self.add_body(key.clone(), body_length(value)?),
            Key::Purge(ino) => drop(self.purges.insert(*ino)),
            Key::Orphan(_) => self.orphan_count += 1,
            Key::Version(..) => self.version_count += 1,
            Key::SavedInode(ino) => self.add_saved_inode(*ino, decode_record(value)?),
            _ => check_alone(key, value)?,
        }
        if let Some(ino) = InodeRecords::owner(key).filter(|ino| self.part.contains(*ino)) {
            self.inodes.entry(ino).or_default().add(key, value)?;
        }
        Ok(())
    }

    /// Adds a body by the bytes of its content, in place of its record.
    pub fn add_body(&mut self, key: Key, bytes: u64) {
        match key {
            Key::Body(ino) => self.inodes.entry(ino).or_default().add_home_body(bytes),
            other => self.bodies.note_found(other, bytes),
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
        self.add_content(ino, inode);
    }

    fn add_saved_inode(&mut self, ino: Ino, saved: SavedInodeRecord) {
        self.saved_count += 1;
        if saved.is_doomed {
            // The content may exist or not.
            self.purges.insert(ino);
        } else {
            self.add_content(ino, &saved.inode.unwrap_or_default());
        }
    }

    /// Notes the moved body and the objects of an inode.
    fn add_content(&mut self, ino: Ino, inode: &InodeRecord) {
        if let Some(key) = stored_body(ino, inode).filter(|key| *key != Key::Body(ino)) {
            self.bodies.note_owner(key, inode.size);
            self.inodes.entry(ino).or_default().add_body(inode.size);
        }
        if inode.max_size > 0 && inode.object_size > 0 {
            self.objects.insert(ino, inode.max_size.div_ceil(inode.object_size));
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
        let mut findings = std::mem::take(&mut self.bodies).findings(&self.inodes);
        let wrong = |(ino, records): (Ino, InodeRecords)| records.problem().map(|problem| Finding::Inode(ino, problem));
        findings.extend(std::mem::take(&mut self.inodes).into_iter().filter_map(wrong));
        let names = std::mem::take(&mut self.names).into_iter();
        findings.extend(names.map(|(name, halves)| Finding::Name(name, halves > 0)));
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
        // R102: a copy ends before the last version of its file.
        if let Some((ino, _)) = original_of_copy(ino, index) {
            return self.kept_objects.contains_key(&ino);
        }
        let is_allowed = |counts: &FxHashMap<Ino, u64>| counts.get(&ino).is_some_and(|count| index < *count);
        is_allowed(&self.objects) || is_allowed(&self.kept_objects) || self.purges.contains(&ino)
    }

    /// Frees the memory of a part. Call it after its last object. A missing object is no finding: it may be a hole (R113).
    pub fn end_objects(&mut self) {
        self.purges.clear();
        self.kept_objects.clear();
        self.objects.clear();
    }
}

#[cfg(test)]
mod tests;
