//! unlink(2).

use std::sync::Arc;

use pando_proto::Errno;
use pando_proto::mds::{FileKind, UnlinkRequest, UnlinkResponse};

use super::condition;
use super::remove::{check_within, drop_link};
use crate::cross_subtree::plan::{self, load_target};
use crate::inode::touch_content;
use crate::interrupt::OpResult;
use crate::permission::Credentials;
use crate::resolve::{entry, remote_owner};
use crate::trash::note_remover;
use crate::view::View;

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
    if let Some(home) = home {
        return Err(plan::unlink(view, request, &entry, dentry, home));
    }
    drop_link(view, entry.dir, &entry.name, dentry.ino, &inode)?;
    view.put_name(entry.dir, &entry.name, None);
    let mut dir = (*entry.dir_inode).clone();
    dir.entries = dir.entries.saturating_sub(1);
    touch_content(&mut dir, view.now());
    // The removal of a hard link may be a transaction, which marks nothing. The borders of subtrees must not decide.
    condition::mark_emptied(request.condition.as_deref().filter(|_| inode.nlink == 1), &mut dir);
    view.put_inode(entry.dir, Arc::new(dir));
    Ok(UnlinkResponse {})
}
