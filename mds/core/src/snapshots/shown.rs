//! Answers about an inode below `.snapshots` (R107). The shell reads the inode from the pool.

use std::sync::Arc;

use pando_proto::mds::{
    Attr, Caller, GetXattrRequest, GetXattrResponse, InodeRecord, ListXattrResponse, Origin, Placement,
};
use pando_proto::snapshots::number_below;
use pando_proto::{Errno, Error, Ino};

use super::{FurtherName, copy_for, sharing, shown_number};
use crate::inode::{attr, cost, in_objects, is_dir, is_file, placement};
use crate::interrupt::Interrupt;
use crate::ops::xattr;
use crate::permission::Credentials;
use crate::records::Key;

/// An inode of a snapshot.
#[derive(Clone, Debug)]
pub struct Shown {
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

/// Returns the number that an inode has in all snapshots. An entry of a clone keeps the one from before its fill.
pub(super) fn lasting_ino(ino: Ino, inode: &InodeRecord) -> Ino {
    if inode.unfilled_ino == 0 { ino } else { Ino(inode.unfilled_ino) }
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
    pub fn list_of(dir: Ino, inode: &InodeRecord, snapshots: u64) -> Self {
        let nlink = 2 + snapshots as u32;
        Self::new(0, dir, InodeRecord { origin: None, entries: 0, nlink, ..inode.clone() })
    }

    /// Returns the entry that the origin of this directory has under a name, unless a clone leaves it out.
    pub fn entry(&self, name: &[u8], ino: Ino, inode: InodeRecord) -> Option<Self> {
        let origin @ Origin { snapshot, takers, .. } = self.inode.origin.as_deref()?;
        let further_name = FurtherName::of(origin, &inode);
        if !self.has_foreign_entries {
            return Some(Self { further_name, ..Self::new(*snapshot, ino, inode) });
        }
        let inode = copy_for(takers, sharing(*snapshot, ino, inode))?;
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

    /// Returns the approximate memory in bytes.
    pub fn bytes(&self) -> usize {
        cost(&self.inode)
    }

    /// Returns the attributes.
    pub fn attr(&self) -> Attr {
        Attr { nlink: self.links, is_unfilled: false, lasting_ino: self.lasting_ino.0, ..attr(self.id, &self.inode) }
    }

    /// Returns the placement of a file.
    pub fn placement(&self) -> Option<Placement> {
        placement(&self.inode)
    }

    /// Returns true for a directory.
    pub fn is_dir(&self) -> bool {
        is_dir(&self.inode)
    }

    /// Returns true for a file whose content is not in objects.
    pub fn is_inline(&self) -> bool {
        is_file(&self.inode) && !in_objects(&self.inode)
    }

    /// Returns the key of the inline body, unless there is none.
    pub fn body_key(&self) -> Option<Key> {
        (self.is_inline() && self.inode.size > 0).then(|| Key::body_of(self.id, &self.inode))
    }

    /// Checks the permissions in a mask of access(2).
    ///
    /// # Errors
    /// EACCES, or EIO for a directory that is lost.
    pub fn check(&self, caller: Option<&Caller>, mask: u32) -> Result<(), Error> {
        if self.is_dir() && crate::repair::lost_bytes(&self.inode).is_some() {
            let text = "the snapshot has lost this directory: use another snapshot, or a backup";
            return Err(Error::new(pando_proto::Reason::Corrupt, text));
        }
        if Credentials::new(caller).may(&self.inode, mask) { Ok(()) } else { Err(Error::posix(Errno::EACCES)) }
    }

    /// Returns an extended attribute.
    ///
    /// # Errors
    /// Those of getxattr(2).
    pub fn xattr(&self, request: &GetXattrRequest) -> Result<GetXattrResponse, Error> {
        xattr::get_of(Credentials::new(request.caller.as_ref()), &self.inode, request).map_err(|stop| match stop {
            Interrupt::Error(error) => *error,
            Interrupt::Posix(errno) => Error::posix(errno),
            _ => Error::posix(Errno::ENODATA),
        })
    }

    /// Returns the names of the extended attributes.
    pub fn xattr_names(&self, caller: Option<&Caller>) -> ListXattrResponse {
        let names = self.inode.xattrs.iter().map(|xattr| xattr.name.clone());
        ListXattrResponse { names: names.filter(|name| xattr::is_visible(Credentials::new(caller), name)).collect() }
    }
}
