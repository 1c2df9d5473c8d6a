//! Split of directories from their subtree: the cache is divided (R11).

use pando_proto::Ino;

use crate::cache::split::CacheSplit;
use crate::files::inos::InoRange;
use crate::{Config, Namespace};

/// Split of a cache that is under way.
#[derive(Debug)]
pub struct Splitting {
    namespaces: Vec<Namespace>,
    cache_split: CacheSplit,
}

impl Namespace {
    /// Begins to move cached records to a new namespace for each of `configs`: those of its root, and of everything below
    /// that. No root lies below another. Until [`finish_split`](Self::finish_split) this namespace runs no operations, and
    /// all its batches are durable.
    pub fn begin_split(&mut self, configs: Vec<Config>) -> Splitting {
        debug_assert!(self.cache.is_clean(), "R11: drained before a split");
        self.heat.traffic.forget_load();
        let roots: Vec<Ino> = configs.iter().map(|config| config.root).collect();
        let mut namespaces: Vec<_> = configs.into_iter().map(Namespace::new).collect();
        let others = namespaces.iter_mut().map(|namespace| &mut namespace.cache);
        let cache_split = self.cache.begin_split(self.config.root, &roots, others);
        Splitting { namespaces, cache_split }
    }

    /// Examines up to `max_items` items (R27), and returns whether there are more.
    pub fn split_slice(&mut self, splitting: &mut Splitting, max_items: usize) -> bool {
        let mut leftover: Vec<InoRange> = Vec::new();
        let mut others: Vec<_> = splitting.namespaces.iter_mut().map(|namespace| &mut namespace.cache).collect();
        let more = self.cache.split_step(&mut splitting.cache_split, &mut others, max_items, &mut leftover);
        leftover.into_iter().for_each(|run| self.inos.give_back(run));
        more
    }

    /// Moves the rest, and returns the namespaces of the new subtrees. Their borders are not set yet. Their only free inode
    /// numbers are those that their directories have taken before.
    pub fn finish_split(&mut self, mut splitting: Splitting) -> Vec<Namespace> {
        while self.split_slice(&mut splitting, usize::MAX) {}
        splitting.namespaces
    }
}
