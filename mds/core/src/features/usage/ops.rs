//! The directory whose usage a client asks for. `read.rs` adds the numbers from the pool (R96).

use pando_proto::Errno;
use pando_proto::mds::GetUsageRequest;

use super::UsageRead;
use crate::api::Task;
use crate::operation::interrupt::OpResult;
use crate::operation::permission::{Credentials, EXECUTE, READ};
use crate::operation::resolve::find;
use crate::operation::view::View;
use crate::store::inode::is_dir;

pub(crate) fn run(view: &mut View<'_>, request: &GetUsageRequest) -> OpResult<Task> {
    let read = |view: &View<'_>, dir| {
        let (subtree, counted) = (view.ns.config.subtree, view.ns.counted_usage());
        Task::ReadUsage(UsageRead { request: request.clone(), dir, subtree, counted })
    };
    let root = view.root();
    let names_root = request.target.as_ref().is_some_and(|target| target.base == root.0 && target.path.is_empty());
    // A mount asks in this way for each statfs(2), which must not recall a lease.
    if request.only_quotas && names_root {
        return Ok(read(view, root));
    }
    let who = Credentials::new(request.caller.as_ref());
    let (ino, inode) = find(view, who, request.target.as_ref(), true)?;
    if !request.only_quotas {
        is_dir(&inode).ok_or(Errno::ENOTDIR)?;
        who.check(&inode, READ | EXECUTE)?;
        // Only a stored directory has a record of its usage.
        view.check_stored(ino, &inode)?;
    }
    Ok(read(view, ino))
}
