//! Split of a directory from its subtree: the cache is divided (R11).

use pando_proto::Ino;

use crate::cache::split::CacheSplit;
use crate::files::inos::InoRange;
use crate::{Config, Namespace};

/// Split of a cache that is under way.
#[derive(Debug)]
pub struct Splitting {
    namespace: Namespace,
    cache_split: CacheSplit,
}

impl Namespace {
    /// Begins to move the cached records of the directory `root`, and of everything below it, to a new namespace with
    /// `config`. Until [`finish_split`](Self::finish_split) this namespace runs no operations, and all its batches are
    /// durable.
    pub fn begin_split(&mut self, root: Ino, config: Config) -> Splitting {
        debug_assert!(self.cache.is_clean(), "R11: drained before a split");
        let mut namespace = Namespace::new(Config { root, ..config });
        let parting = self.cache.begin_split(self.config.root, root, &mut namespace.cache);
        Splitting { namespace, cache_split: parting }
    }

    /// Examines up to `max_items` items (R27), and returns whether there are more.
    pub fn split_slice(&mut self, splitting: &mut Splitting, max_items: usize) -> bool {
        let mut leftover: Vec<InoRange> = Vec::new();
        let other = &mut splitting.namespace.cache;
        let more = self.cache.split_step(&mut splitting.cache_split, other, max_items, &mut leftover);
        leftover.into_iter().for_each(|run| self.inos.give_back(run));
        more
    }

    /// Moves the rest, and returns the namespace of the new subtree. Its borders are not set yet. Its only free inode
    /// numbers are those that its directories have taken before.
    pub fn finish_split(&mut self, mut splitting: Splitting) -> Namespace {
        while self.split_slice(&mut splitting, usize::MAX) {}
        splitting.namespace
    }
}
