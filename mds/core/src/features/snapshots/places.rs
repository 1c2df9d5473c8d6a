//! The present places of inodes (R15), and the right to a file in a snapshot that follows from them (R122).

use std::collections::BTreeMap;

use pando_cluster_map::ClusterMap;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::Taker;
use pando_proto::{Error, Ino, Reason, SubtreeId};

use super::FurtherName;
use super::records::AtSnapshot;
use crate::features::excerpt::{Excerpt, MAX_DEPTH};
use crate::operation::interrupt::OpResult;

/// The place of an inode.
#[derive(Debug)]
pub(crate) struct Place {
    /// The path by the primary names.
    pub path: Vec<u8>,
    /// The inode, and the directories above it.
    pub inos: Vec<Ino>,
    /// The subtree that owns the inode.
    pub subtree: SubtreeId,
}

/// Returns true if the credential of a user who has made a clone could not read everything.
pub(super) fn is_limited(taker: &Taker) -> bool {
    !taker.readable_roots.is_empty() && !taker.readable_roots.contains(&Ino::ROOT.0)
}

/// A finder of places in the subtrees of one map.
#[derive(Debug)]
pub(crate) struct Places<'a> {
    map: &'a ClusterMap,
    /// The subtrees by their roots. Empty until the first search, because most readers need none.
    roots: BTreeMap<Ino, SubtreeId>,
}

impl<'a> Places<'a> {
    /// Returns a finder.
    pub fn new(map: &'a ClusterMap) -> Self {
        Self { map, roots: BTreeMap::new() }
    }

    /// Returns the place of an inode, unless it was removed, or is too deep.
    pub fn place_of(&mut self, excerpt: &mut Excerpt, mut ino: Ino) -> OpResult<Option<Place>> {
        let mut inos = Vec::new();
        let mut names = Vec::new();
        while ino != Ino::ROOT {
            let Some((dir, name)) = excerpt.parent(ino)? else { return Ok(None) };
            if inos.len() == MAX_DEPTH {
                return Ok(None);
            }
            inos.push(ino);
            names.push(name);
            ino = dir;
        }
        if self.roots.is_empty() {
            self.roots = self.map.subtrees.iter().map(|(id, subtree)| (subtree.root, *id)).collect();
        }
        let subtree = inos.iter().find_map(|ino| self.roots.get(ino)).copied().unwrap_or(ROOT_SUBTREE);
        let path = names.iter().rev().flat_map(|name| b"/".iter().chain(name.iter())).copied().collect();
        Ok(Some(Place { path, inos, subtree }))
    }

    /// Returns true if an identity may read a file under a further name. `may_read` gives its right to a directory.
    pub(super) fn allow(
        &mut self,
        excerpt: &mut Excerpt,
        name: FurtherName,
        may_read: impl Fn(&Place) -> bool,
    ) -> OpResult<bool> {
        // In the living tree too, a file follows its remaining name when the primary one is gone (R15).
        if self.place_of(excerpt, name.primary_dir)?.is_none_or(|place| may_read(&place)) {
            return Ok(true);
        }
        self.was_inside(excerpt, name)
    }

    /// Returns true if all users who have made a clone may read a file under a further name.
    pub(super) fn allow_takers(
        &mut self,
        excerpt: &mut Excerpt,
        name: FurtherName,
        takers: &[Taker],
    ) -> OpResult<bool> {
        for Taker { readable_roots: roots, .. } in takers.iter().filter(|taker| is_limited(taker)) {
            if !self.allow(excerpt, name, |place| place.inos.iter().any(|dir| roots.contains(&dir.0)))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns true if the snapshot has the primary name too. Its directory may have been moved out since.
    pub(super) fn was_inside(
        &self,
        excerpt: &mut Excerpt,
        FurtherName { snapshot, primary_dir }: FurtherName,
    ) -> OpResult<bool> {
        let Some(top) = self.map.snapshots.as_ref().and_then(|all| all.by_number.get(&snapshot)) else {
            return Err(Error::new(Reason::Unavailable, "this rank does not know the snapshot yet").into());
        };
        let mut dir = primary_dir;
        for _ in 0..MAX_DEPTH {
            if dir == Ino(top.root) || dir == Ino::ROOT {
                break;
            }
            let inode = AtSnapshot(snapshot).inode(excerpt, dir)?;
            // A directory outside of the tree leaves no version when it changes, and so seems lost.
            if inode.lost_parts.is_some() {
                return Ok(false);
            }
            dir = Ino(inode.parent);
        }
        Ok(dir == Ino(top.root))
    }
}
