//! The directory whose expiry rule is read or changed, and the check of an expired file. The rule is in the map (R164).

use pando_proto::mds::{ExpiredFile, GetExpiryRequest, SetExpiryRequest};
use pando_proto::{Errno, Error, Ino, Reason, SubtreeId};

use crate::api::Task;
use crate::operation::interrupt::OpResult;
use crate::operation::permission::{Credentials, READ};
use crate::operation::resolve::find_dir;
use crate::operation::view::View;
use crate::store::inode::Inode;

pub(crate) fn get(view: &mut View<'_>, request: &GetExpiryRequest) -> OpResult<Task> {
    let mut ino = view.root();
    // The job asks in this way several times a second, which must not recall a lease.
    if !request.target.as_ref().is_some_and(|target| target.base == ino.0 && target.path.is_empty()) {
        let who = Credentials::new(request.caller.as_ref());
        let (found, inode) = find_dir(view, who, request.target.as_ref(), true)?;
        who.check(&inode, READ)?;
        ino = found;
    }
    Ok(Task::GetExpiry(ino))
}

pub(crate) fn set(view: &mut View<'_>, request: &SetExpiryRequest) -> OpResult<Task> {
    let who = Credentials::new(request.caller.as_ref());
    let (ino, inode) = find_dir(view, who, request.target.as_ref(), true)?;
    if inode.dead {
        return Err(Errno::ENOENT.into());
    }
    if !who.owns(&inode) {
        let text = "only the owner of a directory changes its expiry rule: ask the owner, or root";
        return Err(Error::explained(Errno::EPERM, text.to_owned()).into());
    }
    if request.remover.is_some() && !who.is_root() {
        return Err(Error::explained(Errno::EPERM, "only root may set a rule for another user".to_owned()).into());
    }
    Ok(Task::SetExpiry(request.clone(), ino))
}

/// Refuses to remove a file that is not as its listing has shown it. `home` is the other subtree that owns the inode.
pub(crate) fn check_unchanged(
    view: &View<'_>,
    expired: &ExpiredFile,
    (ino, inode): (Ino, &Inode),
    home: Option<SubtreeId>,
) -> OpResult<()> {
    if view.ns.may_lack_handles() {
        return Err(Error::new(Reason::Unavailable, "the rank does not know yet which files are open").into());
    }
    // Each removal of another name has raised the version by one.
    let lost_names = u64::from(expired.nlink.saturating_sub(inode.nlink));
    let is_same = (ino.0, inode.version) == (expired.ino, expired.version.saturating_add(lost_names)) && home.is_none();
    // A mount registers handles for reads, also for the files that it has open for writing (R33).
    let is_in_use = inode.is_being_written || view.ns.handles.is_open(ino);
    // A directory that has left and returned has given its files a new arrival.
    if is_same && view.path_time <= expired.path_time && !is_in_use {
        return Ok(());
    }
    Err(Error::explained(Errno::ECANCELED, "the file is open, or has changed since its listing".to_owned()).into())
}
