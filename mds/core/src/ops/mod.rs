//! File operations, one file for each. Each file has a function `run(view, request) -> reply`.

mod access;
mod close;
mod condition;
pub(crate) mod create;
pub(crate) mod flag;
pub(crate) mod inline_limit;
pub(crate) mod link;
mod lock;
mod mkdir;
mod mknod;
mod open;
mod parents;
mod put_copy;
mod put_file;
mod read;
mod read_file;
mod readdir;
mod readlink;
mod reclaim;
pub(crate) mod remove;
mod rename;
mod rmdir;
pub(crate) mod set_attr;
mod size;
mod stat;
mod statfs;
mod symlink;
mod unlink;
mod write;
pub(crate) mod write_file;
pub(crate) mod xattr;

use bytes::Bytes;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{Operation, OperationResult, Target};

use crate::Namespace;
use crate::api::{Context, Outcome, Task};
use crate::features::hooks::{clone_state, clone_tree, expiry, keep_for_writer, lend, snapshots, trash, usage};
use crate::operation::interrupt::{OpResult, invalid};
use crate::operation::resolve::Tree;
use crate::operation::view::View;

impl Namespace {
    /// Decides an operation. Changes nothing but the order of the LRU lists.
    pub fn apply(&mut self, op: &Operation, ctx: &Context) -> Outcome {
        let outcome = run(&mut View::new(self, ctx), op);
        if let Outcome::Done(done) = &outcome {
            self.count_file(op.op.as_ref(), done);
        }
        if matches!(outcome, Outcome::Done(_) | Outcome::Continue(..)) {
            self.heat.count(&self.cache, self.config.root, ctx.client, ctx.choices.is_some());
        }
        outcome
    }
}

/// Runs one operation.
fn run(view: &mut View<'_>, operation: &Operation) -> Outcome {
    let v = &mut *view;
    let (step, path) = match &operation.op {
        None => (Err(invalid("the operation is empty or of a newer kind")), None),

        Some(Op::Stat(r)) => (stat::run(v, r).map(Reply::Stat), path(&r.target)),
        Some(Op::SetAttr(r)) => (set_attr::run(v, r).map(Reply::SetAttr), path(&r.target)),
        Some(Op::Access(r)) => (access::run(v, r).map(Reply::Access), path(&r.target)),
        Some(Op::Open(r)) => (open::run(v, r).map(Reply::Open), path(&r.target)),
        Some(Op::Close(r)) => (close::run(v, r).map(Reply::Close), None),
        Some(Op::ReadFile(r)) => (read_file::run(v, r).map(Reply::ReadFile), path(&r.target)),
        Some(Op::WriteFile(r)) => (write_file::run(v, r).map(Reply::WriteFile), path(&r.target)),
        Some(Op::PutFile(r)) => (put_file::run(v, r).map(Reply::PutFile), path(&r.target)),
        Some(Op::Read(r)) => (read::run(v, r).map(Reply::Read), None),
        Some(Op::Write(r)) => (write::run(v, r).map(Reply::Write), None),
        Some(Op::GrantSize(r)) => (size::grant(v, r).map(Reply::GrantSize), None),
        Some(Op::ReportSize(r)) => (size::report(v, r).map(Reply::ReportSize), None),
        Some(Op::Mkdir(r)) => (mkdir::run(v, r).map(Reply::Mkdir), path(&r.target)),
        Some(Op::Unlink(r)) => (unlink::run(v, r).map(Reply::Unlink), path(&r.target)),
        Some(Op::Rmdir(r)) => (rmdir::run(v, r).map(Reply::Rmdir), path(&r.target)),
        Some(Op::Rename(r)) => (rename::run(v, r).map(Reply::Rename), path(&r.from)),
        Some(Op::Link(r)) => (link::run(v, r).map(Reply::Link), path(&r.link)),
        Some(Op::Symlink(r)) => (symlink::run(v, r).map(Reply::Symlink), path(&r.target)),
        Some(Op::Mknod(r)) => (mknod::run(v, r).map(Reply::Mknod), path(&r.target)),
        Some(Op::Readlink(r)) => (readlink::run(v, r).map(Reply::Readlink), path(&r.target)),
        Some(Op::Readdir(r)) => (readdir::run(v, r).map(Reply::Readdir), path(&r.target)),
        Some(Op::GetXattr(r)) => (xattr::get(v, r).map(Reply::GetXattr), path(&r.target)),
        Some(Op::SetXattr(r)) => (xattr::set(v, r).map(Reply::SetXattr), path(&r.target)),
        Some(Op::ListXattr(r)) => (xattr::list(v, r).map(Reply::ListXattr), path(&r.target)),
        Some(Op::RemoveXattr(r)) => (xattr::remove(v, r).map(Reply::RemoveXattr), path(&r.target)),
        Some(Op::Statfs(r)) => (statfs::run(v, r).map(Reply::Statfs), None),
        Some(Op::GetInlineLimit(r)) => (inline_limit::get(v, r).map(Reply::GetInlineLimit), path(&r.target)),
        Some(Op::GetUsage(r)) => (usage::run(v, r).and_then(continue_with), path(&r.target)),
        Some(Op::GetExpiry(r)) => (expiry::get(v, r).and_then(continue_with), path(&r.target)),
        Some(Op::SetExpiry(r)) => (expiry::set(v, r).and_then(continue_with), path(&r.target)),
        Some(Op::ReadTrash(r)) => (trash::run(v, r).and_then(continue_with), path(&r.target)),
        Some(Op::ListSnapshots(r)) => (snapshots::list(v, r).map(Reply::ListSnapshots), path(&r.target)),
        Some(Op::ChangeSnapshot(r)) => (snapshots::change(v, r).and_then(continue_with), path(&r.target)),
        Some(Op::CloneTree(r)) => (clone_tree::run(v, r).map(Reply::CloneTree), path(&r.target)),
        Some(Op::ChangeClone(r)) => (clone_state::change(v, r).map(Reply::ChangeClone), path(&r.target)),
        Some(Op::ListClones(r)) => (clone_state::list(v, r).and_then(continue_with), path(&r.target)),
        Some(Op::ListChanges(r)) => (snapshots::enter(v, r.caller.as_ref(), r.target.as_ref()), path(&r.target)),
        Some(Op::ListTree(r)) => (snapshots::enter(v, r.caller.as_ref(), r.target.as_ref()), path(&r.target)),
        Some(Op::SummarizeTree(r)) => (snapshots::enter(v, r.caller.as_ref(), r.target.as_ref()), path(&r.target)),
        Some(Op::Lend(r)) => (lend::lend(v, r).map(Reply::Lend), path(&r.target)),
        Some(Op::Borrow(r)) => (lend::borrow(v, r).map(Reply::Borrow), path(&r.target)),
        Some(Op::Unshare(r)) => (clone_tree::unshare(v, r).map(Reply::Unshare), path(&r.target)),
        Some(Op::Lock(r)) => (lock::run(v, r).map(Reply::Lock), None),
        Some(Op::Reclaim(r)) => (reclaim::run(v, r).map(Reply::Reclaim), None),
    };
    let step = step.and_then(|reply| {
        keep_for_writer(view, operation, &reply)?;
        crate::files::object_writers::mark_written_file(view, operation.op.as_ref())?;
        view.locate_linked()?;
        Ok(OperationResult { result: Some(reply) })
    });
    let step = step.map_err(|stop| snapshots::continue_read(view, operation, stop));
    view.finish(step, path.unwrap_or(&Bytes::new()))
}

/// Runs an operation in a tree that cannot be changed. Returns `None` unless the operation only reads by a path.
pub(crate) fn read(tree: &mut impl Tree, op: &Op) -> Option<OpResult<Reply>> {
    Some(match op {
        Op::Stat(r) => stat::run(tree, r).map(Reply::Stat),
        Op::Access(r) => access::run(tree, r).map(Reply::Access),
        Op::ReadFile(r) => read_file::run(tree, r).map(Reply::ReadFile),
        Op::Readlink(r) => readlink::run(tree, r).map(Reply::Readlink),
        Op::Readdir(r) => readdir::run_by_path(tree, r).map(Reply::Readdir),
        Op::GetXattr(r) => xattr::get(tree, r).map(Reply::GetXattr),
        Op::ListXattr(r) => xattr::list(tree, r).map(Reply::ListXattr),
        _ => return None,
    })
}

fn continue_with(task: Task) -> OpResult<Reply> {
    Err(task.into())
}

fn path(target: &Option<Target>) -> Option<&Bytes> {
    target.as_ref().map(|target| &target.path)
}
