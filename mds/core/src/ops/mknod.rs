//! mknod(2) for FIFOs, sockets and devices.

use std::sync::Arc;

use pando_proto::Errno;
use pando_proto::mds::{FileKind, MknodRequest, MknodResponse};

use super::create::{NewMode, create_inode};
use crate::operation::interrupt::{OpResult, invalid};
use crate::operation::permission::Credentials;
use crate::operation::resolve::entry;
use crate::operation::view::View;
use crate::store::inode::attr;

pub(crate) fn run(view: &mut View<'_>, request: &MknodRequest) -> OpResult<MknodResponse> {
    let is_device = match request.kind() {
        FileKind::Fifo | FileKind::Socket => false,
        FileKind::CharDevice | FileKind::BlockDevice => true,
        _ => return Err(invalid("mknod creates FIFOs, sockets and devices: use Open, Mkdir or Symlink")),
    };
    let who = Credentials::new(request.caller.as_ref());
    let entry = entry(view, who, request.target.as_ref(), |_| Errno::EEXIST)?;
    if entry.found.is_some() {
        return Err(Errno::EEXIST.into());
    }
    if entry.slash {
        return Err(Errno::ENOENT.into());
    }
    // A device gives access to the hardware of each machine that mounts the file system.
    // The character device 0 is none: overlay file systems mark deleted names with it.
    let is_whiteout = request.kind() == FileKind::CharDevice && request.device == 0;
    if is_device && !is_whiteout && !who.is_root() {
        return Err(Errno::EPERM.into());
    }
    let (ino, mut inode) =
        create_inode(view, who, &entry, request.kind(), NewMode { mode: request.mode, umask: request.umask })?;
    inode.device = if is_device { request.device } else { 0 };
    let attr = attr(ino, &inode);
    view.put_inode(ino, Arc::new(inode));
    Ok(MknodResponse { attr: Some(attr) })
}
