//! Index of the inodes in a client's copy, by the directory whose lease covers them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use pando_proto::Ino;

/// Memory of one inode in the index.
const INODE_BYTES: usize = 24;

/// The inodes of one directory. No inode is in both sets.
#[derive(Debug, Default)]
struct Inodes {
    /// The inodes that came into the copy, or were used, under the present lease.
    used: BTreeSet<Ino>,
    /// The inodes from earlier leases (R68).
    kept: BTreeSet<Ino>,
}

/// See the [module](self). Evicted inodes stay in the index, because their bodies, or caches of the caller, may outlive
/// them.
#[derive(Debug, Default)]
pub(super) struct CoverIndex {
    by_dir: BTreeMap<Ino, Inodes>,
    count: usize,
}

impl CoverIndex {
    pub fn bytes(&self) -> usize {
        self.count * INODE_BYTES
    }

    /// Adds an inode, or marks it as used.
    pub fn insert(&mut self, dir: Ino, ino: Ino) {
        let inodes = self.by_dir.entry(dir).or_default();
        if inodes.used.insert(ino) && !inodes.kept.remove(&ino) {
            self.count += 1;
        }
    }

    /// Marks an inode from an earlier lease as used.
    pub fn mark_used(&mut self, dir: Ino, ino: Ino) {
        if let Some(inodes) = self.by_dir.get_mut(&dir)
            && inodes.kept.remove(&ino)
        {
            inodes.used.insert(ino);
        }
    }

    pub fn remove(&mut self, dir: Ino, ino: Ino) {
        if self.by_dir.get_mut(&dir).is_some_and(|inodes| inodes.used.remove(&ino) || inodes.kept.remove(&ino)) {
            self.count -= 1;
        }
    }

    /// Removes a directory, and returns all its inodes.
    pub fn take(&mut self, dir: Ino) -> impl Iterator<Item = Ino> + use<> {
        let Inodes { used, kept } = self.by_dir.remove(&dir).unwrap_or_default();
        self.count -= used.len() + kept.len();
        used.into_iter().chain(kept)
    }

    /// Returns all inodes of a directory.
    pub fn all(&self, dir: Ino) -> impl Iterator<Item = Ino> {
        self.by_dir.get(&dir).into_iter().flat_map(|inodes| inodes.kept.iter().chain(&inodes.used)).copied()
    }

    /// Counts all inodes of a directory as those of an earlier lease.
    pub fn keep(&mut self, dir: Ino) {
        if let Some(Inodes { used, kept }) = self.by_dir.get_mut(&dir) {
            kept.extend(std::mem::take(used));
        }
    }

    /// Returns the inodes of a directory that were used under the present lease.
    pub fn used(&self, dir: Ino) -> impl Iterator<Item = Ino> {
        self.by_dir.get(&dir).into_iter().flat_map(|inodes| &inodes.used).copied()
    }

    /// Returns the other inodes of a directory. Those that were created after `ino` come first.
    pub fn neighbours(&self, dir: Ino, ino: Ino) -> impl Iterator<Item = Ino> {
        let sets = || self.by_dir.get(&dir).into_iter().flat_map(|inodes| [&inodes.kept, &inodes.used]);
        let later = sets().flat_map(move |set| set.range((Excluded(ino), Unbounded)));
        later.chain(sets().flat_map(move |set| set.range(..ino))).copied()
    }
}
