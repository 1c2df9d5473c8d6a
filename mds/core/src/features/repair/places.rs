//! The place of each inode after the repair (R114).
//!
//! A lost directory is made again if anything refers to it. It returns to the name that its parent, or the map, still
//! has. An inode without a free name gets a temporary one in its own subtree, and an ordinary rename then takes it to
//! `/lost+found`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use pando_proto::mds::FileKind;
use pando_proto::{Ino, MAX_NAME_BYTES};

use super::known::KnownRecords;
use super::loss::Way;
use crate::features::check::Name;
use crate::store::records::Key;

/// The directory for inodes that cannot return to their paths.
pub const LOST_AND_FOUND: &str = "/lost+found";

/// The facts of the cluster map about the root directory of a subtree other than the root subtree.
#[derive(Clone, Debug)]
pub struct SubtreeRoot {
    /// The directory that has its name.
    pub dir: Ino,
    /// That name.
    pub name: Bytes,
    /// The root directory of the parent subtree.
    pub parent_root: Ino,
}

/// The name that an inode gets from the repair.
#[derive(Clone, Debug)]
pub(super) struct Place {
    pub dir: Ino,
    pub name: Bytes,
    /// The later name in `/lost+found`, if `name` is temporary.
    pub found_as: Option<Bytes>,
}

impl Place {
    /// Returns a temporary place in a directory. `former` is the former name, or empty.
    pub fn temporary(dir: Ino, ino: Ino, former: &[u8]) -> Self {
        let mut found_as = ino.0.to_string().into_bytes();
        if !former.is_empty() {
            found_as.push(b'-');
            found_as.extend(former);
        }
        found_as.truncate(MAX_NAME_BYTES);
        Self { dir, name: format!("lost+found.{}", ino.0).into(), found_as: Some(found_as.into()) }
    }
}

/// See the [module](self).
pub(super) struct Places<'a> {
    pub known: &'a mut KnownRecords,
    pub roots: &'a BTreeMap<Ino, SubtreeRoot>,
    /// The first name that still leads to each lost inode.
    pub dangling: BTreeMap<Ino, Name>,
    /// The inodes that are made again, or get another primary name.
    pub planned: BTreeMap<Ino, Place>,
    /// The directories that are made again, each after those above it.
    pub lost_dirs: Vec<Ino>,
    /// The directories whose ancestors all exist, or are planned.
    anchored: BTreeSet<Ino>,
}

impl<'a> Places<'a> {
    pub fn new(known: &'a mut KnownRecords, roots: &'a BTreeMap<Ino, SubtreeRoot>) -> Self {
        let anchored = BTreeSet::from([Ino::ROOT]);
        Self { known, roots, dangling: BTreeMap::new(), planned: BTreeMap::new(), lost_dirs: Vec::new(), anchored }
    }

    /// Plans all lost directories from `dir` upwards. One without a known place goes into the directory `fallback`.
    pub fn anchor(&mut self, dir: Ino, mut fallback: Ino) {
        let mut climbed = BTreeSet::new();
        let mut lost = Vec::new();
        let mut at = dir;
        while !self.anchored.contains(&at) && climbed.insert(at) {
            if let Some(root) = self.roots.get(&at) {
                fallback = root.parent_root;
            }
            if !self.known.is_lost(at) {
                at = self.known.inode(at).filter(|inode| !inode.dead).map_or(Ino::ROOT, |inode| Ino(inode.parent));
                continue;
            }
            let place = self.former_place(at).unwrap_or_else(|| Place::temporary(fallback, at, b""));
            lost.push(at);
            let next = place.dir;
            self.planned.insert(at, place);
            at = next;
        }
        // A name from before a rename may lead back into the lost directory.
        if let Some(last) = lost.last().filter(|_| !self.anchored.contains(&at)) {
            self.planned.insert(*last, Place::temporary(fallback, *last, b""));
        }
        self.anchored.extend(climbed);
        self.lost_dirs.extend(lost.into_iter().rev());
    }

    fn former_place(&mut self, dir: Ino) -> Option<Place> {
        if let Some(root) = self.roots.get(&dir) {
            return Some(Place { dir: root.dir, name: root.name.clone(), found_as: None });
        }
        let known = self.dangling.get(&dir)?;
        let name = Bytes::copy_from_slice(&known.name);
        let is_directory = self.known.dentry(known.dir, &name)?.kind() == FileKind::Directory;
        is_directory.then_some(Place { dir: known.dir, name, found_as: None })
    }

    /// Returns the path of an inode after the repair. With `is_moved`, temporary names have gone to `/lost+found`.
    pub fn path(&mut self, ino: Ino, is_moved: bool) -> Vec<u8> {
        let mut names: Vec<Bytes> = Vec::new();
        let mut seen = BTreeSet::new();
        let mut at = ino;
        let mut path = Vec::new();
        while at != Ino::ROOT {
            let place = if seen.insert(at) { self.place_of(at) } else { None };
            let place = place.unwrap_or_else(|| Place::temporary(Ino::ROOT, at, b""));
            if let Some(found_as) = place.found_as.filter(|_| is_moved) {
                names.push(found_as);
                path.extend(LOST_AND_FOUND.as_bytes());
                break;
            }
            names.push(place.name);
            at = place.dir;
        }
        for name in names.iter().rev() {
            path.push(b'/');
            path.extend_from_slice(name);
        }
        if path.is_empty() { b"/".to_vec() } else { path }
    }

    /// Returns the path of a name after the repair.
    pub fn path_in(&mut self, dir: Ino, name: &[u8]) -> Vec<u8> {
        let parent = if dir == Ino::ROOT { Vec::new() } else { self.path(dir, true) };
        [&parent[..], b"/", name].concat()
    }

    /// Returns the path at the end of a way.
    pub fn path_of_way(&mut self, way: &Way) -> Vec<u8> {
        match way.path.strip_prefix(b"/") {
            Some(names) => self.path_in(way.base, names),
            None => self.path(way.base, true),
        }
    }

    /// Returns the planned place of an inode, or else its present or its last one.
    fn place_of(&mut self, ino: Ino) -> Option<Place> {
        if let Some(place) = self.planned.get(&ino) {
            return Some(place.clone());
        }
        if let Some(inode) = self.known.inode(ino).or_else(|| self.known.inode_in(&Key::SavedInode(ino))) {
            return Some(Place { dir: Ino(inode.parent), name: inode.name, found_as: None });
        }
        let name = self.dangling.get(&ino)?;
        Some(Place { dir: name.dir, name: Bytes::copy_from_slice(&name.name), found_as: None })
    }
}
