//! Merge of a child subtree: the caches of both become one (R11).

use crate::Namespace;
use crate::cache::merge::OwnershipScan;
use crate::files::inos::InoRange;

/// Merge of two caches that is under way.
#[derive(Debug)]
pub struct Merging {
    child: Namespace,
    own_scan: OwnershipScan,
    child_scan: OwnershipScan,
}

impl Namespace {
    /// Begins to take over the cache of a child subtree. Until [`finish_merge`](Self::finish_merge), neither namespace
    /// runs operations; all their batches are durable, and their borders are those from before the merge.
    pub fn begin_merge(&mut self, child: Self) -> Merging {
        debug_assert!(self.cache.is_clean() && child.cache.is_clean(), "R11: drained before a merge");
        let (above, below) = (self.config.root, child.config.root);
        let own = self.cache.begin_ownership_scan(above, self.bounds.index.roots.keys().copied().chain([below]));
        let childs = child.cache.begin_ownership_scan(below, child.bounds.index.roots.keys().copied().chain([above]));
        Merging { child, own_scan: own, child_scan: childs }
    }

    /// Examines up to `max_items` items (R27), and returns whether there are more.
    pub fn merge_slice(&mut self, joining: &mut Merging, max_items: usize) -> bool {
        let mut leftover: Vec<InoRange> = Vec::new();
        let Merging { child, own_scan, child_scan } = joining;
        let more = self.cache.retain_own(own_scan, max_items, &mut leftover)
            || child.cache.retain_own(child_scan, max_items, &mut leftover)
            || self.cache.merge_from(&mut child.cache, max_items);
        leftover.into_iter().for_each(|run| self.inos.give_back(run));
        more
    }

    /// Takes over the rest of the cache, and the free inode numbers of the child. [`set_bounds`](Self::set_bounds) sets
    /// the new borders afterwards.
    pub fn finish_merge(&mut self, mut joining: Merging) {
        while self.merge_slice(&mut joining, usize::MAX) {}
        self.inos.merge(joining.child.inos);
    }
}
