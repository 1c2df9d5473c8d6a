//! The directory whose snapshots are listed or changed. The shell does the rest with the cluster map (R105).

use std::sync::Arc;

use pando_proto::mds::change_snapshot_request::Change;
use pando_proto::mds::{
    ChangeSnapshotRequest, ChangeSnapshotResponse, ListChangesRequest, ListChangesResponse, ListSnapshotsRequest,
    ListSnapshotsResponse, ListTreeRequest, ListTreeResponse, SummarizeTreeRequest, SummarizeTreeResponse, Target,
};
use pando_proto::{Errno, Error, Ino};

use crate::operation::interrupt::{OpResult, invalid};
use crate::operation::permission::{Credentials, EXECUTE, READ};
use crate::operation::resolve::find;
use crate::operation::view::View;
use crate::store::inode::{Inode, is_dir};

fn find_directory(view: &mut View<'_>, who: Credentials<'_>, target: Option<&Target>) -> OpResult<(Ino, Arc<Inode>)> {
    view.uncleared_root(target)?.map_or_else(|| find(view, who, target, true), Ok)
}

pub(crate) fn list(view: &mut View<'_>, request: &ListSnapshotsRequest) -> OpResult<ListSnapshotsResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let (ino, inode) = find_directory(view, who, request.target.as_ref())?;
    if !is_dir(&inode) {
        return Err(Errno::ENOTDIR.into());
    }
    who.check(&inode, READ)?;
    Ok(ListSnapshotsResponse { ino: ino.0, ..ListSnapshotsResponse::default() })
}

/// Follows the path until it enters `.snapshots`. A `PathRead` does the rest.
pub(crate) fn list_changes(view: &mut View<'_>, request: &ListChangesRequest) -> OpResult<ListChangesResponse> {
    find(view, Credentials::new(request.caller.as_ref()), request.target.as_ref(), true)?;
    Err(invalid("the target of ListChanges is a directory in a snapshot"))
}

/// Does as [`list_changes`].
pub(crate) fn summarize(view: &mut View<'_>, request: &SummarizeTreeRequest) -> OpResult<SummarizeTreeResponse> {
    find(view, Credentials::new(request.caller.as_ref()), request.target.as_ref(), true)?;
    Err(invalid("the target of SummarizeTree is a directory in a snapshot"))
}

/// Does as [`list_changes`].
pub(crate) fn list_tree(view: &mut View<'_>, request: &ListTreeRequest) -> OpResult<ListTreeResponse> {
    find(view, Credentials::new(request.caller.as_ref()), request.target.as_ref(), true)?;
    Err(invalid("the target of ListTree is a directory in a snapshot"))
}

pub(crate) fn change(view: &mut View<'_>, request: &ChangeSnapshotRequest) -> OpResult<ChangeSnapshotResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let (ino, inode) = match request.change {
        // R129: a later clearing would count as a change of the new tree.
        Some(Change::Create(_) | Change::Present(_) | Change::Hold(_)) => {
            find(view, who, request.target.as_ref(), true)?
        }
        _ => find_directory(view, who, request.target.as_ref())?,
    };
    if !is_dir(&inode) {
        let text = "only a directory has snapshots: name the directory that contains the file";
        return Err(Error::explained(Errno::ENOTDIR, text.to_owned()).into());
    }
    if inode.dead {
        return Err(Errno::ENOENT.into());
    }
    let end = inode.clone_state.as_ref().and_then(|state| state.end.as_ref());
    if matches!(request.change, Some(Change::Hold(_))) && end.is_some_and(|end| end.has_come) {
        let text = "this base has expired, and its removal has started: run the job again in a minute";
        return Err(Error::explained(Errno::ENOENT, text.to_owned()).into());
    }
    if request.change == Some(Change::Hold(0)) {
        who.check(&inode, READ | EXECUTE)?;
    } else if !who.owns(&inode) {
        let text = "only the owner of a directory makes and removes its snapshots: ask the owner for one";
        return Err(Error::explained(Errno::EPERM, text.to_owned()).into());
    }
    let first_after_promotion = inode.first_after_promotion;
    Ok(ChangeSnapshotResponse { ino: ino.0, first_after_promotion, ..ChangeSnapshotResponse::default() })
}
