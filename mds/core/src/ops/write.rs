//! write(2) to an open file: changes the inline body, or answers where to write objects.

use std::sync::Arc;

use pando_proto::Errno;
use pando_proto::mds::{WriteRequest, WriteResponse};

use super::flag;
use crate::files::data::{
    check_not_running, check_writable, clear_privileges, grant, need_spill, overwrite_range, prepare_for_write_token,
    stays_inline, use_objects,
};
use crate::files::handles::{Handle, HandleChange};
use crate::operation::interrupt::{Interrupt, OpResult};
use crate::operation::view::View;
use crate::store::inode::{Inode, attr, check_whole, in_objects, placement, touch, touch_content};

pub(crate) fn run(view: &mut View<'_>, request: &WriteRequest) -> OpResult<WriteResponse> {
    let handle = super::size::writable_handle(view, request.handle, request.ino)?;
    let ino = handle.ino;
    let inode = view.inode(ino)?;
    check_not_running(view, ino)?;
    check_whole(&inode)?;
    check_writable(view, ino)?;
    let length = request.data.len() as u64;
    let append = request.append || handle.flags & flag::APPEND != 0;
    if append && in_objects(&inode) && inode.max_size > inode.size && view.ns.appends_are_unknown(ino) {
        // Ranges for appends may have been reserved before a restart. They are truncated, and not reserved again (R23).
        return Err(Interrupt::TruncateFirst(ino));
    }
    let offset = match append {
        true if in_objects(&inode) => inode.size.max(view.ns.handles.append_end(ino)),
        true => inode.size,
        false => request.offset,
    };
    let end = offset.checked_add(length).filter(|end| *end <= view.ns.config.max_file_size);
    let end = end.ok_or(Errno::EFBIG)?;
    if in_objects(&inode) {
        return in_objects_at(view, request, handle, &inode, offset, end, append);
    }
    if length == 0 {
        return Ok(reply(handle, &inode, offset, true));
    }
    let limit = view.inline_limit_of(&inode)?.max(inode.size);
    if !stays_inline(limit, end.max(inode.size), length) {
        if inode.size > 0 {
            return Err(need_spill(view, ino, &inode));
        }
        return in_objects_at(view, request, handle, &inode, offset, end, append);
    }
    let mut changed = (*inode).clone();
    let body = view.body(ino, &inode)?;
    let body = overwrite_range(&body, usize::try_from(offset).unwrap_or(usize::MAX), &request.data);
    changed.size = body.len() as u64;
    touch_content(&mut changed, view.now());
    clear_privileges(&mut changed, handle.privileged);
    view.put_body(ino, Some(body));
    let reply = reply(handle, &changed, offset, true);
    view.put_inode(ino, Arc::new(changed));
    Ok(reply)
}

/// Grants the range for a write to objects (R23). For an append, the range is also reserved.
fn in_objects_at(
    view: &mut View<'_>,
    request: &WriteRequest,
    handle: Handle,
    inode: &Arc<Inode>,
    offset: u64,
    end: u64,
    append: bool,
) -> OpResult<WriteResponse> {
    let (ino, mut changed) = (handle.ino, (**inode).clone());
    let moved = !in_objects(inode);
    if moved {
        use_objects(view, &mut changed);
    }
    let granted = grant(view, ino, &mut changed, end, !handle.granted)?;
    if !handle.granted {
        view.change_handle(HandleChange::Granted(view.ctx.client, request.handle));
    }
    if append {
        // R60: the slowest of the open reservations decides how long later ones wait.
        let others_millis = if offset > inode.size { view.ns.handles.append_time(ino).as_millis() as u32 } else { 0 };
        view.change_handle(HandleChange::AppendTime(ino, request.append_millis.max(others_millis)));
        view.change_handle(HandleChange::ReserveAppend(ino, end));
    }
    let has_lost_privileges = prepare_for_write_token(view, &mut changed);
    if !(moved || granted || has_lost_privileges) {
        return Ok(reply(handle, inode, offset, false));
    }
    touch(&mut changed, view.now());
    let reply = reply(handle, &changed, offset, false);
    view.put_inode(ino, Arc::new(changed));
    Ok(reply)
}

fn reply(handle: Handle, inode: &Inode, offset: u64, written: bool) -> WriteResponse {
    WriteResponse { written, attr: Some(attr(handle.ino, inode)), placement: placement(inode), offset }
}
