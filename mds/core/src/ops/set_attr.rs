//! chmod(2), chown(2), truncate(2), utimensat(2).

use std::sync::Arc;

use pando_proto::mds::{JobIdentity, SetAttrRequest, SetAttrResponse};
use pando_proto::{Errno, Ino};

use super::flag;
use crate::files::data::{check_unguarded, clear_privileges, set_size};
use crate::operation::interrupt::OpResult;
use crate::operation::permission::{Credentials, WRITE};
use crate::operation::resolve::find;
use crate::operation::view::View;
use crate::store::inode::{
    Inode, MODE_BITS, S_ISGID, S_ISUID, attr, is_dir, is_file, placement, set_job_ctime, touch, touch_content,
    touch_settings,
};

pub(crate) fn run(view: &mut View<'_>, request: &SetAttrRequest) -> OpResult<SetAttrResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let (ino, inode) = target(view, who, request)?;
    let mut changed = (*inode).clone();
    change_owner(who, request.uid, request.gid, &mut changed)?;
    if let Some(mode) = request.mode {
        change_mode(who, mode, &mut changed)?;
    }
    change_times(view, who, request, &inode, &mut changed)?;
    if let Some(size) = request.size.filter(|size| !request.extend_only || *size > inode.size) {
        change_size(view, who, request, ino, &inode, &mut changed, size)?;
        crate::files::data::check_not_running(view, ino)?;
    }
    if request.extend_only && request.mode.is_none() && is_file(&inode) {
        clear_privileges_of_allocation(view, who, request, ino, &mut changed)?;
    }
    if request.job_identity.is_some() && !who.owns(&inode) {
        return Err(Errno::EPERM.into());
    }
    let names_permissions = request.mode.is_some() || request.uid.is_some() || request.gid.is_some();
    if changed == *inode && !names_permissions && request.job_identity.is_none() {
        return Ok(SetAttrResponse { attr: Some(attr(ino, &inode)), placement: placement(&inode) });
    }
    let permissions = |inode: &Inode| (inode.mode, inode.uid, inode.gid);
    if permissions(&changed) != permissions(&inode) {
        view.raise_routes(&[(ino, &inode)])?;
    }
    if names_permissions {
        touch_settings(&mut changed, view.now());
    } else {
        touch(&mut changed, view.now());
    }
    if let Some(identity) = &request.job_identity {
        set_job_identity(&mut changed, identity);
    }
    let reply = SetAttrResponse { attr: Some(attr(ino, &changed)), placement: placement(&changed) };
    view.put_inode(ino, Arc::new(changed));
    Ok(reply)
}

/// Stores what a job has shown for an inode. The next change of the ctime ends the one of the job (R158).
pub(super) fn set_job_identity(inode: &mut Inode, identity: &JobIdentity) {
    inode.inherited_ino = identity.number;
    // A promotion gives the inode all its names as real links, so it leaves the names that it was split from.
    inode.was_linked = false;
    inode.link_salt = 0;
    inode.is_guarded_link = false;
    set_job_ctime(inode, identity.ctime);
}

/// Finds the inode: by the handle if the request has no target.
fn target(view: &mut View<'_>, who: Credentials<'_>, request: &SetAttrRequest) -> OpResult<(Ino, Arc<Inode>)> {
    if request.handle != 0 && request.target.is_none() {
        let ino = view.handle(request.handle, request.handle_ino)?.ino;
        return Ok((ino, view.inode(ino)?));
    }
    find(view, who, request.target.as_ref(), request.follow)
}

/// Changes user and group. Only root may change the user; the owner may choose one of his own groups.
pub(super) fn change_owner(
    who: Credentials<'_>,
    uid: Option<u32>,
    gid: Option<u32>,
    inode: &mut Inode,
) -> OpResult<()> {
    if uid.is_none() && gid.is_none() {
        return Ok(());
    }
    let uid = uid.unwrap_or(inode.uid);
    let gid = gid.unwrap_or(inode.gid);
    let own = who.uid == inode.uid && uid == inode.uid && (gid == inode.gid || who.in_group(gid));
    if !who.is_root() && !own {
        return Err(Errno::EPERM.into());
    }
    (inode.uid, inode.gid) = (uid, gid);
    // As in Linux, the setuid and setgid bits are cleared even for root, except on directories.
    if !is_dir(inode) {
        clear_privileges(inode, false);
    }
    Ok(())
}

/// Changes the mode. Only the owner and root may do that.
pub(super) fn change_mode(who: Credentials<'_>, mode: u32, inode: &mut Inode) -> OpResult<()> {
    if !who.owns(inode) {
        return Err(Errno::EPERM.into());
    }
    inode.mode = mode & MODE_BITS;
    crate::operation::acl::follow_mode(inode);
    if !who.is_root() && !who.in_group(inode.gid) {
        inode.mode &= !S_ISGID;
    }
    // If the same request changes the user, the file must not become a setuid program of the new user.
    if !who.is_root() && who.uid != inode.uid {
        inode.mode &= !S_ISUID;
    }
    Ok(())
}

/// Changes the times. The owner may set any time. Users with write permission may set both to the present
/// (utimensat(2)).
fn change_times(
    view: &View<'_>,
    who: Credentials<'_>,
    request: &SetAttrRequest,
    before: &Inode,
    inode: &mut Inode,
) -> OpResult<()> {
    let changes = request.atime_now || request.mtime_now || request.atime.is_some() || request.mtime.is_some();
    if changes && !who.owns(before) {
        if !(request.atime_now && request.mtime_now) {
            return Err(Errno::EPERM.into());
        }
        who.check(before, WRITE)?;
    }
    if let Some(atime) = request.atime_now.then_some(view.now()).or(request.atime) {
        inode.atime = atime;
    }
    if let Some(mtime) = request.mtime_now.then_some(view.now()).or(request.mtime) {
        inode.mtime = mtime;
    }
    Ok(())
}

/// Removes the privileges of a file as fallocate(2) does, also if its size stays.
fn clear_privileges_of_allocation(
    view: &mut View<'_>,
    who: Credentials<'_>,
    request: &SetAttrRequest,
    ino: Ino,
    inode: &mut Inode,
) -> OpResult<()> {
    let may_write = if request.handle == 0 {
        request.is_open || who.may(inode, WRITE)
    } else {
        let handle = view.handle(request.handle, request.handle_ino)?;
        handle.ino == ino && handle.flags & flag::WRITE != 0
    };
    if !may_write {
        return Ok(());
    }
    clear_privileges(inode, who.keeps_setuid());
    // Without group execute, only members of the group keep the setgid bit.
    if !who.keeps_setuid() && !who.in_group(inode.gid) {
        inode.mode &= !S_ISGID;
    }
    Ok(())
}

fn change_size(
    view: &mut View<'_>,
    who: Credentials<'_>,
    request: &SetAttrRequest,
    ino: Ino,
    before: &Inode,
    inode: &mut Inode,
    size: u64,
) -> OpResult<()> {
    if request.handle != 0 {
        let handle = view.handle(request.handle, request.handle_ino)?;
        if handle.ino != ino {
            return Err(Errno::EBADF.into());
        }
        if handle.flags & flag::WRITE == 0 {
            return Err(Errno::EINVAL.into());
        }
    }
    if is_dir(before) {
        return Err(Errno::EISDIR.into());
    }
    if !is_file(before) {
        return Err(Errno::EINVAL.into());
    }
    if request.handle == 0 && !request.is_open {
        who.check(before, WRITE)?;
    }
    if request.handle == 0 {
        check_unguarded(view, who, before)?;
    }
    set_size(view, ino, inode, size)?;
    clear_privileges(inode, who.keeps_setuid() || request.mode.is_some());
    let explicit = request.mtime;
    touch_content(inode, view.now());
    if !request.mtime_now
        && let Some(mtime) = explicit
    {
        inode.mtime = mtime;
    }
    Ok(())
}
