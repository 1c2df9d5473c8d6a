//! [`Directories`]: the directories with changes, and those above them, within a limit for their memory.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pando_proto::Ino;
use pando_proto::mds::ChangedDirectory;

use super::names::Place;

/// The bytes of all changed names. Each counts with its share of the answer.
const MAX_NAME_BYTES: usize = 768 << 10;
const BYTES_FOR_NAME: usize = 4;

/// A directory as the later snapshot has it.
#[derive(Debug, Default)]
pub(super) struct Directory {
    pub lasting_ino: u64,
    /// The place is unknown for the top, and for a directory without a name.
    pub place: Option<Place>,
    /// The caller may list and search the directory.
    pub is_open: bool,
    /// The inode has changed. So its entry in the parent differs.
    pub is_changed: bool,
    /// Any entry may differ.
    pub is_whole: bool,
    /// The entries that may differ, unless the directory is whole.
    names: BTreeSet<Bytes>,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Directories {
    pub by_ino: BTreeMap<Ino, Directory>,
    name_bytes: usize,
}

impl Directories {
    /// Notes an entry of a known directory. Beyond the limit, the directory becomes whole instead.
    pub fn add_name(&mut self, ino: Ino, name: &[u8]) {
        let Some(dir) = self.by_ino.get_mut(&ino).filter(|dir| !dir.is_whole) else { return };
        if dir.names.insert(Bytes::copy_from_slice(name)) {
            self.name_bytes += name.len() + BYTES_FOR_NAME;
        }
        if self.name_bytes > MAX_NAME_BYTES {
            self.make_whole(ino);
        }
    }

    pub fn make_whole(&mut self, ino: Ino) {
        let Some(dir) = self.by_ino.get_mut(&ino) else { return };
        dir.is_whole = true;
        self.name_bytes -= std::mem::take(&mut dir.names).iter().map(|name| name.len() + BYTES_FOR_NAME).sum::<usize>();
    }

    /// Forgets the directories that the caller cannot reach from the top. A closed one shows no name.
    pub fn keep_reachable(&mut self, top: Option<Ino>) {
        let mut children = BTreeMap::<Ino, Vec<Ino>>::new();
        for (ino, dir) in &self.by_ino {
            if let Some((parent, _)) = dir.place {
                children.entry(parent).or_default().push(*ino);
            }
        }
        let mut reached = BTreeSet::new();
        let mut waiting = Vec::from_iter(top);
        while let Some(ino) = waiting.pop() {
            reached.insert(ino);
            match self.by_ino.get(&ino) {
                Some(dir) if dir.is_open => waiting.extend(children.remove(&ino).unwrap_or_default()),
                _ => self.make_whole(ino),
            }
        }
        for ino in Vec::from_iter(self.by_ino.keys().copied().filter(|ino| !reached.contains(ino))) {
            self.make_whole(ino);
            self.by_ino.remove(&ino);
        }
        for (parent, name) in Vec::from_iter(self.changed().filter_map(|(_, dir)| dir.place.clone())) {
            self.add_name(parent, &name);
        }
    }

    /// Returns the directories whose inodes have changed.
    pub fn changed(&self) -> impl Iterator<Item = (&Ino, &Directory)> {
        self.by_ino.iter().filter(|(_, dir)| dir.is_changed)
    }

    pub fn to_proto(&self) -> Vec<ChangedDirectory> {
        let describe = |dir: &Directory| {
            let (parent, name) = dir.place.clone().unwrap_or((Ino(0), Bytes::new()));
            ChangedDirectory {
                lasting_ino: dir.lasting_ino,
                parent: self.by_ino.get(&parent).map_or(0, |parent| parent.lasting_ino),
                name,
                names: dir.names.iter().cloned().collect(),
                is_whole: dir.is_whole,
            }
        };
        self.by_ino.values().map(describe).collect()
    }
}
