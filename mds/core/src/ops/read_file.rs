//! open + read + close of a small file.

use pando_proto::Errno;
use pando_proto::mds::{ReadFileRequest, ReadFileResponse};

use crate::operation::interrupt::OpResult;
use crate::operation::permission::{Credentials, READ};
use crate::operation::resolve::{Tree, find};
use crate::store::inode::{content_id, in_objects, is_dir, is_file, is_symlink};

pub(crate) fn run(tree: &mut impl Tree, request: &ReadFileRequest) -> OpResult<ReadFileResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let (ino, inode) = find(tree, who, request.target.as_ref(), !request.no_follow)?;
    // As open(2), then read(2): only the latter refuses a directory.
    tree.check(who, &inode, READ)?;
    if is_dir(&inode) {
        return Err(Errno::EISDIR.into());
    }
    if is_symlink(&inode) {
        return Err(Errno::ELOOP.into());
    }
    if !is_file(&inode) {
        return Err(Errno::EINVAL.into());
    }
    tree.check_content(ino, &inode)?;
    let body = if in_objects(&inode) || request.without_body { None } else { Some(tree.body(ino, &inode)?) };
    let xattr = inode.xattrs.iter().find(|it| it.name == request.xattr && it.name.starts_with(b"user."));
    Ok(ReadFileResponse {
        xattr: xattr.map(|it| it.value.clone()).unwrap_or_default(),
        attr: Some(tree.attr(ino, &inode)),
        placement: tree.placement(who, ino, &inode),
        body,
        content: content_id(ino, &inode),
        in_snapshot: tree.path_in_snapshot(ino),
        path_time: *tree.path_time(),
    })
}
