//! open(2).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_proto::mds::{FileKind, OpenRequest, OpenResponse};
use pando_proto::{ClientId, Errno, Error, Ino, Reason};

use super::create::{NewMode, create_inode, create_unnamed};
use super::flag;
use crate::features::hooks::check_living_file;
use crate::files::data::{
    check_not_running, check_readable, check_unguarded, check_writable, clear_privileges, grant, set_size, use_objects,
};
use crate::files::handles::{HANDLE_BYTES, Handle, HandleChange};
use crate::inline::limits::directory_of;
use crate::operation::interrupt::{Interrupt, OpResult, invalid};
use crate::operation::permission::{Credentials, READ, WRITE};
use crate::operation::resolve::{Entry, Resolved, find_dir, local_inode, walk, walk_to_create};
use crate::operation::view::View;
use crate::store::inode::{
    Inode, attr, check_whole, in_objects, is_dir, is_file, is_symlink, placement, touch, touch_content,
};

/// All handles together may take this part of the budget (I8).
const HANDLE_SHARE: u64 = 4;

pub(crate) fn run(view: &mut View<'_>, request: &OpenRequest) -> OpResult<OpenResponse> {
    check_request(view, request)?;
    let who = Credentials::new(request.caller.as_ref());
    let flags = request.flags;
    if flags & flag::UNNAMED != 0 {
        return open_unnamed(view, who, request);
    }
    let exclusive = flags & (flag::CREATE | flag::EXCLUSIVE) == flag::CREATE | flag::EXCLUSIVE;
    let follow = flags & flag::NO_FOLLOW == 0 && !exclusive;
    let resolve = if flags & flag::CREATE != 0 { walk_to_create } else { walk };
    let (ino, inode) = match resolve(view, who, request.target.as_ref(), follow)? {
        Resolved::Entry(entry @ Entry { found: None, .. }) if flags & flag::CREATE != 0 => {
            let (ino, inode) =
                create_inode(view, who, &entry, FileKind::File, NewMode { mode: request.mode, umask: request.umask })?;
            return open_created(view, who, request, ino, inode);
        }
        Resolved::Entry(Entry { found: None, .. }) => return Err(Errno::ENOENT.into()),
        _ if exclusive => return Err(Errno::EEXIST.into()),
        // The owner of the inode may be another subtree, which does not see the slash.
        Resolved::Entry(Entry { found: Some(dentry), slash: true, .. }) if dentry.kind != FileKind::Directory => {
            return Err(Errno::ENOTDIR.into());
        }
        Resolved::Entry(Entry { found: Some(dentry), dir, name, .. }) => {
            (dentry.ino, local_inode(view, dir, &name, dentry)?)
        }
        Resolved::Inode(ino, _) => (ino, view.inode(ino)?),
    };
    open_existing(view, who, request, ino, inode)
}

fn check_request(view: &View<'_>, request: &OpenRequest) -> OpResult<()> {
    let flags = request.flags;
    if flags & (flag::READ | flag::WRITE) == 0 || flags & !(flag::ALL | flag::UNNAMED) != 0 {
        return Err(invalid("flags are a sum of OpenFlag with READ, WRITE or both"));
    }
    if flags & flag::TRUNCATE != 0 && flags & flag::WRITE == 0 {
        return Err(invalid("TRUNCATE goes with WRITE"));
    }
    if flags & flag::UNNAMED != 0 && flags & (flag::WRITE | flag::CREATE) != flag::WRITE {
        return Err(invalid("UNNAMED goes with WRITE, and without CREATE"));
    }
    if flags & flag::CREATE != 0 && flags & flag::DIRECTORY != 0 {
        return Err(Errno::EINVAL.into());
    }
    let client = view.ctx.client;
    if client == ClientId(0) || request.handle == 0 {
        return Err(invalid("open needs a session and a handle number; without one use ReadFile and WriteFile"));
    }
    // R19: the answer of the previous owner was lost. The end of the session's reclaim closes that handle.
    if view.ns.handles.is_unconfirmed(client, request.handle) {
        let error = Error::new(Reason::Unavailable, "this session's handles are being reclaimed: repeat the open");
        return Err(error.retry_after(Duration::from_millis(20)).into());
    }
    if view.ns.handles.get(client, request.handle).is_some() {
        return Err(invalid("the handle number is in use in this session"));
    }
    check_handle_limits(view, 1)
}

/// Checks that the session may have `more` handles, and that there is memory for them.
pub(super) fn check_handle_limits(view: &View<'_>, more: usize) -> OpResult<()> {
    let (handles, config) = (&view.ns.handles, &view.ns.config);
    let bytes = handles.bytes().saturating_add(more.saturating_mul(HANDLE_BYTES)) as u64;
    let full = bytes > config.budget_bytes / HANDLE_SHARE;
    if full || handles.session_count(view.ctx.client).saturating_add(more) > config.max_handles_per_session {
        return Err(Errno::EMFILE.into());
    }
    Ok(())
}

/// Creates a file without a name in a directory (R98).
fn open_unnamed(view: &mut View<'_>, who: Credentials<'_>, request: &OpenRequest) -> OpResult<OpenResponse> {
    let (dir, dir_inode) = find_dir(view, who, request.target.as_ref(), request.flags & flag::NO_FOLLOW == 0)?;
    let (ino, inode) =
        create_unnamed(view, who, (dir, &dir_inode), NewMode { mode: request.mode, umask: request.umask })?;
    open_created(view, who, request, ino, Inode { is_linkable: request.flags & flag::EXCLUSIVE == 0, ..inode })
}

fn open_created(
    view: &mut View<'_>,
    who: Credentials<'_>,
    request: &OpenRequest,
    ino: Ino,
    mut inode: Inode,
) -> OpResult<OpenResponse> {
    let limit = limit_for_hint(view, request, Ino(inode.parent))?;
    let mut granted = false;
    if limit.is_some_and(|limit| request.size_hint > limit) {
        use_objects(view, &mut inode);
        granted = request.flags & flag::APPEND == 0 && grant_expected_size(view, request, ino, &mut inode);
    }
    let inode = Arc::new(inode);
    view.put_inode(ino, Arc::clone(&inode));
    let body = (request.want_body && request.flags & flag::READ != 0 && !in_objects(&inode)).then(Bytes::new);
    let reply = OpenResponse { body, created: true, granted, inline_limit: limit, ..OpenResponse::default() };
    Ok(opened(view, who, request, ino, &inode, reply))
}

/// The inline limit of a directory, if the client has said how much it will write.
fn limit_for_hint(view: &mut View<'_>, request: &OpenRequest, dir: Ino) -> OpResult<Option<u64>> {
    if request.size_hint > 0 && request.flags & flag::WRITE != 0 { view.inline_limit(dir).map(Some) } else { Ok(None) }
}

fn open_existing(
    view: &mut View<'_>,
    who: Credentials<'_>,
    request: &OpenRequest,
    ino: Ino,
    mut inode: Arc<Inode>,
) -> OpResult<OpenResponse> {
    let flags = request.flags;
    if is_dir(&inode) {
        if flags & (flag::WRITE | flag::CREATE | flag::TRUNCATE) != 0 {
            return Err(Errno::EISDIR.into());
        }
    } else if flags & flag::DIRECTORY != 0 {
        return Err(Errno::ENOTDIR.into());
    } else if is_symlink(&inode) {
        // O_NOFOLLOW is set.
        return Err(Errno::ELOOP.into());
    } else if !is_file(&inode) {
        // Only the kernel of a client's machine can open a FIFO, socket or device.
        return Err(Errno::ENXIO.into());
    }
    let read = if flags & flag::READ != 0 { READ } else { 0 };
    let write = if flags & flag::WRITE != 0 { WRITE } else { 0 };
    if !request.is_open {
        who.check(&inode, read | write)?;
    }
    if write != 0 {
        // R171: a mount may have accepted writes before it asks for a handle, so it refuses the open itself.
        if !request.is_open {
            check_unguarded(view, who, &inode)?;
        }
        check_not_running(view, ino)?;
        check_living_file(view, &inode)?;
    }
    // R115: a mount empties a file only after its open. Until then, each read and write of the handle fails.
    if write == 0 {
        check_whole(&inode)?;
    }
    let limit = if is_file(&inode) { limit_for_hint(view, request, directory_of(&inode))? } else { None };
    let is_large = limit.is_some_and(|limit| request.size_hint > limit);
    let mut changed = truncate_or_move(view, who, request, ino, &inode, is_large)?;
    let granted = grant_to_writer(view, request, ino, &inode, &mut changed);
    if let Some(changed) = changed {
        inode = Arc::new(changed);
        view.put_inode(ino, Arc::clone(&inode));
    }
    let has_body = is_file(&inode) && !in_objects(&inode) && check_whole(&inode).is_ok();
    let body = if request.want_body && read != 0 && has_body {
        check_readable(view, ino)?;
        Some(view.body(ino, &inode)?)
    } else {
        None
    };
    let reply = OpenResponse { body, granted, inline_limit: limit, ..OpenResponse::default() };
    Ok(opened(view, who, request, ino, &inode, reply))
}

/// Grants the expected size to a handle that writes a file in objects. `changed` is the inode after the open, if the
/// open has changed `before`. Returns false if the client has to ask for the grant.
fn grant_to_writer(
    view: &View<'_>,
    request: &OpenRequest,
    ino: Ino,
    before: &Inode,
    changed: &mut Option<Inode>,
) -> bool {
    let flags = request.flags;
    // The owner chooses the offsets of appends, and grants them one by one. A truncate that this open has begun must
    // end before new objects are written.
    let truncates_objects = flags & flag::TRUNCATE != 0 && before.max_size > 0;
    if flags & flag::WRITE == 0 || flags & flag::APPEND != 0 || truncates_objects || request.size_hint == 0 {
        return false;
    }
    let mut inode = changed.as_ref().unwrap_or(before).clone();
    let max_size = inode.max_size;
    let granted = in_objects(&inode) && grant_expected_size(view, request, ino, &mut inode);
    if granted && inode.max_size != max_size {
        touch(&mut inode, view.now());
        *changed = Some(inode);
    }
    granted
}

/// Grants objects up to the expected size (R23). Returns false if that is impossible, or has to wait for a truncate: an
/// open does not wait.
fn grant_expected_size(view: &View<'_>, request: &OpenRequest, ino: Ino, inode: &mut Inode) -> bool {
    grant(view, ino, inode, request.size_hint, true).is_ok()
}

/// Truncates the file for O_TRUNC. An empty file moves to objects if the client is about to write more than fits inline
/// (`is_large`).
fn truncate_or_move(
    view: &mut View<'_>,
    who: Credentials<'_>,
    request: &OpenRequest,
    ino: Ino,
    inode: &Inode,
    is_large: bool,
) -> Result<Option<Inode>, Interrupt> {
    let truncate = request.flags & flag::TRUNCATE != 0;
    let empties = truncate || inode.size == 0;
    if !(truncate || is_large && empties && is_file(inode) && !in_objects(inode)) {
        return Ok(None);
    }
    let (mut changed, now) = (inode.clone(), view.now());
    if truncate {
        set_size(view, ino, &mut changed, 0)?;
        touch_content(&mut changed, now);
        clear_privileges(&mut changed, who.keeps_setuid());
    }
    if is_large && !in_objects(&changed) {
        check_writable(view, ino)?;
        use_objects(view, &mut changed);
        if !truncate {
            touch(&mut changed, now);
        }
    }
    Ok(Some(changed))
}

fn opened(
    view: &mut View<'_>,
    who: Credentials<'_>,
    request: &OpenRequest,
    ino: Ino,
    inode: &Inode,
    reply: OpenResponse,
) -> OpenResponse {
    let handle = Handle { ino, flags: request.flags & flag::ALL, granted: false, privileged: who.keeps_setuid() };
    view.change_handle(HandleChange::Open(view.ctx.client, request.handle, handle));
    if reply.granted {
        view.change_handle(HandleChange::Granted(view.ctx.client, request.handle));
    }
    if inode.dead {
        view.change_handle(HandleChange::Orphan(ino));
    }
    OpenResponse { attr: Some(attr(ino, inode)), placement: placement(inode), ..reply }
}
