//! Division of a cache between a subtree and a directory that becomes a subtree (R11).
//!
//! Each item of all LRU lists is examined once, from the oldest to the newest. So both parts keep the order of use, and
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
    Goes,
    /// The cache does not show where the inode belongs. It is forgotten, because a copy on the wrong side would become
    /// outdated.
    Unknown,
}

/// Division of a cache that is under way.
#[derive(Debug)]
pub(crate) struct CacheSplit {
    /// Root directories of the old and of the new subtree.
    roots: (Ino, Ino),
    /// Nodes that were not examined yet.
    nodes: Scan,
    /// Bodies that were not examined yet.
    bodies: Scan,
    /// Results for directories.
    sides: FxHashMap<Ino, Side>,
}

impl Cache {
    /// Begins to move everything below `goes` to the empty cache `other`. Everything below `stays` remains.
    pub fn begin_split(&mut self, stays: Ino, goes: Ino, other: &mut Self) -> CacheSplit {
        other.sequence = self.sequence;
        CacheSplit {
            roots: (stays, goes),
            nodes: self.nodes.begin_scan(),
            bodies: self.bodies.begin_scan(),
            sides: FxHashMap::default(),
        }
    }

    /// Examines up to `max_items` items, and returns whether there are more. Free inode numbers of forgotten
    /// directories are added to `leftover`.
    pub fn split_step(
        &mut self,
        split: &mut CacheSplit,
        other: &mut Self,
        max_items: usize,
        leftover: &mut Vec<InoRange>,
    ) -> bool {
        for _ in 0..max_items.max(1) {
            if let Some(ino) = self.nodes.next(&mut split.nodes) {
                self.split_node(ino, split, other, leftover);
            } else if let Some(ino) = self.bodies.next(&mut split.bodies) {
                self.split_body(ino, other);
            } else {
                return false;
            }
        }
        true
    }

    fn split_node(&mut self, ino: Ino, split: &mut CacheSplit, other: &mut Self, leftover: &mut Vec<InoRange>) {
        match self.side(split, ino) {
            Side::Stays => {}
            Side::Goes => other.take_node(ino, self),
            Side::Unknown => {
                leftover.extend(self.remove_node(ino).map(|node| node.ino_range).filter(|run| run.next < run.end))
            }
        }
    }

    fn split_body(&mut self, ino: Ino, other: &mut Self) {
        if self.nodes.contains(ino) {
            return;
        }
        if other.nodes.contains(ino) {
            other.take_body(ino, self);
        } else {
            self.remove_body(ino);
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
        let (mut at, mut passed, (stays, goes)) = (ino, Vec::new(), split.roots);
        let side = loop {
            if at == goes {
                break Side::Goes;
            }
            if at == stays {
                break Side::Stays;
            }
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
