//! Changes of a namespace in memory: plain data.

use std::sync::Arc;

use bytes::Bytes;
use pando_proto::Ino;
use pando_proto::mds::NameRemoval;
use smallvec::SmallVec;

use crate::files::block_reason::BlockReason;
use crate::files::handles::HandleChange;
use crate::files::inos::AllocatedIno;
use crate::store::inode::{Dentry, Inode};

/// The part of a change that concerns memory.
#[derive(Debug, Default)]
pub struct CacheDelta {
    /// New, changed and deleted inodes.
    pub(crate) inodes: SmallVec<StagedInode, 3>,
    /// Changed names, as (directory, name, dentry).
    pub(crate) names: SmallVec<(Ino, Bytes, Option<Dentry>), 2>,
    /// Changed back links, as (inode, directory and name, dentry).
    pub(crate) links: Vec<(Ino, Bytes, Option<Dentry>)>,
    /// Changed inline bodies.
    pub(crate) bodies: SmallVec<(Ino, Option<Bytes>), 1>,
    /// Files whose body is deleted in another shard than that of the inode.
    pub(crate) left_shards: Vec<Ino>,
    /// Changes of open handles.
    pub(crate) handles: SmallVec<HandleChange, 1>,
    /// Inodes that become blocked, or free (`None`).
    pub(crate) blocked: Vec<(Ino, Option<BlockReason>)>,
    /// The inode numbers that the change uses, in the order of their choice.
    pub(crate) allocated_inos: SmallVec<AllocatedIno, 1>,
    /// Orphans that are removed when the grace period ends (R19).
    pub(crate) deferred_orphans: Vec<Ino>,
    /// Inodes that belong to another subtree from now on.
    pub(crate) transferred: Vec<Ino>,
    /// Files that a transaction takes away, as they were when it began. Their records may be newer by now (R96).
    pub(crate) departed: Vec<NameRemoval>,
    /// Files that a transaction brings. An earlier record of them in the cache was that of another subtree.
    pub(crate) arrived: Vec<Ino>,
}

impl CacheDelta {
    /// Returns true if there is nothing to commit. The other fields only accompany these.
    pub(crate) fn is_empty(&self) -> bool {
        let keeps_records = self.inodes.is_empty() && self.names.is_empty() && self.links.is_empty();
        let keeps_handles = self.handles.is_empty() && self.blocked.is_empty() && self.deferred_orphans.is_empty();
        keeps_records && self.bodies.is_empty() && keeps_handles
    }
}

/// New content of an inode; `None` deletes it.
#[derive(Debug)]
pub(crate) struct StagedInode {
    pub ino: Ino,
    pub inode: Option<Arc<Inode>>,
    /// The inode is a new directory, which has no names.
    pub is_new_dir: bool,
}
