//! symlink(2).

use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::{FileKind, SymlinkRequest, SymlinkResponse, Target};
use pando_proto::{Errno, Error, Ino, MAX_PATH_BYTES};

use super::create::{NewMode, create_inode, free_entry};
use crate::operation::interrupt::{OpResult, invalid};
use crate::operation::permission::Credentials;
use crate::operation::view::View;
use crate::store::inode::{Inode, attr};

pub(crate) fn run(view: &mut View<'_>, request: &SymlinkRequest) -> OpResult<SymlinkResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let (ino, inode) = create(view, who, request.target.as_ref(), &request.link_target)?;
    let attr = attr(ino, &inode);
    view.put_inode(ino, Arc::new(inode));
    Ok(SymlinkResponse { attr: Some(attr) })
}

/// Stages the name of a new symlink that contains `text`. Returns the inode, which the caller stages.
pub(super) fn create(
    view: &mut View<'_>,
    who: Credentials<'_>,
    target: Option<&Target>,
    text: &[u8],
) -> OpResult<(Ino, Inode)> {
    if text.is_empty() {
        // symlink(2) returns ENOENT for an empty target. The error names the target, because the directory exists.
        let message = "the target of a symlink must not be empty".to_owned();
        return Err(Error { message, ..Error::posix(Errno::ENOENT) }.into());
    }
    if text.len() > MAX_PATH_BYTES {
        return Err(Errno::ENAMETOOLONG.into());
    }
    if text.contains(&0) {
        return Err(invalid("a symlink has no NUL byte"));
    }
    let entry = free_entry(view, who, target, false)?;
    // The mode of a symlink has no effect (symlink(7)).
    let (ino, mut inode) = create_inode(view, who, &entry, FileKind::Symlink, NewMode { mode: 0o777, umask: 0 })?;
    inode.size = text.len() as u64;
    inode.link_target = Bytes::copy_from_slice(text);
    Ok((ino, inode))
}
