//! The inodes below `.snapshots`, and their cache (R107).

use std::num::NonZeroUsize;
use std::sync::Arc;

use bytes::Bytes;
use lru::LruCache;
use pando_cluster_map::ClusterMap;
use pando_proto::Ino;
use pando_proto::mds::{Attr, InodeRecord, Origin};
use pando_proto::snapshots::number_below;
use rustc_hash::FxBuildHasher;

use super::{FurtherName, entry_of, sharing, shown_number};
use crate::store::inode::{Dentry, attr, cost, encode, is_dir, lasting_ino};

/// The inodes in the cache of a rank, and the memory of each one at most (I8).
const CACHED_INODES: NonZeroUsize = NonZeroUsize::new(4096).unwrap();
const MAX_CACHED_BYTES: usize = 1024;

/// The inodes that were read last, by the shown number of their directory and their name. Only a repair changes them.
#[derive(Debug)]
pub struct ShownCache {
    inodes: LruCache<(Ino, Bytes), Shown, FxBuildHasher>,
    /// The number of the last loss when the inodes were read, and whether it still awaited its check.
    loss: (u64, bool),
}

impl Default for ShownCache {
    fn default() -> Self {
        // The cache takes its memory only when it is used.
        let mut inodes = LruCache::unbounded_with_hasher(FxBuildHasher);
        inodes.resize(CACHED_INODES);
        Self { inodes, loss: (0, false) }
    }
}

impl ShownCache {
    /// Drops the inodes from before a loss or its check, because a repair may have marked them since (R115).
    pub(super) fn follow_losses(&mut self, map: &ClusterMap) {
        let loss = (map.last_loss(), map.has_unchecked_loss());
        if std::mem::replace(&mut self.loss, loss) != loss {
            self.inodes.clear();
        }
    }

    pub(super) fn get(&mut self, dir: Ino, name: &Bytes) -> Option<Shown> {
        self.inodes.get(&(dir, name.clone())).cloned()
    }

    pub(super) fn put(&mut self, dir: Ino, name: Bytes, shown: &Shown) {
        if cost(&shown.inode) <= MAX_CACHED_BYTES {
            self.inodes.put((dir, name), shown.clone());
        }
    }
}

/// An inode of a snapshot.
#[derive(Clone, Debug)]
pub(super) struct Shown {
    /// The inode number that clients see. All names of a file have the same one, and other snapshots have others.
    pub id: Ino,
    /// The number that the inode has in all snapshots.
    lasting_ino: Ino,
    /// The link count.
    links: u32,
    /// The inode as a clone would get it.
    pub inode: Arc<InodeRecord>,
    /// The entries are those of an origin, which several clones in the snapshot may have.
    has_foreign_entries: bool,
    /// Set if a credential needs the right to another directory for the inode.
    pub further_name: Option<FurtherName>,
}

impl Shown {
    /// Takes an inode as a snapshot has it.
    pub fn new(snapshot: u32, ino: Ino, inode: InodeRecord) -> Self {
        let links = inode.nlink;
        let lasting_ino = lasting_ino(ino, &inode);
        let has_foreign_entries = inode.origin.is_some();
        let inode = Arc::new(sharing(snapshot, ino, inode));
        Self { id: shown_number(snapshot, ino), lasting_ino, links, inode, has_foreign_entries, further_name: None }
    }

    /// Returns `.snapshots` of a directory that has this inode now.
    pub fn list_of(dir: Ino, inode: &InodeRecord) -> Self {
        Self::new(0, dir, InodeRecord { origin: None, entries: 0, ..inode.clone() })
    }

    /// Returns the entry that the origin of this directory has under a name, unless a clone leaves it out.
    pub fn entry(&self, name: &[u8], ino: Ino, inode: InodeRecord) -> Option<Self> {
        let origin @ Origin { snapshot, takers, .. } = self.inode.origin.as_deref()?;
        let further_name = FurtherName::of(origin, &inode);
        if !self.has_foreign_entries {
            return Some(Self { further_name, ..Self::new(*snapshot, ino, inode) });
        }
        let inode = entry_of(origin, sharing(*snapshot, ino, inode))?;
        Some(Self {
            id: number_below(self.id, name),
            lasting_ino: number_below(self.lasting_ino, name),
            links: inode.nlink,
            inode: Arc::new(inode),
            has_foreign_entries: true,
            // The clone of an administrator has made the file a separate one.
            further_name: further_name.filter(|_| takers.iter().any(|taker| !taker.readable_roots.is_empty())),
        })
    }

    /// Returns the attributes.
    pub fn attr(&self) -> Attr {
        Attr {
            nlink: self.links,
            is_unfilled: false,
            lasting_ino: self.lasting_ino.0,
            origin_id: self.origin_id(),
            inherited_ino: 0,
            origin_snapshot: 0,
            ..attr(self.id, &self.inode)
        }
    }

    /// Returns a hash of all that decides the entries of an unfilled clone, or 0 for other inodes.
    fn origin_id(&self) -> u64 {
        if !self.has_foreign_entries || !is_dir(&self.inode) {
            return 0;
        }
        let Origin { snapshot, ino, takers, .. } = self.inode.origin.as_deref().cloned().unwrap_or_default();
        number_below(Ino(ino), &encode(&Origin { snapshot, takers, ..Origin::default() })).0
    }

    /// Returns the dentry that leads to the inode.
    pub fn dentry(&self) -> Dentry {
        Dentry::new(self.id, self.inode.kind())
    }
}
