//! Registration of open handles with a new owner of their subtree (R19).

use std::collections::BTreeSet;

use pando_proto::mds::{HandleElsewhere, ReclaimRequest, ReclaimResponse, ReclaimedHandle};
use pando_proto::rights::Right;
use pando_proto::{ClientId, Errno, Ino, SubtreeId};

use super::flag;
use super::open::check_handle_limits;
use crate::files::handles::{Handle, HandleChange};
use crate::operation::interrupt::{Interrupt, OpResult, invalid};
use crate::operation::view::View;
use crate::store::inode::{is_file, is_symlink};

const EXECUTE_BITS: u32 = 0o111;

pub(crate) fn run(view: &mut View<'_>, request: &ReclaimRequest) -> OpResult<ReclaimResponse> {
    let client = view.ctx.client;
    if client == ClientId(0) {
        return Err(invalid("reclaim needs a session"));
    }
    // Handles that are known here need no room.
    let unknown = |one: &&ReclaimedHandle| view.ns.handles.get(client, one.handle).is_none();
    let unknown = request.handles.iter().filter(unknown).count();
    if unknown > 0 {
        check_handle_limits(view, unknown)?;
    }
    let (mut lost, mut elsewhere, mut missing) = (Vec::new(), Vec::new(), false);
    let mut named = BTreeSet::new();
    for reclaimed in &request.handles {
        if !named.insert(reclaimed.handle) {
            // Only the first entry of a handle counts. It is staged, and not in the table yet.
            lost.push(reclaimed.handle);
            continue;
        }
        match reclaim(view, client, reclaimed) {
            Ok(Found::Here) => {}
            Ok(Found::Lost) => lost.push(reclaimed.handle),
            Ok(Found::Elsewhere(subtree)) => {
                elsewhere.push(HandleElsewhere { handle: reclaimed.handle, subtree: subtree.0 });
            }
            Err(Interrupt::Missing) => missing = true,
            Err(stop) => return Err(stop),
        }
    }
    if missing { Err(Interrupt::Missing) } else { Ok(ReclaimResponse { lost, elsewhere }) }
}

enum Found {
    Here,
    /// The inode is deleted, or the handle is invalid.
    Lost,
    Elsewhere(SubtreeId),
}

fn reclaim(view: &mut View<'_>, client: ClientId, reclaimed: &ReclaimedHandle) -> OpResult<Found> {
    let ino = Ino(reclaimed.ino);
    let sound = ino.is_valid() && reclaimed.handle != 0 && reclaimed.flags & !(flag::ALL | flag::EXECUTE) == 0;
    if !sound || reclaimed.flags & (flag::READ | flag::WRITE) == 0 {
        return Ok(Found::Lost);
    }
    // The handle may have to be registered in the subtree that gets the inode, if that one was opened anew meanwhile.
    view.check_not_locked(ino)?;
    if let Some(handle) = view.ns.handles.get(client, reclaimed.handle) {
        if handle.ino != ino {
            return Ok(Found::Lost);
        }
        if view.ns.handles.is_unconfirmed(client, reclaimed.handle) {
            view.change_handle(HandleChange::Confirmed(client, reclaimed.handle));
        }
        return Ok(Found::Here);
    }
    match view.owner(ino) {
        Ok(None) => {}
        Ok(Some(subtree)) => return Ok(Found::Elsewhere(subtree)),
        Err(Interrupt::Posix(Errno::ESTALE)) => return Ok(Found::Lost),
        Err(stop) => return Err(stop),
    }
    // R74: the session gets an answer all the same, because the owner waits for its handles.
    let needed = if reclaimed.flags & flag::WRITE == 0 { Right::Read } else { Right::Write };
    if view.ctx.limits.as_ref().is_some_and(|limits| limits.right < needed) {
        return Ok(Found::Lost);
    }
    let Some(inode) = view.try_inode(ino)? else { return Ok(Found::Lost) };
    // Symlinks cannot be opened, and directories only for reading.
    if is_symlink(&inode) || reclaimed.flags & flag::WRITE != 0 && !is_file(&inode) {
        return Ok(Found::Lost);
    }
    // Grants from before the restart are unknown, so the session may still report a size.
    let granted = reclaimed.flags & flag::WRITE != 0;
    // R89: a reader must not keep others from writing a file that cannot run.
    let can_run = is_file(&inode) && inode.mode & EXECUTE_BITS != 0;
    let flags = if can_run { reclaimed.flags } else { reclaimed.flags & !flag::EXECUTE };
    let handle = Handle { ino, flags, granted, privileged: false };
    view.change_handle(HandleChange::Open(client, reclaimed.handle, handle));
    if inode.dead {
        view.change_handle(HandleChange::Orphan(ino));
    }
    Ok(Found::Here)
}
