//! rmdir(2).

use std::sync::Arc;

use pando_proto::Errno;
use pando_proto::mds::{FileKind, RmdirRequest, RmdirResponse};

use super::remove::{check_within, drop_directory, drop_name};
use super::{condition, parents};
use crate::features::hooks::{await_open_files, may_discard, note_remover, remove_remains};
use crate::operation::interrupt::{Interrupt, OpResult};
use crate::operation::permission::Credentials;
use crate::operation::resolve::{End, entry, find};
use crate::operation::view::View;
use crate::store::inode::{Inode, attr, is_remains};
use crate::subtree::cross_subtree::plan::load_target;

pub(crate) fn run(view: &mut View<'_>, request: &RmdirRequest) -> OpResult<RmdirResponse> {
    let who = Credentials::new(request.caller.as_ref());
    if request.target.as_ref().is_some_and(|target| target.base == request.ino && target.base != 0) {
        let (ino, inode) = find(view, who, request.target.as_ref(), false)?;
        if is_remains(&inode) && who.is_root() {
            note_remover(view, None);
            return remove_remains(view, ino, &inode).map(|()| RmdirResponse {});
        }
    }
    let entry = entry(view, who, request.target.as_ref(), |end| match end {
        End::Base => Errno::EBUSY,
        End::Dot => Errno::EINVAL,
        End::DotDot => Errno::ENOTEMPTY,
    })?;
    check_within(view, request.within, entry.dir)?;
    let dentry = entry.found.filter(|found| [0, found.ino.0].contains(&request.ino)).ok_or(Errno::ENOENT)?;
    let inode = load_target(view, dentry)?;
    who.check_delete(&entry.dir_inode, &inode)?;
    if let Some(subtree) = view.foreign_root(dentry.ino) {
        return Err(Interrupt::NeedMerge(subtree));
    }
    if dentry.kind != FileKind::Directory {
        return Err(Errno::ENOTDIR.into());
    }
    condition::check(request.condition.as_deref(), Some((dentry.ino, &inode)))?;
    await_open_files(view, request.within, &inode)?;
    // R21: the count in the inode includes all that is committed in memory.
    let is_discarded = request.discards_unfilled
        && attr(dentry.ino, &inode).is_unfilled
        && may_discard(view, who, &inode, request.ended_clone);
    let inode =
        if is_discarded { Arc::new(Inode { origin: None, entries: 0, nlink: 2, ..(*inode).clone() }) } else { inode };
    note_remover(view, request.remover.as_ref());
    drop_directory(view, dentry.ino, &inode)?;
    drop_name(view, (entry.dir, &entry.dir_inode), &entry.name, FileKind::Directory);
    parents::remove_emptied(view, who, entry.dir, request.parents)?;
    Ok(RmdirResponse {})
}
