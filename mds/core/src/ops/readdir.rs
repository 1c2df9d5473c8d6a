//! readdir(3), with attributes and bodies on request. A cursor is a name, so it stays valid when the directory changes.

use std::sync::Arc;

use pando_proto::Errno;
use pando_proto::mds::{DirEntry, ReaddirRequest, ReaddirResponse};

use super::flag;
use crate::inode::{Dentry, Inode, attr, in_objects, is_dir, is_file, placement};
use crate::interrupt::{Interrupt, OpResult, invalid};
use crate::permission::{Credentials, EXECUTE, READ};
use crate::resolve::{find, remote_owner};
use crate::view::View;
use bytes::Bytes;
use pando_proto::{Ino, MAX_NAME_BYTES, Reason};

pub(crate) fn run(view: &mut View<'_>, request: &ReaddirRequest) -> OpResult<ReaddirResponse> {
    if request.after.len() > MAX_NAME_BYTES {
        return Err(invalid("`after` is a name: at most 255 bytes"));
    }
    let who = Credentials::new(request.caller.as_ref());
    let (dir, inode) = directory(view, who, request)?;
    if inode.dead {
        return Ok(ReaddirResponse { entries: Vec::new(), end: true });
    }
    let most = view.ns.config.max_page_entries.max(1);
    let limit = if request.limit == 0 { most } else { request.limit.min(most) };
    let page = view.page(dir, &inode, &request.after, limit as usize)?;
    let mut end = page.end;
    let mut entries = Vec::with_capacity(page.entries.len());
    // Without search permission, the caller gets only names: stat(2) of an entry would be refused too.
    let searchable = who.may(&inode, EXECUTE);
    if !searchable || !(request.want_attrs || request.want_bodies) {
        entries.extend(page.entries.into_iter().map(|(name, dentry)| entry_without_attr(name, dentry)));
        return Ok(ReaddirResponse { entries, end });
    }
    let mut room = view.ns.config.max_page_body_bytes;
    let mut missing = false;
    for (name, dentry) in page.entries {
        if room == 0 {
            end = false;
            break;
        }
        match entry_with_attr(view, who, request, dir, name.clone(), dentry, &mut room) {
            Ok(entry) => entries.push(entry),
            // The loop continues, to find all missing records at once.
            Err(Interrupt::Missing) => missing = true,
            // R113: a lost record hides no neighbour. The client gets the error when it asks for this entry.
            Err(Interrupt::Error(error)) if error.reason == Reason::Corrupt => {
                entries.push(entry_without_attr(name, dentry));
            }
            Err(stop) => return Err(stop),
        }
    }
    if missing { Err(Interrupt::Missing) } else { Ok(ReaddirResponse { entries, end }) }
}

fn directory(view: &mut View<'_>, who: Credentials<'_>, request: &ReaddirRequest) -> OpResult<(Ino, Arc<Inode>)> {
    if request.handle != 0 {
        let handle = view.handle(request.handle, request.handle_ino)?;
        let inode = view.inode(handle.ino)?;
        if handle.flags & flag::READ == 0 {
            return Err(Errno::EBADF.into());
        }
        return if is_dir(&inode) { Ok((handle.ino, inode)) } else { Err(Errno::ENOTDIR.into()) };
    }
    let (ino, inode) = find(view, who, request.target.as_ref(), true)?;
    if !is_dir(&inode) {
        return Err(Errno::ENOTDIR.into());
    }
    who.check(&inode, READ)?;
    Ok((ino, inode))
}

fn entry_without_attr(name: Bytes, dentry: Dentry) -> DirEntry {
    DirEntry { name, ino: dentry.ino.0, kind: dentry.kind as i32, attr: None, placement: None, body: None }
}

/// Reads an entry with its attributes, and its body if the caller wants it. `room` is the number of bytes that bodies may
/// still have. Bodies that are not in memory count too, because they will be fetched.
fn entry_with_attr(
    view: &mut View<'_>,
    who: Credentials<'_>,
    request: &ReaddirRequest,
    dir: Ino,
    name: Bytes,
    dentry: Dentry,
    room: &mut usize,
) -> OpResult<DirEntry> {
    // Only the owner of an inode can report its attributes (R15).
    if view.foreign_root(dentry.ino).is_some() {
        return Ok(entry_without_attr(name, dentry));
    }
    let inode = view.child(dentry.ino)?;
    if remote_owner(view, dir, &name, dentry.ino, &inode)?.is_some() {
        return Ok(entry_without_attr(name, dentry));
    }
    let wanted = request.want_bodies && is_file(&inode) && !in_objects(&inode) && who.may(&inode, READ);
    let body = if wanted {
        *room = room.saturating_sub(usize::try_from(inode.size).unwrap_or(usize::MAX));
        Some(view.body(dentry.ino, &inode)?)
    } else {
        None
    };
    Ok(DirEntry {
        attr: Some(attr(dentry.ino, &inode)),
        placement: placement(&inode),
        body,
        ..entry_without_attr(name, dentry)
    })
}
