//! Entries of a client's log. The client runs each entry on its copy, and the rank runs it again (R37, R38).

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{
    LaterChange, LogEntry, ObjectsWritten, Operation, OperationResult, ReserveObjects, StatResponse,
};
use pando_proto::{ClientId, Errno, Ino, MAX_INLINE_BYTES, ShardId};

use super::MAX_LATER_CHANGES;
use crate::Namespace;
use crate::api::{ClientChoices, Context, Outcome};
use crate::files::data::{self, check_readable, check_writable};
use crate::files::object_history::{MAX_WRITTEN_RANGES, ranges_in};
use crate::operation::interrupt::{Interrupt, OpResult, invalid};
use crate::operation::view::View;
use crate::ops::{set_attr, write_file};
use crate::store::inode::{Inode, end_kept_tag, in_objects, is_file, placement, touch_content};

impl Context {
    /// Returns the context in which an entry of a session's log runs.
    pub fn of_entry(client: ClientId, entry: &LogEntry) -> Self {
        let choices = ClientChoices {
            new_ino: Ino(entry.new_ino),
            inline_limit: entry.inline_limit.min(MAX_INLINE_BYTES),
            keeps_parent_times: entry.keeps_parent_times,
        };
        Self { now: entry.now, client, choices: Some(choices), ..Self::default() }
    }
}

impl Namespace {
    /// Decides an entry of a log, as [`apply`](Self::apply) decides an operation. The result of `get_placement` is that
    /// of a stat. `take_inos` needs [`take_inos`](Self::take_inos) in addition, and `lease_file` needs
    /// [`separate_file`](Self::separate_file).
    pub fn apply_entry(&mut self, entry: &LogEntry, ctx: &Context) -> Outcome {
        match &entry.action {
            Some(Action::Operation(operation)) if entry.later_changes.is_empty() && is_loggable(operation) => {
                self.apply(operation, ctx)
            }
            _ => {
                let outcome = run(&mut View::new(self, ctx), entry);
                if entry.new_ino != 0 && matches!(outcome, Outcome::Done(_)) {
                    self.heat.count(&self.cache, self.config.root, ctx.client, true);
                }
                outcome
            }
        }
    }

    /// Takes up to `count` consecutive free inode numbers of a shard, for a log.
    pub fn take_inos(&mut self, shard: ShardId, count: u64) -> Range<u64> {
        self.inos.take_range(shard, count)
    }
}

fn is_loggable(operation: &Operation) -> bool {
    !operation.opens_handles() && !matches!(operation.op, Some(Op::PutFile(_)))
}

/// Runs an entry that is not just an operation.
fn run(view: &mut View<'_>, entry: &LogEntry) -> Outcome {
    let mut reply = StatResponse::default();
    let step = match &entry.action {
        Some(action) if !entry.later_changes.is_empty() => run_amended(view, action, &entry.later_changes),
        Some(Action::StoreBody(request)) => store_body(view, Ino(request.ino), &request.data),
        Some(Action::ReserveObjects(request)) => reserve_objects(view, request),
        Some(Action::ObjectsWritten(request)) => report_objects(view, request),
        Some(Action::GetPlacement(ino)) => get_placement(view, Ino(*ino), &mut reply),
        Some(Action::TakeInos(shard)) => check_inos(view, *shard),
        Some(Action::LeaseFile(ino)) => named_file(view, Ino(*ino)).map(drop),
        Some(Action::Operation(_)) | None => Err(invalid("a log cannot contain this kind of entry")),
    };
    let step = step.and_then(|()| view.locate_linked());
    view.finish(step.map(|()| OperationResult { result: Some(Reply::Stat(reply)) }), &Bytes::new())
}

/// Runs an action and the changes that have followed it, as one change (R93).
fn run_amended(view: &mut View<'_>, action: &Action, later_changes: &[LaterChange]) -> OpResult<()> {
    let refusal = || invalid("the log has merged changes that cannot be merged");
    // The file that the action has created, until it has its content.
    let mut new_file = None;
    match action {
        _ if later_changes.len() > MAX_LATER_CHANGES => return Err(refusal()),
        Action::StoreBody(request) => store_body(view, Ino(request.ino), &request.data)?,
        Action::Operation(Operation { op: Some(Op::SetAttr(request)) }) if request.size.is_none() => {
            set_attr::run(view, request)?;
        }
        Action::Operation(Operation { op: Some(Op::WriteFile(request)) }) if request.data.is_empty() => {
            let reply = write_file::run(view, request)?;
            new_file = Some(Ino(reply.created.then_some(reply.attr).flatten().ok_or_else(refusal)?.ino));
        }
        _ => return Err(refusal()),
    }
    // The load belongs to the directory of a new file, which the cache knows already.
    let place = view.ns.heat.current;
    for change in later_changes {
        view.set_now(change.now);
        match &change.request {
            Some(request) if request.size.is_none() => drop(set_attr::run(view, request)?),
            Some(_) => return Err(refusal()),
            None => store_body(view, new_file.take().ok_or_else(refusal)?, &change.body)?,
        }
    }
    view.ns.heat.current = place;
    Ok(())
}

fn check_inos(view: &View<'_>, shard: u32) -> OpResult<()> {
    if shard >= pando_proto::ids::SHARDS {
        return Err(invalid("the log asks for inode numbers of a shard that does not exist"));
    }
    let shard = ShardId(shard as u16);
    if view.ns.inos.left(shard) == 0 { Err(Interrupt::NeedInos(shard)) } else { Ok(()) }
}

/// Reads an inode of this subtree.
fn own_inode(view: &mut View<'_>, ino: Ino) -> OpResult<Arc<Inode>> {
    if view.owner(ino)?.is_some() { Err(Errno::ESTALE.into()) } else { view.inode(ino) }
}

fn get_placement(view: &mut View<'_>, ino: Ino, reply: &mut StatResponse) -> OpResult<()> {
    check_readable(view, ino)?;
    match own_inode(view, ino) {
        Ok(inode) => reply.placement = placement(&inode),
        // The client repeats the entry if the answer was lost. The file may have been removed since.
        Err(Interrupt::Posix(Errno::ESTALE)) => {}
        Err(stop) => return Err(stop),
    }
    Ok(())
}

fn named_file(view: &mut View<'_>, ino: Ino) -> OpResult<Arc<Inode>> {
    let inode = own_inode(view, ino)?;
    if !is_file(&inode) || inode.dead {
        return Err(invalid("a log writes only to regular files that have a name"));
    }
    Ok(inode)
}

fn writable_file(view: &mut View<'_>, ino: Ino) -> OpResult<Inode> {
    let inode = named_file(view, ino)?;
    check_writable(view, ino)?;
    Ok((*inode).clone())
}

/// Refuses new content for a file whose privileges the client must not get. Its own code writes such files through
/// handles (R75).
fn check_unprivileged(view: &View<'_>, inode: &Inode) -> OpResult<()> {
    if data::outranks_caller(view, inode) { Err(Errno::EPERM.into()) } else { Ok(()) }
}

fn store_body(view: &mut View<'_>, ino: Ino, data: &Bytes) -> OpResult<()> {
    let mut inode = writable_file(view, ino)?;
    check_unprivileged(view, &inode)?;
    inode.size = data.len() as u64;
    if in_objects(&inode) || !(1..=MAX_INLINE_BYTES).contains(&inode.size) {
        return Err(invalid("the file is in objects, or the body is empty or too large"));
    }
    touch_content(&mut inode, view.now());
    view.put_body(ino, Some(data.clone()));
    view.put_inode(ino, Arc::new(inode));
    Ok(())
}

fn reserve_objects(view: &mut View<'_>, request: &ReserveObjects) -> OpResult<()> {
    let ino = Ino(request.ino);
    let mut inode = writable_file(view, ino)?;
    check_unprivileged(view, &inode)?;
    if !in_objects(&inode) {
        if inode.size > 0 {
            return Err(invalid("a log cannot move an inline body to objects"));
        }
        data::use_objects(view, &mut inode);
    }
    if !request.continues && inode.max_size > inode.size {
        return Err(Interrupt::TruncateFirst(ino));
    }
    // R34: another session may have overwritten a part of the file, and wait with its report for the lease. The data of
    // this entry are older, but reach the objects later. So that session has to write again.
    data::invalidate_size_reports(view, ino, &mut inode);
    data::grant(view, ino, &mut inode, request.size, false)?;
    touch_content(&mut inode, view.now());
    view.put_inode(ino, Arc::new(inode));
    Ok(())
}

fn report_objects(view: &mut View<'_>, request: &ObjectsWritten) -> OpResult<()> {
    let ino = Ino(request.ino);
    let mut inode = writable_file(view, ino)?;
    check_unprivileged(view, &inode)?;
    if !in_objects(&inode) || request.size > inode.max_size {
        return Err(invalid("the log reports objects that it has not reserved"));
    }
    let before = (inode.size, inode.hole_bytes, inode.object_history.clone());
    let is_known = (2..=2 * MAX_WRITTEN_RANGES).contains(&request.ranges.len());
    let ranges = ranges_in(if is_known { &request.ranges } else { &[0, u64::MAX] });
    data::set_size_and_holes(&mut inode, before.0.max(request.size), request.written, ranges);
    let had_digest = inode.digest.take().is_some();
    if request.raises_version || had_digest || before != (inode.size, inode.hole_bytes, inode.object_history.clone()) {
        inode.version += 1;
        end_kept_tag(&mut inode);
        view.put_inode(ino, Arc::new(inode));
    }
    Ok(())
}
