//! [`Tree`]: all inodes of a job, and the calls on one of them.

use std::ops::Range;

use bytes::Bytes;
use pando_proto::Errno;
use pando_proto::mds::{ContentId, FileKind, Xattr};
use rustc_hash::FxHashMap;

use crate::Result;
use crate::blocks::Blocks;
use crate::guesses::Guesses;
use crate::node::{Attributes, BaseName, Body, Node, NodeId, S_ISGID, S_ISUID};
use crate::xattrs::{self, XattrChange};

/// The largest size of a file, as in the cluster.
const MAX_FILE_BYTES: u64 = 1 << 50;
/// The smallest page of any kernel.
const MIN_PAGE_BYTES: usize = 4096;

/// A user and a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are those of stat(2)")]
pub struct Owner {
    pub uid: u32,
    pub gid: u32,
}

/// The changes of chmod(2), chown(2), truncate(2) and utimensat(2).
#[derive(Clone, Copy, Debug, Default)]
#[allow(missing_docs, reason = "the fields are those of stat(2)")]
pub struct AttributeChanges {
    pub mode: Option<u32>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    pub size: Option<u64>,
    pub atime: Option<i64>,
    pub mtime: Option<i64>,
    /// The change takes the setuid and setgid bits from a file.
    pub clears_setuid: bool,
}

/// The bytes of the base that a read needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BaseRead {
    /// The content, unless a program was writing it when the snapshot was taken.
    pub id: Option<ContentId>,
    /// The range. It begins where the read begins.
    pub range: Range<u64>,
}

/// The answer to `SEEK_DATA` or `SEEK_HOLE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sought {
    /// The offset, or ENXIO.
    pub offset: Result<u64>,
    /// The answer rests on a hole, so bytes that the tree has not got yet would change it.
    pub shows_hole: bool,
}

/// The difference between a file and its bytes in the base.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileChanges {
    /// The bytes of the base from this size on are gone.
    pub base_size: u64,
    /// The ranges that were written, in their order.
    pub written: Vec<Range<u64>>,
}

/// The files of a job. Each call fails with the error that a local disk gives, or with ESTALE for an unknown inode.
#[allow(clippy::missing_errors_doc, reason = "the type names them")]
pub struct Tree {
    /// The inodes of the base stay after their removal, because paths in the base lead through them.
    pub(crate) nodes: FxHashMap<NodeId, Box<Node>>,
    pub(crate) blocks: Blocks,
    /// The number of the last new inode.
    pub(crate) last_number: u64,
    /// Set if the job acts as one user in the cluster, who then owns everything.
    pub(crate) only_owner: Option<Owner>,
    pub(crate) change_count: u64,
    /// The number of inodes at which a creation fails, and whether one has.
    pub(crate) max_nodes: usize,
    pub(crate) has_lacked_nodes: bool,
    pub(crate) guesses: Guesses,
}

impl Tree {
    pub(crate) fn node(&self, id: NodeId) -> Result<&Node> {
        self.nodes.get(&id).map(|node| &**node).ok_or(Errno::ESTALE)
    }

    /// Returns an inode for a change, and the room for its bytes.
    fn for_change(&mut self, id: NodeId) -> Result<(&mut Node, &mut Blocks)> {
        self.change_count += 1;
        Ok((self.nodes.get_mut(&id).ok_or(Errno::ESTALE)?, &mut self.blocks))
    }

    pub(crate) fn node_mut(&mut self, id: NodeId) -> Result<&mut Node> {
        Ok(self.for_change(id)?.0)
    }

    /// Returns the number of inodes.
    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the number of inodes that the job can still create.
    pub fn free_nodes(&self) -> usize {
        self.max_nodes.saturating_sub(self.nodes.len())
    }

    /// Returns true if a creation has failed for lack of these.
    pub fn has_lacked_nodes(&self) -> bool {
        self.has_lacked_nodes
    }

    /// Returns a number that each change raises.
    pub fn change_count(&self) -> u64 {
        self.change_count
    }

    /// Returns the owner of all inodes, if the job may have only one.
    pub fn only_owner(&self) -> Option<Owner> {
        self.only_owner
    }

    /// Returns the attributes of an inode, and the bytes that it has outside of holes.
    pub fn attributes(&self, id: NodeId) -> Result<(Attributes, u64)> {
        let node = self.node(id)?;
        let stored_bytes = match &node.body {
            Body::File(file) => match &file.changed {
                Some(content) => file.base_stored_bytes.min(content.base_size) + content.stored_bytes(),
                None => file.base_stored_bytes,
            },
            _ => 0,
        };
        Ok((node.attributes, stored_bytes.min(node.attributes.size)))
    }

    /// Notes that the kernel has got a further reference to an inode.
    pub fn remember(&mut self, id: NodeId) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.lookups += 1;
        }
    }

    /// Notes that the kernel has dropped references to an inode. Frees it if nothing leads to it any more.
    pub fn forget(&mut self, id: NodeId, lookups: u64) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.lookups = node.lookups.saturating_sub(lookups);
        if node.lookups > 0 || node.attributes.links > 0 {
            return;
        }
        if let Ok(content) = node.content_mut() {
            content.truncate(&mut self.blocks, 0);
        }
        if node.base_name.is_none() {
            self.nodes.remove(&id);
        }
    }

    /// Returns the path that an inode of the base has there, from the top on.
    pub fn base_path(&self, id: NodeId) -> Result<Vec<u8>> {
        self.path_of(self.node(id)?.base_name.ok_or(Errno::ENOENT)?, |_| None)
    }

    /// Notes the first fetch for a file of the base. Returns true if its neighbours are worth fetching too.
    pub fn note_fetch(&mut self, id: NodeId) -> Result<bool> {
        let dir = self.node(id)?.base_name.ok_or(Errno::ENOENT)?.dir;
        let entries = self.node(dir)?.directory()?.base.len();
        Ok(self.guesses.note_fetch(dir, entries))
    }

    /// Returns the path of a name of the base. `moved` gives the path of a directory that has left its place.
    pub(crate) fn path_of(&self, mut name: BaseName, moved: impl Fn(NodeId) -> Option<Vec<u8>>) -> Result<Vec<u8>> {
        let mut names = Vec::new();
        let mut path = loop {
            let dir = self.node(name.dir)?;
            names.push(&*dir.directory()?.base[name.index as usize].name);
            match (moved(name.dir), dir.base_name) {
                (Some(path), _) => break [&path[..], b"/"].concat(),
                (None, Some(above)) => name = above,
                (None, None) => break Vec::new(),
            }
        };
        names.reverse();
        path.extend(names.join(&b'/'));
        Ok(path)
    }

    /// Returns the attributes that a promotion stores. A tree with one owner stores no other, so a program that has been
    /// given away must not run as that owner.
    pub fn stored_attributes(&self, id: NodeId) -> Result<Attributes> {
        let shown = self.node(id)?.attributes;
        let Some(Owner { uid, gid }) = self.only_owner else { return Ok(shown) };
        let mut mode = shown.mode;
        for (bit, is_foreign) in [(S_ISUID, shown.uid != uid), (S_ISGID, shown.gid != gid)] {
            if is_foreign && shown.kind != FileKind::Directory {
                mode &= !bit;
            }
        }
        Ok(Attributes { mode, uid, gid, ..shown })
    }

    /// Changes attributes.
    pub fn set_attributes(&mut self, id: NodeId, changes: &AttributeChanges, now: i64) -> Result<()> {
        let (node, blocks) = self.for_change(id)?;
        if let Some(size) = changes.size {
            check_size(size, 0)?;
            node.content_mut()?.truncate(blocks, size);
            node.attributes.size = size;
            node.attributes.mtime = now;
        }
        let changes_owner = changes.uid.is_some() || changes.gid.is_some();
        if !node.is_dir() && (changes_owner || changes.size.is_some() || changes.clears_setuid) {
            node.clear_privileges(changes_owner || changes.clears_setuid);
        }
        let attributes = &mut node.attributes;
        attributes.uid = changes.uid.unwrap_or(attributes.uid);
        attributes.gid = changes.gid.unwrap_or(attributes.gid);
        attributes.atime = changes.atime.unwrap_or(attributes.atime);
        attributes.mtime = changes.mtime.unwrap_or(attributes.mtime);
        if let Some(mode) = changes.mode {
            attributes.mode = mode & 0o7777;
            node.xattrs.follow_mode(mode);
        }
        node.touch(now);
        Ok(())
    }

    /// Returns the target of a symlink.
    pub fn link_target(&self, id: NodeId) -> Result<&[u8]> {
        if let Body::Symlink(target) = &self.node(id)?.body { Ok(target) } else { Err(Errno::EINVAL) }
    }

    /// Returns the bytes of the base that a read needs. They still suffice after any later change.
    pub fn base_read(&self, id: NodeId, range: &Range<u64>) -> Result<Option<BaseRead>> {
        let node = self.node(id)?;
        let file = node.file()?;
        let base_size = file.changed.as_ref().map_or(node.attributes.size, |content| content.base_size);
        let range = range.start..range.end.min(base_size);
        let is_covered = || file.changed.as_ref().is_some_and(|content| content.written.gaps(&range).next().is_none());
        Ok((!range.is_empty() && !is_covered()).then_some(BaseRead { id: file.id, range }))
    }

    /// Reads a range of a file. `base` has the bytes that [`base_read`](Self::base_read) has named for it.
    pub fn read(&self, id: NodeId, range: &Range<u64>, base: Bytes) -> Result<Bytes> {
        let node = self.node(id)?;
        let Some(content) = &node.file()?.changed else { return Ok(base) };
        let length = range.end.min(node.attributes.size).saturating_sub(range.start) as usize;
        if length == 0 {
            return Ok(Bytes::new());
        }
        let from_base = (content.base_size.saturating_sub(range.start) as usize).min(base.len());
        let mut buffer = Vec::with_capacity(length);
        buffer.extend_from_slice(&base[..from_base]);
        buffer.resize(length, 0);
        content.read_written(&self.blocks, range.start, &mut buffer)?;
        Ok(buffer.into())
    }

    /// Writes to a file, and returns the number of bytes, which is too low only on a full or failing disk.
    pub fn write(&mut self, id: NodeId, offset: u64, data: &[u8], clears_setuid: bool, now: i64) -> Result<usize> {
        check_size(offset, data.len() as u64)?;
        let (node, blocks) = self.for_change(id)?;
        node.file()?;
        // A write that fails may have changed some bytes too.
        node.touch_content(now);
        node.clear_privileges(clears_setuid);
        let written = node.content_mut()?.write(blocks, offset, data)?;
        if written > 0 {
            node.attributes.size = node.attributes.size.max(offset + written as u64);
        }
        if data.len() >= MIN_PAGE_BYTES {
            node.note_pages();
        }
        Ok(written)
    }

    /// Writes pages that a program has changed through a mapping. They neither extend the file nor take its privileges.
    pub fn write_back(&mut self, id: NodeId, offset: u64, data: &[u8], now: i64) -> Result<()> {
        let (node, blocks) = self.for_change(id)?;
        let length = (node.attributes.size.saturating_sub(offset) as usize).min(data.len());
        node.touch_content(now);
        if node.content_mut()?.write(blocks, offset, &data[..length])? < length { Err(Errno::ENOSPC) } else { Ok(()) }
    }

    /// Notes that the kernel reads a file.
    pub fn note_read(&mut self, id: NodeId) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.note_pages();
        }
    }

    /// Returns true if a program may have changed a file through a mapping, which the kernel does not report at once.
    pub fn may_have_unwritten_pages(&self, id: NodeId) -> bool {
        self.node(id).and_then(Node::file).is_ok_and(|file| file.has_had_pages)
    }

    /// Does as fallocate(2), but reserves no room. With `extends`, the file grows to the end of the range.
    pub fn allocate(&mut self, id: NodeId, range: Range<u64>, zeroes: bool, extends: bool, now: i64) -> Result<()> {
        check_size(range.end, 0)?;
        let (node, blocks) = self.for_change(id)?;
        node.content_mut()?;
        node.touch_content(now);
        node.clear_privileges(false);
        if zeroes {
            node.content_mut()?.zero(blocks, range.clone())?;
        }
        if extends && range.end > node.attributes.size {
            node.attributes.size = range.end;
        }
        Ok(())
    }

    /// Does as lseek(2) with `SEEK_DATA`, or else with `SEEK_HOLE`. The holes of the base count as data.
    pub fn seek(&self, id: NodeId, offset: u64, seeks_data: bool) -> Result<Sought> {
        let node = self.node(id)?;
        let size = node.attributes.size;
        let without_holes = match seeks_data {
            _ if offset >= size => Err(Errno::ENXIO),
            true => Ok(offset),
            false => Ok(size),
        };
        let found = match &node.file()?.changed {
            Some(content) if offset < size && seeks_data => content.next_data(offset).ok_or(Errno::ENXIO),
            Some(content) if offset < size => Ok(content.next_hole(offset).min(size)),
            _ => without_holes,
        };
        Ok(Sought { offset: found, shows_hole: found != without_holes })
    }

    /// Returns the changes of a file's bytes, if it has any.
    pub fn file_changes(&self, id: NodeId) -> Result<Option<FileChanges>> {
        let content = self.node(id)?.file()?.changed.as_ref();
        Ok(content.map(|it| FileChanges { base_size: it.base_size, written: it.written.iter().cloned().collect() }))
    }

    /// Returns the extended attributes of an inode.
    pub fn xattrs(&self, id: NodeId) -> Result<&[Xattr]> {
        Ok(self.node(id)?.xattrs.present())
    }

    /// Sets or removes an extended attribute.
    pub fn change_xattr(&mut self, id: NodeId, change: &XattrChange<'_>, now: i64) -> Result<()> {
        let is_root = self.only_owner.is_none();
        let node = self.node_mut(id)?;
        xattrs::change(node, change, is_root)?;
        node.touch(now);
        Ok(())
    }
}

fn check_size(offset: u64, length: u64) -> Result<()> {
    if offset.saturating_add(length) > MAX_FILE_BYTES { Err(Errno::EFBIG) } else { Ok(()) }
}
