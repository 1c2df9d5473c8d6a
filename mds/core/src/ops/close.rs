//! close(2), and the removal of unlinked inodes.

use std::sync::Arc;

use bytes::Bytes;
use pando_proto::Ino;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{CloseRequest, CloseResponse, OperationResult};

use super::remove::delete_inode_and_data;
use super::size::apply_report;
use crate::Namespace;
use crate::api::{Context, Outcome};
use crate::files::handles::HandleChange;
use crate::files::object_writers::WriterEnd;
use crate::operation::interrupt::OpResult;
use crate::operation::view::View;
use crate::store::inode::{attr, placement};

pub(crate) fn run(view: &mut View<'_>, request: &CloseRequest) -> OpResult<CloseResponse> {
    let handle = view.handle(request.handle, request.ino)?;
    // R18: an inode moves to another subtree with the handles that it had when the transaction began.
    view.check_not_locked(handle.ino)?;
    if view.ns.handles.is_last_of_orphan(handle) {
        match view.try_inode(handle.ino)? {
            Some(_) if view.ns.may_lack_handles() => view.defer_orphan_removal(handle.ino),
            Some(inode) => delete_inode_and_data(view, handle.ino, &inode, true)?,
            None => {}
        }
    } else if let Some(report) = &request.report {
        let inode = view.inode(handle.ino)?;
        let Some(mut changed) = apply_report(view, handle, &inode, report)? else {
            let attr = Some(attr(handle.ino, &inode));
            return Ok(CloseResponse { report_ignored: true, attr, placement: placement(&inode) });
        };
        // R110: the last writer removes the mark. During the grace period, another one may still come.
        changed.is_being_written &= view.ns.grace || view.ns.handles.writing(handle.ino) > 1;
        view.put_inode(handle.ino, Arc::new(changed));
    }
    let end = if request.has_reported_all { WriterEnd::Reported } else { WriterEnd::Closed };
    view.change_handle(HandleChange::Close(view.ctx.client, request.handle, end));
    Ok(CloseResponse::default())
}

fn remove_orphan_step(view: &mut View<'_>, ino: Ino) -> OpResult<()> {
    if view.ns.handles.is_open(ino) {
        return Ok(());
    }
    match view.try_inode(ino)? {
        Some(inode) if inode.nlink > 0 => Ok(()),
        // I7: a session may have the inode open in that subtree.
        Some(inode) if view.foreign_orphan_owner(&inode).is_some() => Ok(()),
        Some(_) if view.ns.may_lack_handles() => {
            view.defer_orphan_removal(ino);
            Ok(())
        }
        Some(inode) => delete_inode_and_data(view, ino, &inode, true),
        None => {
            view.put_record(crate::store::records::Key::Orphan(ino), None);
            Ok(())
        }
    }
}

impl Namespace {
    /// Removes an orphan without open handles (R19). Other inodes are left alone. The result of `Done` is an empty close
    /// reply. Repeat the call on `Missing` and `Wait`, as for an operation.
    pub fn remove_orphan(&mut self, ino: Ino, ctx: &Context) -> Outcome {
        let mut view = View::new(self, ctx);
        let result = OperationResult { result: Some(Reply::Close(CloseResponse::default())) };
        let step = remove_orphan_step(&mut view, ino).map(|()| result);
        view.finish(step, &Bytes::new())
    }
}
