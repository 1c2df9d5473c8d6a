//! open + read + close of a small file.

use pando_proto::Errno;
use pando_proto::mds::{ReadFileRequest, ReadFileResponse};

use crate::data::{check_known_layout, check_readable};
use crate::inode::{attr, in_objects, is_dir, is_file, is_symlink, placement};
use crate::interrupt::OpResult;
use crate::permission::{Credentials, READ};
use crate::repair::lost_parts::check_whole;
use crate::resolve::find;
use crate::view::View;

pub(crate) fn run(view: &mut View<'_>, request: &ReadFileRequest) -> OpResult<ReadFileResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let (ino, inode) = find(view, who, request.target.as_ref(), !request.no_follow)?;
    // As open(2), then read(2): only the latter refuses a directory.
    who.check(&inode, READ)?;
    if is_dir(&inode) {
        return Err(Errno::EISDIR.into());
    }
    if is_symlink(&inode) {
        return Err(Errno::ELOOP.into());
    }
    if !is_file(&inode) {
        return Err(Errno::EINVAL.into());
    }
    check_readable(view, ino)?;
    check_whole(&inode)?;
    check_known_layout(view, ino, &inode)?;
    let body = if in_objects(&inode) { None } else { Some(view.body(ino, &inode)?) };
    Ok(ReadFileResponse { attr: Some(attr(ino, &inode)), placement: placement(&inode), body, in_snapshot: None })
}
