//! Division of a cache between a subtree and directories that become subtrees (R11).
//!
//! Each item of all LRU lists is examined once, from the oldest to the newest. So all parts keep the order of use, and
//! a slice may end anywhere (R27).

use pando_proto::Ino;
use rustc_hash::FxHashMap;

use super::records::Scan;
use super::{Cache, LARGE_DIR_SHARE, Slot};
use crate::files::inos::InoRange;
use crate::store::inode::is_dir;

/// Subtree to which an inode belongs after the split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Stays,
    /// It goes to the new subtree with this index.
    Goes(usize),
    /// The cache does not show where the inode belongs. It is forgotten, because a copy on the wrong side would become
    /// outdated.
    Unknown,
}

/// Division of a cache that is under way.
#[derive(Debug)]
pub(crate) struct CacheSplit {
    /// Nodes that were not examined yet.
    nodes: Scan,
    /// Bodies that were not examined yet.
    bodies: Scan,
    /// The new subtrees of the nodes that have gone, while their bodies are still here.
    body_sides: FxHashMap<Ino, usize>,
    /// The roots, and the results for directories.
    sides: FxHashMap<Ino, Side>,
}

impl Cache {
    /// Begins to move everything below each of `goes` to its empty cache in `others`. The rest below `stays` remains.
    pub fn begin_split<'a>(
        &mut self,
        stays: Ino,
        goes: &[Ino],
        others: impl Iterator<Item = &'a mut Self>,
    ) -> CacheSplit {
        others.for_each(|other| other.sequence = self.sequence);
        let goes = goes.iter().enumerate().map(|(index, root)| (*root, Side::Goes(index)));
        CacheSplit {
            nodes: self.nodes.begin_scan(),
            bodies: self.bodies.begin_scan(),
            body_sides: FxHashMap::default(),
            sides: goes.chain([(stays, Side::Stays)]).collect(),
        }
    }

    /// Examines up to `max_items` items, and returns whether there are more. Free inode numbers of forgotten
    /// directories are added to `leftover`.
    pub fn split_step(
        &mut self,
        split: &mut CacheSplit,
        others: &mut [&mut Self],
        max_items: usize,
        leftover: &mut Vec<InoRange>,
    ) -> bool {
        for _ in 0..max_items.max(1) {
            if let Some(ino) = self.nodes.next(&mut split.nodes) {
                self.split_node(ino, split, others, leftover);
            } else if let Some(ino) = self.bodies.next(&mut split.bodies) {
                self.split_body(ino, split, others);
            } else {
                return false;
            }
        }
        true
    }

    fn split_node(&mut self, ino: Ino, split: &mut CacheSplit, others: &mut [&mut Self], leftover: &mut Vec<InoRange>) {
        match self.side(split, ino) {
            Side::Stays => {}
            Side::Goes(index) => {
                others[index].take_node(ino, self);
                if self.bodies.contains(ino) {
                    split.body_sides.insert(ino, index);
                }
            }
            Side::Unknown => {
                leftover.extend(self.remove_node(ino).map(|node| node.ino_range).filter(|run| run.next < run.end))
            }
        }
    }

    fn split_body(&mut self, ino: Ino, split: &mut CacheSplit, others: &mut [&mut Self]) {
        match split.body_sides.remove(&ino) {
            Some(index) => others[index].take_body(ino, self),
            None if self.nodes.contains(ino) => {}
            None => self.remove_body(ino),
        }
    }

    /// Moves a body from another cache to this one, into the same list.
    pub(super) fn take_body(&mut self, ino: Ino, from: &mut Self) {
        let reused = from.bodies.is_reused(ino);
        let Some(body) = from.bodies.remove(ino) else { return };
        self.remove_body(ino);
        self.bodies.insert(ino, body, reused);
    }

    /// Moves a node from another cache to this one, into the same list.
    pub(super) fn take_node(&mut self, ino: Ino, from: &mut Self) {
        let reused = from.nodes.is_reused(ino);
        let Some(node) = from.remove_node(ino) else { return };
        self.remove_node(ino);
        if node.names.as_ref().is_some_and(|names| names.bytes > self.budget / LARGE_DIR_SHARE) {
            self.large_dirs.insert(ino);
        }
        self.nodes.insert(ino, node, reused);
    }

    /// Follows the parent directories to one of the roots. The results for directories are stored, because moved
    /// directories are no longer here.
    fn side(&self, split: &mut CacheSplit, ino: Ino) -> Side {
        let (mut at, mut passed) = (ino, Vec::new());
        let side = loop {
            if let Some(side) = split.sides.get(&at) {
                break *side;
            }
            let known = self.nodes.peek(at).map(|node| &node.inode);
            let Some(Slot::Present(inode)) = known else { break Side::Unknown };
            // An orphan stays where it was. A cycle belongs nowhere.
            if inode.dead || passed.len() > self.nodes.len() {
                break Side::Unknown;
            }
            if is_dir(inode) {
                passed.push(at);
            }
            at = Ino(inode.parent);
        };
        split.sides.extend(passed.into_iter().map(|dir| (dir, side)));
        side
    }
}
