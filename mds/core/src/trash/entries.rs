//! The entries of a trash as one caller may see them (R99). The shell reads their records from the pool.

use bytes::Bytes;
use pando_proto::mds::{
    Attr, BodyRecord, Caller, InodeRecord, RemovedNameRecord, SavedInodeRecord, TrashEntry, TrashKey, Xattr,
};
use pando_proto::{Errno, Error, Ino, SubtreeId};

use crate::inode::{attr, in_objects, is_dir, is_file, placement};
use crate::ops::{inline_limit, xattr};
use crate::permission::{Credentials, EXECUTE, READ};
use crate::pipeline::redo::decode_record;

/// The inode of a removed name.
#[derive(Debug)]
pub enum FoundInode {
    /// The inode lives on under another name.
    Linked,
    /// The inode has no name. It is saved, or still open. The right to the subtree protects its content.
    Removed(Box<InodeRecord>, SubtreeId),
}

impl FoundInode {
    /// Takes the values of `i/` and `g/`, which were read in this order. Returns `None` if the content is not kept.
    ///
    /// # Errors
    /// A value cannot be read.
    pub fn decode(living: Option<&Bytes>, saved: Option<&Bytes>) -> Result<Option<Self>, Error> {
        if let Some(saved) = saved {
            let SavedInodeRecord { inode, subtree, is_doomed } = decode_record(saved)?;
            return Ok(inode.filter(|_| !is_doomed).map(|inode| Self::Removed(Box::new(inode), SubtreeId(subtree))));
        }
        let Some(inode) = living.map(decode_record::<InodeRecord>).transpose()? else { return Ok(None) };
        let subtree = SubtreeId(inode.orphan_of);
        Ok(Some(if inode.dead { Self::Removed(Box::new(inode), subtree) } else { Self::Linked }))
    }
}

/// A caller who reads the trash.
pub struct Reader<'a> {
    /// The POSIX user.
    pub caller: Option<&'a Caller>,
    /// Returns true if the caller's credential may read in a subtree.
    pub has_right: &'a dyn Fn(SubtreeId) -> bool,
}

impl Reader<'_> {
    /// The owner passes, because he could have changed the mode.
    fn may(&self, inode: &InodeRecord, mask: u32) -> bool {
        let who = Credentials::new(self.caller);
        who.owns(inode) || who.may(inode, mask)
    }

    /// Checks that the caller may pass through a removed directory, and with `lists` also list it.
    ///
    /// # Errors
    /// ENOTDIR, EACCES.
    pub fn check_directory(&self, found: &FoundInode, lists: bool) -> Result<(), Error> {
        match found {
            FoundInode::Removed(inode, _) if is_dir(inode) => {
                let mask = if lists { READ | EXECUTE } else { EXECUTE };
                self.may(inode, mask).then_some(()).ok_or_else(|| Error::posix(Errno::EACCES))
            }
            _ => Err(Error::posix(Errno::ENOTDIR)),
        }
    }

    /// Returns the entry of a name that was removed from `dir`, without its content.
    pub fn entry(&self, dir: Ino, key: TrashKey, name: &RemovedNameRecord, found: &FoundInode) -> TrashEntry {
        let ino = Ino(key.ino);
        let entry = TrashEntry {
            key: Some(key),
            expires: name.retention.map_or(0, |retention| retention.expires),
            attr: Some(Attr { ino: ino.0, kind: name.kind, uid: name.uid, size: name.size, ..Attr::default() }),
            dir_mtime: name.dir_mtime,
            remover: name.remover.clone(),
            ..TrashEntry::default()
        };
        // The file may have been written later, in a directory that the caller cannot reach.
        let who = Credentials::new(self.caller);
        match found {
            FoundInode::Linked => {
                TrashEntry { is_linked: true, is_forbidden: !who.is_root() && who.uid != name.uid, ..entry }
            }
            FoundInode::Removed(inode, subtree)
                if inode.parent != dir.0 && !(who.owns(inode) && (self.has_right)(*subtree)) =>
            {
                TrashEntry { is_forbidden: true, ..entry }
            }
            FoundInode::Removed(inode, _) => {
                let mask = if is_dir(inode) { READ | EXECUTE } else { READ };
                let is_forbidden = (is_dir(inode) || is_file(inode)) && !self.may(inode, mask);
                TrashEntry { attr: Some(attr(ino, inode)), is_forbidden, ..entry }
            }
        }
    }

    /// Adds everything to an entry that the inode has. `body` is the value of its inline body, if it has one. Returns
    /// false if the sweep has deleted that.
    ///
    /// # Errors
    /// The value cannot be read.
    pub fn add_content(
        &self,
        entry: &mut TrashEntry,
        inode: &InodeRecord,
        body: Option<&Bytes>,
    ) -> Result<bool, Error> {
        let who = Credentials::new(self.caller);
        entry.xattrs = inode.xattrs.iter().filter(|it| xattr::is_visible(who, &it.name)).cloned().collect();
        let name = Bytes::from_static(inline_limit::XATTR);
        entry.xattrs.extend(inline_limit::xattr(inode).map(|value| Xattr { name, value }));
        entry.link_target = inode.link_target.clone();
        if in_objects(inode) {
            entry.placement = placement(inode);
        } else if is_file(inode) {
            let data = body.map(decode_record::<BodyRecord>).transpose()?.unwrap_or_default().data;
            entry.body = Some(data).filter(|data| data.len() as u64 == inode.size);
            return Ok(entry.body.is_some());
        }
        Ok(true)
    }
}
