//! Merge of two caches, when a subtree is merged into its parent subtree (R11).
//!
//! A cache may contain inodes of other subtrees for a moment: directories that an operation has read to find the owner
//! of an inode. After the merge they would be taken for own inodes, although they may be outdated. So each cache first
//! keeps only what certainly belongs to its subtree: inodes that were written here, or found by a name here.

use pando_proto::Ino;
use rustc_hash::FxHashMap;

use super::names::State;
use super::records::Scan;
use super::{Cache, Slot};
use crate::files::inos::InoRange;

/// Scan of a cache for inodes of other subtrees.
#[derive(Debug)]
pub(crate) struct OwnershipScan {
    /// Nodes that were not examined yet.
    nodes: Scan,
    /// Bodies that were not examined yet.
    bodies: Scan,
    /// Directories that were examined: true if they belong to the subtree.
    known: FxHashMap<Ino, bool>,
}

impl Cache {
    /// Begins to look for inodes that do not belong to the subtree of `root`. Everything below the `foreign`
    /// directories does not.
    pub fn begin_ownership_scan(&self, root: Ino, foreign: impl Iterator<Item = Ino>) -> OwnershipScan {
        let mut known: FxHashMap<Ino, bool> = foreign.map(|ino| (ino, false)).collect();
        known.insert(root, true);
        OwnershipScan { nodes: self.nodes.begin_scan(), bodies: self.bodies.begin_scan(), known }
    }

    /// Examines up to `max_items` items, and forgets those that may belong to other subtrees. Returns whether there are
    /// more. Free inode numbers of forgotten directories are added to `leftover`.
    pub fn retain_own(&mut self, scan: &mut OwnershipScan, max_items: usize, leftover: &mut Vec<InoRange>) -> bool {
        for _ in 0..max_items.max(1) {
            if let Some(ino) = self.nodes.next(&mut scan.nodes) {
                if !self.is_certainly_own(scan, ino) {
                    leftover.extend(self.remove_node(ino).map(|node| node.ino_range).filter(|run| run.next < run.end));
                }
            } else if let Some(ino) = self.bodies.next(&mut scan.bodies) {
                if !self.nodes.contains(ino) {
                    self.remove_body(ino);
                }
            } else {
                return false;
            }
        }
        true
    }

    /// Follows names in memory to the root, or to an inode that was written here. Names are fetched only for
    /// directories of this subtree, and are removed when their inode moves to another subtree.
    fn is_certainly_own(&self, scan: &mut OwnershipScan, ino: Ino) -> bool {
        let (mut at, mut passed) = (ino, Vec::new());
        let own = loop {
            if let Some(own) = scan.known.get(&at) {
                break *own;
            }
            let Some(node) = self.nodes.peek(at) else { break false };
            let Slot::Present(inode) = &node.inode else { break false };
            if node.is_own {
                break true;
            }
            let above = Ino(inode.parent);
            let names = self.nodes.peek(above).and_then(|dir| dir.names.as_ref());
            let named = names.and_then(|names| names.state_of(&inode.name));
            let is_named = matches!(named, Some(State::Present(dentry)) if dentry.ino == at);
            if inode.dead || !is_named || passed.len() > self.nodes.len() {
                break false;
            }
            passed.push(at);
            at = above;
        };
        // Results for files are not stored, because nothing asks for them again.
        scan.known.extend(passed.into_iter().skip_while(|at| *at == ino).map(|dir| (dir, own)));
        own
    }

    /// Moves up to `max_items` items of another cache to this one, and returns whether there are more. The other cache
    /// contains only own items by now.
    pub fn merge_from(&mut self, other: &mut Self, max_items: usize) -> bool {
        self.sequence = self.sequence.max(other.sequence);
        for _ in 0..max_items.max(1) {
            if let Some(ino) = other.nodes.oldest() {
                self.take_node(ino, other);
            } else if let Some(ino) = other.bodies.oldest() {
                self.take_body(ino, other);
            } else {
                return false;
            }
        }
        true
    }
}
