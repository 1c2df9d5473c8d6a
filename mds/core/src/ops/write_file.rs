//! create + write + close of a small file.
//!
//! A file that has objects is refused with TOO_LARGE_FOR_INLINE. The client then opens the file; with TRUNCATE, the
//! file becomes inline again.

use std::sync::Arc;

use pando_proto::mds::{FileKind, WriteFileRequest, WriteFileResponse};
use pando_proto::{Errno, Error, Ino, MAX_INLINE_BYTES, Reason};

use super::create::{NewMode, create_inode};
use super::flag;
use crate::features::hooks::check_living_file;
use crate::files::data::{
    check_not_running, check_unguarded, check_writable, clear_privileges, overwrite_range, stays_inline,
};
use crate::inline::limits::directory_of;
use crate::operation::interrupt::{Interrupt, OpResult, invalid};
use crate::operation::permission::{Credentials, WRITE};
use crate::operation::resolve::{Entry, Resolved, local_inode, walk, walk_to_create};
use crate::operation::view::View;
use crate::store::inode::{Inode, attr, in_objects, is_dir, is_file, touch_content};

pub(crate) fn run(view: &mut View<'_>, request: &WriteFileRequest) -> OpResult<WriteFileResponse> {
    let flags = request.flags;
    if flags & !flag::ALL != 0 || flags & flag::DIRECTORY != 0 {
        return Err(invalid("flags are a sum of OpenFlag without DIRECTORY"));
    }
    if request.data.len() as u64 > MAX_INLINE_BYTES {
        return Err(too_large());
    }
    let who = Credentials::new(request.caller.as_ref());
    let exclusive = flags & (flag::CREATE | flag::EXCLUSIVE) == flag::CREATE | flag::EXCLUSIVE;
    let follow = flags & flag::NO_FOLLOW == 0 && !exclusive;
    let resolve = if flags & flag::CREATE != 0 { walk_to_create } else { walk };
    let (ino, inode) = match resolve(view, who, request.target.as_ref(), follow)? {
        Resolved::Entry(entry @ Entry { found: None, .. }) if flags & flag::CREATE != 0 => {
            return create(view, who, &entry, request);
        }
        Resolved::Entry(Entry { found: None, .. }) => return Err(Errno::ENOENT.into()),
        _ if exclusive => return Err(Errno::EEXIST.into()),
        Resolved::Entry(Entry { found: Some(dentry), slash, dir, name, .. }) => {
            if slash && dentry.kind != FileKind::Directory {
                return Err(Errno::ENOTDIR.into());
            }
            (dentry.ino, local_inode(view, dir, &name, dentry)?)
        }
        Resolved::Inode(ino, _) => (ino, view.inode(ino)?),
    };
    overwrite(view, who, request, ino, &inode)
}

fn create(
    view: &mut View<'_>,
    who: Credentials<'_>,
    entry: &Entry,
    request: &WriteFileRequest,
) -> OpResult<WriteFileResponse> {
    check_limit(view, request.data.len() as u64, entry.dir)?;
    let (ino, mut inode) =
        create_inode(view, who, entry, FileKind::File, NewMode { mode: request.mode, umask: request.umask })?;
    inode.size = request.data.len() as u64;
    if inode.size > 0 {
        view.put_body(ino, Some(request.data.clone()));
    }
    let attr = attr(ino, &inode);
    view.put_inode(ino, Arc::new(inode));
    Ok(WriteFileResponse { attr: Some(attr), created: true })
}

fn overwrite(
    view: &mut View<'_>,
    who: Credentials<'_>,
    request: &WriteFileRequest,
    ino: Ino,
    inode: &Inode,
) -> OpResult<WriteFileResponse> {
    if is_dir(inode) {
        return Err(Errno::EISDIR.into());
    }
    if !is_file(inode) {
        return Err(Errno::ELOOP.into());
    }
    who.check(inode, WRITE)?;
    check_unguarded(view, who, inode)?;
    check_not_running(view, ino)?;
    check_living_file(view, inode)?;
    if in_objects(inode) {
        return Err(too_large());
    }
    check_writable(view, ino)?;
    let dir = directory_of(inode);
    check_limit(view, request.data.len() as u64, dir)?;
    let part = Part::of(request, inode);
    if let Some(part) = &part
        && !stays_inline(view.inline_limit(dir)?.max(inode.size), part.size, request.data.len() as u64)
    {
        return Err(too_large());
    }
    let body = match part {
        Some(part) => overwrite_range(&view.body(ino, inode)?, part.offset, &request.data),
        None => request.data.clone(),
    };
    let mut changed = inode.clone();
    changed.size = body.len() as u64;
    // R115: the body is whole, because a write that keeps a part has read it.
    changed.lost_parts = None;
    touch_content(&mut changed, view.now());
    clear_privileges(&mut changed, who.keeps_setuid());
    if changed.size > 0 || inode.size > 0 {
        view.put_body(ino, (changed.size > 0).then_some(body));
    }
    let attr = attr(ino, &changed);
    view.put_inode(ino, Arc::new(changed));
    Ok(WriteFileResponse { attr: Some(attr), created: false })
}

/// A write that keeps a part of the file's content.
struct Part {
    /// Offset of the written data.
    offset: usize,
    /// Size of the file after the write.
    size: u64,
}

impl Part {
    /// `None` if the request replaces the whole content.
    fn of(request: &WriteFileRequest, inode: &Inode) -> Option<Self> {
        let length = request.data.len() as u64;
        let appends = request.flags & flag::APPEND != 0;
        if request.flags & flag::TRUNCATE != 0 || inode.size == 0 || !appends && length >= inode.size {
            return None;
        }
        let offset = if appends { inode.size } else { 0 };
        let size = inode.size.max(offset.saturating_add(length));
        Some(Self { offset: usize::try_from(offset).unwrap_or(usize::MAX), size })
    }
}

/// Refuses data above the inline limit of the file's directory.
pub(super) fn check_limit(view: &mut View<'_>, length: u64, dir: Ino) -> OpResult<()> {
    if length == 0 || length <= view.inline_limit(dir)? {
        return Ok(());
    }
    // I2: the answer reveals the limit, which may not be durable yet.
    let limit = view.revealed_inline_limit(dir)?.bytes;
    let message = format!(
        "the directory keeps files up to {limit} bytes inline, this one has {length}: open it, write objects, close it"
    );
    Err(Error::new(Reason::TooLargeForInline, message).into())
}

fn too_large() -> Interrupt {
    Error::new(
        Reason::TooLargeForInline,
        "the data does not fit inline, or the file lives in objects: open it, write objects, close it",
    )
    .into()
}
