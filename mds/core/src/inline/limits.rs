//! Inline limits of directories: how large a file may be to be stored with its inode.
//!
//! A directory without a limit has that of the nearest directory above it, also if that one is in another subtree. If no
//! directory above has a limit, the setting of the cluster is in force.
//!
//! A limit decides only where new data are stored. So nothing breaks while ranks, or copies of the cluster map, disagree
//! about it. The cluster map holds for each subtree the limit that its root inherits. The owner of the parent subtree
//! keeps this copy up to date: [`Namespace::inherited_limits`] returns what the map should contain.

use std::sync::Arc;

use pando_proto::mds::FileKind;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::{AUTOMATIC_INLINE_LIMIT, Ino, MAX_INLINE_BYTES};
use smallvec::SmallVec;

use crate::Namespace;
use crate::api::{Done, Fetch};
use crate::cache::Slot;
use crate::cache::delta::StagedInode;
use crate::inline::known_limits::{DirectoryLimit, InheritedLimits};
use crate::operation::interrupt::OpResult;
use crate::operation::view::{MAX_DEPTH, View, filter_map_children};
use crate::store::inode::{Inode, is_dir};
use crate::store::records::Key;

/// Inline limit in force in a directory.
pub(crate) struct LimitInForce {
    /// Largest inline body in bytes.
    pub bytes: u64,
    /// Directory on which the limit was set. `None` for the setting of the cluster.
    pub directory: Option<Ino>,
    /// Reason for an automatic limit. Empty for others.
    pub reason: String,
}

/// The limit that was set on a directory itself: a number of bytes, or [`AUTOMATIC_INLINE_LIMIT`].
pub(crate) fn own_limit(inode: &Inode) -> Option<u64> {
    let limit = inode.inline_limit_plus_one.checked_sub(1);
    limit.filter(|bytes| *bytes <= MAX_INLINE_BYTES || *bytes == AUTOMATIC_INLINE_LIMIT)
}

/// The directory whose limit applies to a file: the one with its primary name.
pub(crate) fn directory_of(file: &Inode) -> Ino {
    // A file without a name has no directory, so the limit of the cluster applies.
    if file.dead { Ino::default() } else { Ino(file.parent) }
}

impl Namespace {
    /// Rises when the result of [`inherited_limits`](Self::inherited_limits) may have changed. `None` if there are no
    /// child subtrees.
    pub fn limits_version(&self) -> Option<u64> {
        (!self.bounds.children.is_empty()).then_some(self.inline_limits.version)
    }

    /// The limits that the roots of the child subtrees inherit from this subtree.
    ///
    /// # Errors
    /// Records that are not in memory: fetch and install them, then ask again.
    pub fn inherited_limits(&mut self) -> Result<InheritedLimits, SmallVec<Fetch, 2>> {
        filter_map_children(self, |view, child, parent_dir| Some((child, view.directory_limit(parent_dir).ok()?)))
    }

    /// Counts the file that an operation has written, read or opened, if the rank chooses the limit of its directory.
    pub(crate) fn count_file(&mut self, op: Option<&Op>, done: &Done) {
        if !self.inline_limits.has_automatic {
            return;
        }
        let Ok(reply) = &done.result else { return };
        let (attr, size_hint) = match (&reply.result, op) {
            (Some(Reply::WriteFile(reply)), _) => (reply.attr, 0),
            (Some(Reply::PutFile(reply)), _) => (reply.attr.filter(|attr| attr.kind() == FileKind::File), 0),
            (Some(Reply::ReadFile(reply)), _) => (reply.attr, 0),
            (Some(Reply::Open(reply)), Some(Op::Open(request))) => (reply.attr, request.size_hint),
            _ => return,
        };
        let size = attr.map_or(0, |attr| attr.size).max(size_hint);
        // The last directory of the path.
        let Some(Some(limit)) = self.inline_limits.known.get(&self.heat.current) else { return };
        if size > 0 && limit.bytes == AUTOMATIC_INLINE_LIMIT {
            let usage = self.usage();
            let is_full = usage.meta_bytes + usage.body_bytes >= self.config.budget_bytes / 8 * 7;
            self.inline_limits.automatic.count(limit.directory, size, is_full);
        }
    }

    /// Notes a change of an inode that is about to be stored in memory.
    pub(crate) fn note_limit_change(&mut self, staged: &StagedInode) {
        let Some(new) = staged.inode.as_ref().filter(|inode| is_dir(inode)) else { return };
        if let Some(Slot::Present(old)) = self.cache.peek(staged.ino).map(|node| &node.inode)
            && ((old.parent, old.inline_limit_plus_one) != (new.parent, new.inline_limit_plus_one)
                // R132: an old tree begins or ends.
                || old.replaced != new.replaced
                // R124: only a directory with subdirectories can be in the path of a child subtree.
                || new.nlink > 2 && old.name != new.name && !self.bounds.children.is_empty())
        {
            self.inline_limits.changed();
        }
    }
}

impl View<'_> {
    /// The inline limit for a file, in bytes.
    pub fn inline_limit_of(&mut self, file: &Inode) -> OpResult<u64> {
        self.inline_limit(directory_of(file))
    }

    /// The inline limit in force in a directory, in bytes.
    ///
    /// The operation does not depend on the batches that changed the limit, because the limit is only advice. If the
    /// reply contains the limit, use [`revealed_inline_limit`](Self::revealed_inline_limit).
    pub fn inline_limit(&mut self, dir: Ino) -> OpResult<u64> {
        if let Some(choices) = self.ctx.choices {
            return Ok(choices.inline_limit);
        }
        let limit = self.directory_limit(dir)?;
        Ok(self.ns.inline_limits.bytes(limit, self.ns.config.inline_limit))
    }

    /// The inline limit in force in a directory, for a reply to a client (I2).
    pub fn revealed_inline_limit(&mut self, dir: Ino) -> OpResult<LimitInForce> {
        let limit = self.find_limit(dir, Self::try_inode)?;
        let limits = &self.ns.inline_limits;
        let automatic = limit.filter(|limit| limit.bytes == AUTOMATIC_INLINE_LIMIT);
        Ok(LimitInForce {
            bytes: limits.bytes(limit, self.ns.config.inline_limit),
            directory: limit.map(|limit| limit.directory),
            reason: automatic.map(|limit| limits.automatic.reason(limit.directory)).unwrap_or_default(),
        })
    }

    fn directory_limit(&mut self, dir: Ino) -> OpResult<Option<DirectoryLimit>> {
        if let Some(known) = self.ns.inline_limits.known.get(&dir) {
            return Ok(*known);
        }
        let limit = self.find_limit(dir, Self::peek_inode)?;
        self.ns.inline_limits.add(dir, limit);
        Ok(limit)
    }

    /// Searches a directory, and those above it, for a limit.
    fn find_limit(
        &mut self,
        dir: Ino,
        read: impl Fn(&mut Self, Ino) -> OpResult<Option<Arc<Inode>>>,
    ) -> OpResult<Option<DirectoryLimit>> {
        let (root, mut at) = (self.root(), dir);
        for _ in 0..MAX_DEPTH {
            // A directory of another subtree, or none at all: the records change at this moment.
            if !at.is_valid() || self.foreign_root(at).is_some() {
                return Ok(None);
            }
            let Some(inode) = read(self, at)? else { return Ok(None) };
            if let Some(bytes) = own_limit(&inode) {
                return Ok(Some(DirectoryLimit { bytes, directory: at }));
            }
            if at == root {
                return Ok(self.ns.bounds.inherited_limit);
            }
            at = Ino(inode.parent);
        }
        Ok(None)
    }

    /// Reads an inode without a dependency on the batch that changed it.
    pub(crate) fn peek_inode(&mut self, ino: Ino) -> OpResult<Option<Arc<Inode>>> {
        match self.ns.cache.peek(ino).map(|node| &node.inode) {
            Some(Slot::Present(inode)) => Ok(Some(Arc::clone(inode))),
            Some(Slot::Absent) => Ok(None),
            Some(Slot::Unknown) | None => Err(self.need(Fetch::Record(Key::Inode(ino)))),
        }
    }
}
