//! Owner of an inode, and operations that concern the borders of the subtree (R15, R16).

use pando_proto::{Errno, Ino, SubtreeId};
use smallvec::SmallVec;

use crate::api::Fetch;
use crate::operation::interrupt::{Interrupt, OpResult, lost};
use crate::operation::view::{MAX_DEPTH, View};
use crate::store::inode::{Inode, is_dir};
use crate::store::records::Key;

impl View<'_> {
    /// True if the cluster has only one subtree.
    pub fn is_only_subtree(&self) -> bool {
        self.ns.bounds.index.roots.len() < 2
    }

    /// The other subtree whose root directory this inode is.
    pub fn foreign_root(&self, ino: Ino) -> Option<SubtreeId> {
        if self.is_only_subtree() {
            return None;
        }
        let tree = &self.ns.bounds;
        tree.index.roots.get(&ino).copied().filter(|subtree| *subtree != tree.subtree)
    }

    /// Records that the target is this inode of another subtree.
    pub fn cross_to_inode(&mut self, subtree: SubtreeId, base: Ino) -> Interrupt {
        crate::operation::resolve::cross(self, subtree, base, &[], false)
    }

    /// Finds the subtree to which an inode belongs. `None` means this subtree (R15).
    ///
    /// The function follows the parent directories up to the root of a subtree. Inodes of other subtrees that it has
    /// read are forgotten after the operation.
    ///
    /// An orphan has no parent directory. If it is open here, or if a session may still reclaim a handle to it, this
    /// subtree serves it.
    pub fn owner(&mut self, ino: Ino) -> OpResult<Option<SubtreeId>> {
        let root = self.root();
        if ino == root || self.is_only_subtree() {
            return Ok(None);
        }
        let mut climbed: SmallVec<Ino, 16> = SmallVec::new();
        let mut at = ino;
        loop {
            if at == root || self.ns.cache.peek(at).is_some_and(|node| node.is_own) {
                climbed.iter().for_each(|ino| self.ns.cache.mark_own(*ino));
                return Ok(None);
            }
            if let Some(subtree) = self.foreign_root(at) {
                self.foreign_inodes.extend(climbed);
                return Ok(Some(subtree));
            }
            let inode = if at.is_valid() { self.try_inode(at)? } else { None };
            let alive = inode.filter(|inode| !inode.dead);
            match alive {
                Some(inode) if climbed.len() < MAX_DEPTH as usize => {
                    climbed.push(at);
                    at = Ino(inode.parent);
                }
                None if at == ino => return self.orphan_owner(ino),
                _ if self.ctx.suspects_loss => return Err(lost("the directory", at).into()),
                // The records contradict each other because the owner moves the directory at this moment. They are read
                // again.
                _ => {
                    climbed.iter().chain([&at]).for_each(|ino| self.ns.cache.forget_foreign(*ino));
                    return Err(self.need(Fetch::Record(Key::Inode(ino))));
                }
            }
        }
    }

    /// Forgets the inodes of other subtrees at the end of an operation. They may be outdated by the next one.
    pub fn forget_foreign(&mut self) {
        for ino in std::mem::take(&mut self.foreign_inodes) {
            self.ns.cache.forget_foreign(ino);
        }
    }

    /// Forgets the inodes of other subtrees after an operation that has succeeded. An inode that the operation changes
    /// belongs to this subtree, and stays: its old record names the directory whose leases and journal the change
    /// concerns (R29, R68).
    pub fn forget_unchanged_foreign(&mut self) {
        for ino in std::mem::take(&mut self.foreign_inodes) {
            if !self.has_staged(ino) {
                self.ns.cache.forget_foreign(ino);
            }
        }
    }

    /// Finds the subtree of an inode without a path to a root: the inode is deleted, or an orphan.
    fn orphan_owner(&mut self, ino: Ino) -> OpResult<Option<SubtreeId>> {
        let held = self.ns.handles.is_open(ino) || self.ns.may_lack_handles() || self.ctx.awaited;
        if let Some(orphan) = self.try_inode(ino)? {
            if let Some(owner) = self.foreign_orphan_owner(&orphan) {
                self.foreign_inodes.push(ino);
                return Ok(Some(owner));
            }
            // R74: any subtree serves the orphan of a forgotten one, so the right to this subtree proves nothing.
            let is_own = self.ns.bounds.index.successor(SubtreeId(orphan.orphan_of)) == self.ns.config.subtree;
            if held && (is_own || self.ctx.limits.is_none() || self.ns.handles.is_open_in(self.ctx.client, ino)) {
                return Ok(None);
            }
        }
        self.foreign_inodes.push(ino);
        Err(Errno::ESTALE.into())
    }

    /// The other subtree to which an orphan belongs: the one that removed its last name, or the one into which that was
    /// merged.
    pub fn foreign_orphan_owner(&self, orphan: &Inode) -> Option<SubtreeId> {
        let forest = &self.ns.bounds.index;
        let owner = forest.successor(SubtreeId(orphan.orphan_of));
        (owner != self.ns.config.subtree && forest.roots.values().any(|other| *other == owner)).then_some(owner)
    }

    /// Requests new route versions for all subtrees below these directories, before the path to them changes (R16).
    pub fn raise_routes(&mut self, dirs: &[(Ino, &Inode)]) -> OpResult<()> {
        for (dir, inode) in dirs {
            self.collect_routes(*dir, inode)?;
        }
        if self.routes.is_empty() { Ok(()) } else { Err(Interrupt::NeedRoutes) }
    }

    /// Adds the subtrees below a directory whose route versions were not raised yet.
    fn collect_routes(&mut self, dir: Ino, inode: &Inode) -> OpResult<()> {
        let (root, count) = (self.root(), self.ns.bounds.children.len());
        // R107: the routes into the root's snapshots have the version of this subtree.
        let own = self.ns.config.subtree;
        if dir == root && self.ns.coverage.shows_snapshots && !self.ctx.routes.contains(&own) {
            self.routes.push(own);
        }
        // A directory without subdirectories has no subtree below it.
        if count == 0 || !is_dir(inode) || inode.nlink <= 2 {
            return Ok(());
        }
        for at in 0..count {
            let (child, parent_dir) = self.ns.bounds.children[at];
            if self.ctx.routes.contains(&child) || self.routes.contains(&child) {
                continue;
            }
            if dir == root || self.is_below(dir, parent_dir)? {
                self.routes.push(child);
            }
        }
        Ok(())
    }

    /// True if the directory `at` of this subtree is `dir` or below it.
    pub fn is_below(&mut self, dir: Ino, mut at: Ino) -> OpResult<bool> {
        let root = self.root();
        for _ in 0..MAX_DEPTH {
            if at == dir {
                return Ok(true);
            }
            if at == root {
                return Ok(false);
            }
            // The cluster map may be older or newer than the records, and name a directory that does not exist here.
            let Some(inode) = self.try_inode(at)? else { return Ok(false) };
            at = Ino(inode.parent);
        }
        Ok(false)
    }
}
