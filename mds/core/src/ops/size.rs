//! Grants of max_size and reports of size, for files in objects (R23).

use std::sync::Arc;
use std::time::Duration;

use pando_proto::mds::{GrantSizeRequest, GrantSizeResponse, ReportSizeRequest, ReportSizeResponse, SizeReport};
use pando_proto::{Errno, Ino};

use super::flag;
use crate::files::data::{
    check_not_running, check_writable, clear_privileges, need_spill, prepare_for_write_token, set_size_and_holes,
    use_objects,
};
use crate::files::handles::{Handle, HandleChange};
use crate::operation::interrupt::{Interrupt, OpResult, invalid};
use crate::operation::view::View;
use crate::store::inode::{Inode, attr, in_objects, placement, touch, touch_content};

/// Bounds of the time for which a report waits for earlier appends (R60).
const MIN_APPEND_TIME: Duration = Duration::from_secs(2);
const MAX_APPEND_TIME: Duration = Duration::from_secs(30);

pub(super) fn writable_handle(view: &mut View<'_>, number: u64, ino: u64) -> OpResult<Handle> {
    let handle = view.handle(number, ino)?;
    if handle.flags & flag::WRITE == 0 { Err(Errno::EBADF.into()) } else { Ok(handle) }
}

/// Raises `max_size`. The reply waits until the change is durable. A file that fits inline stays inline.
pub(crate) fn grant(view: &mut View<'_>, request: &GrantSizeRequest) -> OpResult<GrantSizeResponse> {
    let handle = writable_handle(view, request.handle, request.ino)?;
    let ino = handle.ino;
    let inode = view.inode(ino)?;
    check_not_running(view, ino)?;
    check_writable(view, ino)?;
    let mut changed = (*inode).clone();
    let mut dirty = false;
    if !in_objects(&inode) {
        if request.size <= view.inline_limit_of(&inode)?.max(inode.size) {
            return Ok(GrantSizeResponse { placement: placement(&inode), attr: Some(attr(ino, &inode)) });
        }
        if inode.size > 0 {
            return Err(need_spill(view, ino, &inode));
        }
        use_objects(view, &mut changed);
        dirty = true;
    }
    dirty |= crate::files::data::grant(view, ino, &mut changed, request.size, !handle.granted)?;
    dirty |= prepare_for_write_token(view, &mut changed);
    if !handle.granted {
        view.change_handle(HandleChange::Granted(view.ctx.client, request.handle));
    }
    if dirty {
        touch(&mut changed, view.now());
    }
    let reply = GrantSizeResponse { placement: placement(&changed), attr: Some(attr(ino, &changed)) };
    if dirty {
        view.put_inode(ino, Arc::new(changed));
    }
    Ok(reply)
}

pub(crate) fn report(view: &mut View<'_>, request: &ReportSizeRequest) -> OpResult<ReportSizeResponse> {
    let Some(report) = &request.report else { return Err(invalid("the request has no report")) };
    let handle = writable_handle(view, request.handle, request.ino)?;
    let inode = view.inode(handle.ino)?;
    let inode = match apply_report(view, handle, &inode, report)? {
        Some(changed) => {
            let changed = Arc::new(changed);
            view.put_inode(handle.ino, Arc::clone(&changed));
            changed
        }
        None => inode,
    };
    Ok(ReportSizeResponse { attr: Some(attr(handle.ino, &inode)), placement: placement(&inode) })
}

/// Applies a size report to the inode. Returns `None` if the report is void, because the file was truncated since or is
/// inline.
pub(crate) fn apply_report(
    view: &mut View<'_>,
    handle: Handle,
    inode: &Inode,
    report: &SizeReport,
) -> OpResult<Option<Inode>> {
    if handle.flags & flag::WRITE == 0 {
        return Err(Errno::EBADF.into());
    }
    if !in_objects(inode) || report.truncate_seq < inode.truncate_seq {
        return Ok(None);
    }
    if report.truncate_seq > inode.truncate_seq || report.size > inode.max_size {
        return Err(invalid("a size report stays below the granted max_size and names a truncate_seq that was given"));
    }
    // R125: the truncation voids the report, and the client writes again.
    if crate::files::object_history::may_report_lost_bytes(inode, view.ns.config.last_loss) {
        return Err(Interrupt::TruncateFirst(handle.ino));
    }
    check_earlier_appends(view, handle.ino, inode, report)?;
    let now = view.now();
    let mut changed = inode.clone();
    let range = if report.is_one_range { report.size.saturating_sub(report.written)..report.size } else { 0..u64::MAX };
    set_size_and_holes(&mut changed, inode.size.max(report.size), report.written, [range]);
    touch_content(&mut changed, now);
    if report.mtime != 0 {
        changed.mtime = report.mtime;
    }
    clear_privileges(&mut changed, handle.privileged);
    Ok(Some(changed))
}

/// Checks that the reported size covers no range that is reserved for an append, and may not be written (R60).
fn check_earlier_appends(view: &View<'_>, ino: Ino, inode: &Inode, report: &SizeReport) -> OpResult<()> {
    // Clients of 847f3f8 do not say how much they have written, so the start of their range is unknown.
    let leaves_gap = report.written > 0 && report.size.saturating_sub(report.written) > inode.size;
    if !leaves_gap {
        return Ok(());
    }
    // The truncation voids all reports that are under way, this one too. Their clients write again.
    if view.ns.appends_are_unknown(ino) {
        return Err(Interrupt::TruncateFirst(ino));
    }
    if view.ns.handles.append_end(ino) <= inode.size {
        return Ok(());
    }
    let allowed = view.ns.handles.append_time(ino).clamp(MIN_APPEND_TIME, MAX_APPEND_TIME);
    match allowed.checked_sub(view.ctx.awaited_appends_for) {
        Some(remaining) if !remaining.is_zero() => Err(Interrupt::AwaitAppends(ino, remaining)),
        _ => Err(Interrupt::TruncateFirst(ino)),
    }
}
