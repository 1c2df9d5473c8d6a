//! [`History`]: the living and removed directories that a restore has read, with their entries.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pando_proto::MAX_PATH_BYTES;
use pando_proto::mds::{Attr, FileKind, Remover, TrashKey, Xattr};

use super::deletion::Deletion;

/// Removed directories through which a rank descends: as many as a path can have.
pub const MAX_LEVELS: usize = MAX_PATH_BYTES / 2;
/// The permissions of the group and of others to list and to search.
const LOOK_BITS: u32 = 0o055;

/// An entry of a trash.
#[derive(Clone, Debug, Default)]
pub struct Entry {
    /// The name, the time of its removal, and the inode.
    pub key: TrashKey,
    /// The attributes at the removal.
    pub attr: Attr,
    /// The time at which the entry ends.
    pub expires: i64,
    /// The time of modification that the directory had before.
    pub dir_mtime: i64,
    /// The inode lives on under another name, and a restore links to it.
    pub is_linked: bool,
    /// The inode lives on under another name, and a restore copies it. `attr` has its present attributes.
    pub is_copy_of_living: bool,
    /// The caller may not read the content.
    pub is_forbidden: bool,
    /// The program that has removed the name. It is empty in entries of release 0.4.
    pub remover: Remover,
}

impl Entry {
    /// Returns true for a directory.
    pub fn is_dir(&self) -> bool {
        self.attr.kind() == FileKind::Directory
    }

    /// Returns true for a directory that a put has made. It goes with its last S3 key, and the next key makes another one.
    /// So one deletion may have removed its name several times (R149).
    pub(super) fn is_prefix(&self) -> bool {
        self.is_dir() && self.attr.digest.is_some()
    }
}

/// The entries of a directory, ordered by name and then by time.
#[derive(Clone, Debug, Default)]
pub struct Entries {
    /// The entries.
    pub list: Vec<Entry>,
    /// The trash has lost no entry that was removed after this time.
    pub complete_since: i64,
}

/// The attributes of a directory, with its ACLs.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The attributes.
    pub attr: Attr,
    /// The access ACL and the default ACL, as far as it has them, in this order.
    pub acls: Vec<Xattr>,
}

/// Returns true if everybody may list and search a directory. With an ACL, its mode allows nobody more than that (R101).
pub(super) fn is_public(dir: &Attr) -> bool {
    dir.mode & LOOK_BITS == LOOK_BITS
}

impl Facts {
    /// Returns true if two directories let the same users in. Owners and groups matter unless that is everybody.
    pub(super) fn has_same_permissions(&self, other: &Self) -> bool {
        let one = &self.attr;
        let another = &other.attr;
        let has_same_modes = (one.mode, one.mode_with_acl) == (another.mode, another.mode_with_acl);
        has_same_modes
            && self.acls == other.acls
            && (is_public(one) || (one.uid, one.gid) == (another.uid, another.gid))
    }
}

/// The number of a directory in a [`History`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirId(usize);

/// A living or removed directory.
#[derive(Debug)]
pub struct Dir {
    /// The path that it has, or would have now.
    pub path: PathBuf,
    /// The directory from which it was removed, and its entry there. `None` for a living one.
    pub removal: Option<(DirId, Arc<Entry>)>,
    /// The removed directories that lead to its entries, with itself.
    levels: usize,
    pub(super) entries: Option<Entries>,
    pub(super) facts: Option<Facts>,
}

impl Dir {
    /// Returns the path of a name in the directory.
    pub fn path_of(&self, name: &[u8]) -> PathBuf {
        self.path.join(OsStr::from_bytes(name))
    }

    pub(super) fn entry(&self) -> Option<&Entry> {
        self.removal.as_ref().map(|(_, entry)| &**entry)
    }

    /// Returns true if the user may read the entries, and a rank can.
    pub(super) fn is_readable(&self) -> bool {
        self.levels <= MAX_LEVELS && !self.entry().is_some_and(|entry| entry.is_forbidden)
    }
}

/// The things that a plan still needs.
#[derive(Debug, Default)]
pub struct Reads {
    /// The removed directories whose entries are missing.
    pub entries: Vec<DirId>,
    /// The directories whose facts are missing.
    pub facts: Vec<DirId>,
    pub(super) deletion: Option<Deletion>,
}

impl Reads {
    /// Returns the directories in one that was just read, and that were plainly removed with it. The caller reads these
    /// too, so that a deep tree is not judged once for each level.
    pub fn further_entries(&self, history: &History, read: DirId) -> Vec<DirId> {
        let dir = &history[read];
        let (Some(deletion), Some(removal), Some(entries)) = (&self.deletion, dir.entry(), &dir.entries) else {
            return Vec::new();
        };
        let is_plain = |entry: &&Entry| {
            let is_recent = entry.key.removed_at >= deletion.start();
            let is_of_same_process = entry.process() == removal.process();
            match deletion.is_by_time || entry.remover.process == 0 {
                true => is_recent && (is_of_same_process || deletion.is_by_time),
                false => is_of_same_process && entry.was_listed(),
            }
        };
        let lasts = entries.list.chunk_by(|one, other| one.key.name == other.key.name).filter_map(<[Entry]>::last);
        lasts.filter(is_plain).filter_map(|entry| history.unread(entry)).collect()
    }
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct History {
    dirs: Vec<Dir>,
    living: BTreeMap<PathBuf, DirId>,
    /// The removed directories by their inode numbers.
    removed: BTreeMap<u64, DirId>,
}

impl std::ops::Index<DirId> for History {
    type Output = Dir;

    fn index(&self, id: DirId) -> &Dir {
        &self.dirs[id.0]
    }
}

impl History {
    fn add(&mut self, dir: Dir) -> DirId {
        self.dirs.push(dir);
        DirId(self.dirs.len() - 1)
    }

    /// Returns the living directory with an absolute path. It is added with those above it, unless it is known.
    pub fn add_living(&mut self, path: &Path) -> DirId {
        let missing = Vec::from_iter(path.ancestors().take_while(|path| !self.living.contains_key(*path)));
        for path in missing {
            let id = self.add(Dir { path: path.to_owned(), removal: None, levels: 0, entries: None, facts: None });
            self.living.insert(path.to_owned(), id);
        }
        self.living[path]
    }

    /// Returns the directory that an entry of `parent` stands for. It is added unless it is known.
    pub fn add_removed(&mut self, parent: DirId, entry: &Entry) -> DirId {
        if let Some(known) = self.removed.get(&entry.key.ino) {
            return *known;
        }
        let Dir { levels, .. } = self[parent];
        // Only a directory with an ACL needs a further read.
        let facts = entry.attr.mode_with_acl.is_none().then(|| Facts { attr: entry.attr, acls: Vec::new() });
        let path = self[parent].path_of(&entry.key.name);
        let removal = Some((parent, Arc::new(entry.clone())));
        let id = self.add(Dir { path, removal, levels: levels + 1, entries: None, facts });
        self.removed.insert(entry.key.ino, id);
        id
    }

    /// Stores all entries of a directory.
    pub fn set_entries(&mut self, dir: DirId, entries: Entries) {
        for entry in entries.list.iter().filter(|entry| entry.is_dir()) {
            self.add_removed(dir, entry);
        }
        self.dirs[dir.0].entries = Some(entries);
    }

    /// Stores the facts of a directory.
    pub fn set_facts(&mut self, dir: DirId, facts: Facts) {
        self.dirs[dir.0].facts = Some(facts);
    }

    /// Returns the directory that an entry stands for, if it is one.
    pub(super) fn dir_of(&self, entry: &Entry) -> Option<DirId> {
        if entry.is_dir() { self.removed.get(&entry.key.ino).copied() } else { None }
    }

    /// Returns that directory if its entries can be read, and were not.
    pub(super) fn unread(&self, entry: &Entry) -> Option<DirId> {
        self.dir_of(entry).filter(|id| self[*id].is_readable() && self[*id].entries.is_none())
    }

    pub(super) fn living_at(&self, path: &Path) -> Option<DirId> {
        self.living.get(path).copied()
    }

    /// Returns a living directory and the known ones below it, each after those above it.
    pub(super) fn living_tree(&self, top: DirId) -> impl Iterator<Item = DirId> {
        let top = &self[top].path;
        self.living.range(top.clone()..).take_while(move |(path, _)| path.starts_with(top)).map(|(_, id)| *id)
    }

    /// Returns the directory in which another one is, or was.
    pub(super) fn parent_of(&self, dir: DirId) -> Option<DirId> {
        match &self[dir].removal {
            Some((parent, _)) => Some(*parent),
            None => self.living_at(self[dir].path.parent()?),
        }
    }

    /// Returns the directories above one, from its parent up.
    pub(super) fn above(&self, dir: DirId) -> impl Iterator<Item = DirId> {
        std::iter::successors(self.parent_of(dir), |dir| self.parent_of(*dir))
    }
}
