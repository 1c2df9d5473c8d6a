//! Locks of open transactions on names and inodes (R18). Operations that need a locked name or inode wait, so that
//! nobody sees half of a transaction.

use bytes::Bytes;
use pando_proto::Ino;
use pando_proto::mds::TransactionRecord;
use rustc_hash::{FxHashMap, FxHashSet};
use smallvec::SmallVec;

use super::types::{all_insertions, all_removals, transfers_inode};

/// Locked names and inodes.
#[derive(Debug, Default)]
pub(crate) struct Locks {
    /// Locked names, as (directory, name).
    names: FxHashSet<(Ino, Bytes)>,
    /// Locked inodes.
    inodes: FxHashSet<Ino>,
    /// Directories with locked names, and how many there are.
    dirs: FxHashMap<Ino, u32>,
}

impl Locks {
    pub fn is_empty(&self) -> bool {
        self.dirs.is_empty() && self.inodes.is_empty()
    }

    pub fn has_name(&self, dir: Ino, name: &Bytes) -> bool {
        self.dirs.contains_key(&dir) && self.names.contains(&(dir, name.clone()))
    }

    pub fn has_inode(&self, ino: Ino) -> bool {
        self.inodes.contains(&ino)
    }

    /// True if a name in the directory is locked.
    pub fn has_name_in(&self, dir: Ino) -> bool {
        self.dirs.contains_key(&dir)
    }

    pub fn lock(&mut self, record: &TransactionRecord) {
        for (dir, name) in names(record) {
            if self.names.insert((dir, name)) {
                *self.dirs.entry(dir).or_default() += 1;
            }
        }
        self.inodes.extend(inodes(record));
    }

    /// Returns the inodes for which operations may wait. If the transaction is `committed`, inodes that this subtree
    /// gave away as a participant stay locked.
    pub fn unlock(&mut self, record: &TransactionRecord, committed: bool) -> SmallVec<Ino, 4> {
        let mut freed = SmallVec::new();
        for (dir, name) in names(record) {
            if self.names.remove(&(dir, name))
                && let Some(count) = self.dirs.get_mut(&dir)
            {
                *count -= 1;
                if *count == 0 {
                    self.dirs.remove(&dir);
                }
            }
            freed.push(dir);
        }
        for ino in inodes(record) {
            if !(committed && all_removals(record).any(|removal| transfers_inode(removal) && removal.ino == ino.0)) {
                self.inodes.remove(&ino);
                freed.push(ino);
            }
        }
        freed
    }

    pub fn unlock_inode(&mut self, ino: Ino) {
        self.inodes.remove(&ino);
    }
}

fn names(record: &TransactionRecord) -> SmallVec<(Ino, Bytes), 2> {
    // Copied, so that they do not keep a message's buffer alive (I8).
    let copied = |dir: u64, name: &Bytes| (Ino(dir), Bytes::copy_from_slice(name));
    let removal = all_removals(record).map(|removal| copied(removal.dir, &removal.name));
    removal.chain(all_insertions(record).map(|insertion| copied(insertion.dir, &insertion.name))).collect()
}

/// Inodes that the transaction gives away, takes over, replaces or links.
fn inodes(record: &TransactionRecord) -> SmallVec<Ino, 4> {
    let given = all_removals(record).filter(|removal| removal.moves_inode).map(|removal| Ino(removal.ino));
    let got =
        all_insertions(record).filter(|insertion| !insertion.inode.is_empty()).map(|insertion| Ino(insertion.ino));
    let replaced = all_insertions(record).filter(|insertion| insertion.replaces != 0 && !insertion.replaced_is_remote);
    let replaced = replaced.map(|insertion| Ino(insertion.replaces));
    given.chain(got).chain(replaced).chain(record.links.iter().map(|change| Ino(change.ino))).collect()
}
