//! The refusal of new data in a tree that a clone has replaced (R132).
//!
//! No path leads into such an *old tree*, but a working directory or a mount may still be there. The cluster is about to
//! remove it, with all that a program adds.

use std::collections::BTreeSet;

use pando_cluster_map::{ClusterMap, Standing};
use pando_proto::{Errno, Error, Ino, SubtreeId};
use smallvec::SmallVec;

use super::drafts::check_outside_drafts;
use crate::Namespace;
use crate::api::Fetch;
use crate::config::OldTrees;
use crate::operation::interrupt::OpResult;
use crate::operation::view::{MAX_DEPTH, View, filter_map_children};
use crate::store::inode::{Inode, awaited_remains, is_remains};

impl Namespace {
    /// Takes from a map whether the subtree may have old trees.
    pub fn set_old_trees(&mut self, map: &ClusterMap) {
        self.config.old_trees = match map.standing_of(self.config.subtree) {
            Standing::Replaced => OldTrees::Everywhere,
            _ if map.has_ending_clones() => OldTrees::BelowRoot,
            _ => OldTrees::Nowhere,
        };
    }

    /// Returns the child subtrees in the old trees of the root. The result may change when
    /// [`limits_version`](Self::limits_version) rises.
    ///
    /// # Errors
    /// Records that are not in memory: fetch and install them, then ask again.
    pub fn replaced_children(&mut self) -> Result<BTreeSet<SubtreeId>, SmallVec<Fetch, 2>> {
        filter_map_children(self, |view, child, dir| has_old_entries(view, dir).ok()?.then_some(child))
    }
}

/// Refuses new data in a directory of an old tree.
pub(crate) fn check_living(view: &mut View<'_>, dir: Ino) -> OpResult<()> {
    refuse_old(view, dir, Errno::ESTALE)
}

/// Refuses to make a subtree in an old tree, or in a draft. A rename may need one, and mv(1) copies the directory after EXDEV.
pub(crate) fn check_splittable(view: &mut View<'_>, dir: Ino) -> OpResult<()> {
    refuse_old(view, dir, Errno::EXDEV)?;
    // The first draft lets the map allow ends.
    if view.ns.config.old_trees == OldTrees::Nowhere { Ok(()) } else { check_outside_drafts(view, dir) }
}

fn refuse_old(view: &mut View<'_>, dir: Ino, errno: Errno) -> OpResult<()> {
    // A log has an exclusive lease, which no old tree grants. A clearing only moves old entries.
    if view.ctx.choices.is_some() || view.sees_old_entries {
        return Ok(());
    }
    if view.ns.config.old_trees != OldTrees::Everywhere && !has_old_entries(view, dir)? {
        return Ok(());
    }
    // I2: the refusal reveals the replacement.
    view.ancestor(view.root())?;
    let text = "a rollback or a promotion has replaced this directory: enter it again by its path";
    Err(Error::explained(errno, text.to_owned()).into())
}

/// Refuses new data in a file whose only name is in an old tree.
pub(crate) fn check_living_file(view: &mut View<'_>, file: &Inode) -> OpResult<()> {
    if file.nlink == 1 { check_living(view, Ino(file.parent)) } else { Ok(()) }
}

/// Returns true if the entries of a directory belong to an old tree of the subtree's root.
fn has_old_entries(view: &mut View<'_>, mut dir: Ino) -> OpResult<bool> {
    if view.ns.config.old_trees == OldTrees::Nowhere {
        return Ok(false);
    }
    let Some(root) = view.peek_inode(view.root())?.filter(|root| root.replaced.is_some()) else { return Ok(false) };
    // The new tree has no entries before the end of the clearing.
    if awaited_remains(&root).is_some() {
        return Ok(true);
    }
    for _ in 0..MAX_DEPTH {
        if dir == view.root() || !dir.is_valid() || view.foreign_root(dir).is_some() {
            break;
        }
        let Some(inode) = view.peek_inode(dir)? else { break };
        if is_remains(&inode) {
            return Ok(true);
        }
        dir = Ino(inode.parent);
    }
    Ok(false)
}
