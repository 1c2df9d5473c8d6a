//! mknod(2) for FIFOs, sockets and devices.

use std::sync::Arc;

use pando_proto::mds::{FileKind, MknodRequest, MknodResponse, SpecialFile, Target};
use pando_proto::{Errno, Ino};

use super::create::{NewMode, create_inode, free_entry};
use crate::operation::interrupt::{OpResult, invalid};
use crate::operation::permission::Credentials;
use crate::operation::view::View;
use crate::store::inode::{Inode, attr};

pub(crate) fn run(view: &mut View<'_>, request: &MknodRequest) -> OpResult<MknodResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let special = SpecialFile { kind: request.kind, device: request.device };
    let mode = NewMode { mode: request.mode, umask: request.umask };
    let (ino, inode) = create(view, who, request.target.as_ref(), special, mode)?;
    let attr = attr(ino, &inode);
    view.put_inode(ino, Arc::new(inode));
    Ok(MknodResponse { attr: Some(attr) })
}

/// Stages the name of a new special file. Returns the inode, which the caller stages.
pub(super) fn create(
    view: &mut View<'_>,
    who: Credentials<'_>,
    target: Option<&Target>,
    special: SpecialFile,
    mode: NewMode,
) -> OpResult<(Ino, Inode)> {
    let is_device = match special.kind() {
        FileKind::Fifo | FileKind::Socket => false,
        FileKind::CharDevice | FileKind::BlockDevice => true,
        _ => return Err(invalid("mknod creates FIFOs, sockets and devices: use Open, Mkdir or Symlink")),
    };
    let entry = free_entry(view, who, target, false)?;
    // A device gives access to the hardware of each machine that mounts the file system.
    // The character device 0 is none: overlay file systems mark deleted names with it.
    let is_whiteout = special.kind() == FileKind::CharDevice && special.device == 0;
    if is_device && !is_whiteout && !who.is_root() {
        return Err(Errno::EPERM.into());
    }
    let (ino, mut inode) = create_inode(view, who, &entry, special.kind(), mode)?;
    inode.device = if is_device { special.device } else { 0 };
    Ok((ino, inode))
}
