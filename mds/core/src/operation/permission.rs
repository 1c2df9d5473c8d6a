//! Permission checks (POSIX.1-2017, 4.5 File Access Permissions; path_resolution(7)).

use pando_proto::Errno;
use pando_proto::mds::Caller;

use crate::operation::interrupt::OpResult;
use crate::store::inode::{Inode, S_ISVTX, is_dir};

pub(crate) const READ: u32 = 4;
pub(crate) const WRITE: u32 = 2;
pub(crate) const EXECUTE: u32 = 1;

/// The caller of an operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Credentials<'a> {
    pub uid: u32,
    pub gid: u32,
    groups: &'a [u32],
    /// The kernel of the client has allowed the operation (R62).
    is_privileged: bool,
    pub follows_no_symlink: bool,
    overrides_own_modes: bool,
}

impl<'a> Credentials<'a> {
    /// Absent means root.
    pub fn new(caller: Option<&'a Caller>) -> Self {
        Self {
            uid: caller.map_or(0, |caller| caller.uid),
            gid: caller.map_or(0, |caller| caller.gid),
            groups: caller.map_or(&[], |caller| &caller.groups),
            is_privileged: caller.is_some_and(|caller| caller.is_privileged),
            follows_no_symlink: caller.is_some_and(|caller| caller.follows_no_symlink),
            overrides_own_modes: caller.is_some_and(|caller| caller.overrides_own_modes),
        }
    }

    /// True if the caller passes all checks.
    pub fn is_root(&self) -> bool {
        self.uid == 0 || self.is_privileged
    }

    /// True if a local job stores its tree.
    pub fn is_job(&self) -> bool {
        self.overrides_own_modes
    }

    /// True if a file keeps its setuid and setgid bits when the caller changes its content.
    pub fn keeps_setuid(&self) -> bool {
        self.uid == 0
    }

    pub fn in_group(&self, gid: u32) -> bool {
        self.gid == gid || self.groups.contains(&gid)
    }

    pub fn owns(&self, inode: &Inode) -> bool {
        self.is_root() || self.uid == inode.uid
    }

    /// True if all bits of `mask` are granted. Root may do everything except execute a file that nobody may execute.
    pub fn may(&self, inode: &Inode, mask: u32) -> bool {
        if self.is_root() || self.overrides_own_modes && self.uid == inode.uid {
            return mask & EXECUTE == 0 || is_dir(inode) || inode.mode & 0o111 != 0;
        }
        let shift = if self.uid == inode.uid {
            6
        } else if let Some(is_allowed) = crate::operation::acl::allows(inode, self, mask) {
            return is_allowed;
        } else if self.in_group(inode.gid) {
            3
        } else {
            0
        };
        (inode.mode >> shift) & mask == mask
    }

    pub fn check(&self, inode: &Inode, mask: u32) -> OpResult<()> {
        if self.may(inode, mask) { Ok(()) } else { Err(Errno::EACCES.into()) }
    }

    /// Checks the permission to remove or rename `victim` in `dir`: write and search. With the sticky bit, only the
    /// owner of either may do that (EPERM, as unlink(2)).
    pub fn check_delete(&self, dir: &Inode, victim: &Inode) -> OpResult<()> {
        self.check(dir, WRITE | EXECUTE)?;
        let sticky = dir.mode & S_ISVTX != 0;
        if sticky && !self.owns(dir) && !self.owns(victim) { Err(Errno::EPERM.into()) } else { Ok(()) }
    }
}
