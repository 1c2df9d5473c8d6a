//! The subtrees of the cluster, seen from one of them: plain data.

use std::collections::BTreeMap;
use std::sync::Arc;

use pando_proto::{Ino, SubtreeId};

use crate::inline::known_limits::DirectoryLimit;

/// Borders of one subtree, by the cluster map.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SubtreeBounds {
    /// The subtree.
    pub subtree: SubtreeId,
    /// The parent subtree, and the directory that contains the name of this subtree's root. It is `None` for the root
    /// subtree.
    pub parent: Option<(SubtreeId, Ino)>,
    /// All subtrees; the subtrees of a rank share this index.
    pub index: Arc<SubtreeIndex>,
    /// Child subtrees, with the directories that contain the names of their roots.
    pub children: Vec<(SubtreeId, Ino)>,
    /// Inline limit that the root of this subtree inherits from the directories above it, in other subtrees.
    pub inherited_limit: Option<DirectoryLimit>,
}

/// All subtrees of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SubtreeIndex {
    /// Root directories of all subtrees.
    pub roots: BTreeMap<Ino, SubtreeId>,
    /// Subtrees that no longer exist, with the subtrees into which they were merged. Those may have been merged too.
    pub merged: BTreeMap<SubtreeId, SubtreeId>,
}

impl SubtreeIndex {
    /// The subtree, or the existing one that it was merged into.
    pub(crate) fn successor(&self, mut subtree: SubtreeId) -> SubtreeId {
        // Each step leads to another subtree, so the loop ends.
        for _ in 0..=self.merged.len() {
            match self.merged.get(&subtree) {
                Some(into) => subtree = *into,
                None => break,
            }
        }
        subtree
    }
}
