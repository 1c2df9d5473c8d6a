//! unlink(2).

use pando_proto::Errno;
use pando_proto::mds::{FileKind, UnlinkRequest, UnlinkResponse};

use super::remove::{check_within, drop_link, drop_name};
use super::{condition, parents};
use crate::features::hooks::{expiry, note_remover};
use crate::operation::interrupt::OpResult;
use crate::operation::permission::Credentials;
use crate::operation::resolve::{entry, remote_owner};
use crate::operation::view::View;
use crate::subtree::cross_subtree::plan::{self, load_target};

pub(crate) fn run(view: &mut View<'_>, request: &UnlinkRequest) -> OpResult<UnlinkResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let entry = entry(view, who, request.target.as_ref(), |_| Errno::EISDIR)?;
    check_within(view, request.within, entry.dir)?;
    let dentry = entry.found.ok_or(Errno::ENOENT)?;
    let is_dir = dentry.kind == FileKind::Directory;
    if entry.slash {
        return Err(if is_dir { Errno::EISDIR } else { Errno::ENOTDIR }.into());
    }
    let inode = load_target(view, dentry)?;
    who.check_delete(&entry.dir_inode, &inode)?;
    if is_dir {
        return Err(Errno::EISDIR.into());
    }
    note_remover(view, request.remover.as_ref());
    let home = remote_owner(view, entry.dir, &entry.name, dentry.ino, &inode)?;
    if home.is_some() && request.condition.as_ref().is_some_and(|it| it.tag.is_some()) {
        return Err(condition::foreign_inode());
    }
    condition::check(request.condition.as_deref(), Some((dentry.ino, &inode)))?;
    if let Some(expired) = &request.expired {
        expiry::check_unchanged(view, expired, (dentry.ino, &inode), home)?;
    }
    if let Some(home) = home {
        return Err(plan::unlink(view, request, &entry, dentry, home));
    }
    drop_link(view, entry.dir, &entry.name, dentry.ino, &inode)?;
    drop_name(view, (entry.dir, &entry.dir_inode), &entry.name, dentry.kind);
    parents::remove_emptied(view, who, entry.dir, request.parents)?;
    Ok(UnlinkResponse {})
}
