//! The entries of a trash as one caller may see them (R99).

use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::{Attr, BodyRecord, InodeRecord, RemovedNameRecord, TrashEntry, TrashKey, Xattr};
use pando_proto::{Errno, Error, Ino, SubtreeId};

use crate::features::excerpt::Identity;
use crate::operation::permission::{Credentials, EXECUTE, READ};
use crate::ops::{inline_limit, xattr};
use crate::store::inode::{attr, in_objects, is_dir, is_file};
use crate::store::pipeline::redo::decode_record;

/// The inode of a removed name.
#[derive(Debug)]
pub(super) enum FoundInode {
    /// The inode lives on under another name.
    Linked,
    /// The inode has no name. It is saved, or still open. The right to the subtree protects its content.
    Removed(SubtreeId, Arc<InodeRecord>),
}

/// A caller who reads the trash.
pub(super) struct Reader<'a> {
    /// The POSIX user.
    pub who: Credentials<'a>,
    /// The identity of the caller's credential, if that is limited.
    pub identity: Option<&'a dyn Identity>,
    /// The last rename of the living directory, or of one above it.
    pub moved_at: i64,
}

impl Reader<'_> {
    /// The owner passes, because he could have changed the mode.
    fn may(&self, inode: &InodeRecord, mask: u32) -> bool {
        self.who.owns(inode) || self.who.may(inode, mask)
    }

    /// Returns false if the directory may have belonged to another team at the removal of a name.
    pub fn sees(&self, name: &RemovedNameRecord, found: &FoundInode) -> bool {
        let has_right = self.identity.is_none_or(|identity| match (&name.subtrees[..], found) {
            ([], FoundInode::Removed(subtree, _)) => identity.may_read_in(*subtree),
            ([], FoundInode::Linked) => true,
            (subtrees, _) => subtrees.iter().any(|subtree| identity.has_own_right(SubtreeId(*subtree))),
        });
        // Other directories have protected the name before a rename. A log has one clock for both calls.
        let called_at = name.remover.as_ref().map(|remover| remover.called_at);
        let removed_at = called_at.or(name.retention.map(|retention| retention.removed_at));
        has_right && (removed_at > Some(self.moved_at) || self.who.is_root() || self.who.uid == name.uid)
    }

    /// Checks that the caller may pass through a removed directory, and with `lists` also list it.
    ///
    /// # Errors
    /// ENOTDIR, EACCES.
    pub fn check_directory(&self, found: &FoundInode, lists: bool) -> Result<(), Error> {
        match found {
            FoundInode::Removed(_, inode) if is_dir(inode) => {
                let mask = if lists { READ | EXECUTE } else { EXECUTE };
                self.may(inode, mask).ok_or_else(|| Error::posix(Errno::EACCES))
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
        match found {
            FoundInode::Linked => {
                TrashEntry { is_linked: true, is_forbidden: !self.who.is_root() && self.who.uid != name.uid, ..entry }
            }
            FoundInode::Removed(subtree, inode)
                if inode.parent != dir.0
                    && !(self.who.owns(inode) && self.identity.is_none_or(|it| it.may_read_in(*subtree))) =>
            {
                TrashEntry { is_forbidden: true, ..entry }
            }
            FoundInode::Removed(_, inode) => {
                let mask = if is_dir(inode) { READ | EXECUTE } else { READ };
                let is_forbidden = (is_dir(inode) || is_file(inode)) && !self.may(inode, mask);
                TrashEntry { attr: Some(attr(ino, inode)), is_forbidden, ..entry }
            }
        }
    }

    /// Returns an entry with the attributes and the body of its inode, unless the sweep has deleted the body.
    pub fn with_content(
        &self,
        mut entry: TrashEntry,
        inode: &InodeRecord,
        body: Option<&Bytes>,
    ) -> Result<Option<TrashEntry>, Error> {
        entry.xattrs = inode.xattrs.iter().filter(|it| xattr::is_visible(self.who, &it.name)).cloned().collect();
        let name = Bytes::from_static(inline_limit::XATTR);
        entry.xattrs.extend(inline_limit::xattr(inode).map(|value| Xattr { name, value }));
        entry.link_target = inode.link_target.clone();
        if is_file(inode) && !in_objects(inode) {
            let data = body.map(decode_record::<BodyRecord>).transpose()?.unwrap_or_default().data;
            if data.len() as u64 != inode.size {
                return Ok(None);
            }
            entry.body = Some(data);
        }
        Ok(Some(entry))
    }
}
