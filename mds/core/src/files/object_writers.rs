//! The mark of a file whose objects a handle may write, and the changes that follow the end of such a handle (R110).
//!
//! A write through a handle changes the objects first, and the inode later. If its client dies in between, only the mark
//! shows that the version of the inode may not stand for its bytes any more.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use pando_proto::Ino;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{CloseResponse, OperationResult};

use crate::Namespace;
use crate::api::{Context, Outcome, Purpose};
use crate::operation::interrupt::OpResult;
use crate::operation::view::View;
use crate::store::inode::{Inode, end_kept_tag, in_objects, raise_version};

/// Files that are settled at once. The limit leaves room for other operations that wait for records.
const MAX_RUNNING: usize = 64;

/// The way in which a handle for writes has ended. A later variant overrules an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WriterEnd {
    /// The client has closed the handle, and has reported all its writes.
    Reported,
    /// The client has closed the handle. It has reported each write that did not fail.
    Closed,
    /// The handle belongs to an earlier epoch, or to another subtree. It may still be open.
    Unknown,
    /// The session has ended with the handle open.
    Killed,
}

impl WriterEnd {
    /// Returns true if the version of a file has to rise. A handle from a rank of release 0.4 has set no mark.
    fn concerns(self, inode: &Inode) -> bool {
        inode.is_being_written || self == Self::Killed && in_objects(inode) && inode.origin.is_none()
    }
}

/// The marked files that have lost a writer, and whose inodes do not show that yet.
#[derive(Debug, Default)]
pub(crate) struct EndedWriters {
    ends: BTreeMap<Ino, WriterEnd>,
    /// The files of `ends` that the shell has not taken.
    waiting: VecDeque<Ino>,
}

impl EndedWriters {
    pub fn contains(&self, ino: Ino) -> bool {
        self.ends.contains_key(&ino)
    }

    fn add(&mut self, ino: Ino, end: WriterEnd) {
        match self.ends.get_mut(&ino) {
            // A read finds the mark whose end is known already.
            Some(_) if end == WriterEnd::Unknown => {}
            Some(known) => *known = end.max(*known),
            None => {
                self.ends.insert(ino, end);
                self.waiting.push_back(ino);
            }
        }
    }
}

impl Namespace {
    /// Notes the end of a handle for writes.
    pub(crate) fn note_writer_end(&mut self, ino: Ino, end: WriterEnd) {
        if self.config.marks_writers && self.cache.peek_inode(ino).is_none_or(|inode| end.concerns(inode)) {
            self.ended_writers.add(ino, end);
        }
    }

    /// Notes that an operation has read a marked inode. Its writer may have ended while no owner knew the handle.
    pub(crate) fn note_marked(&mut self, ino: Ino) {
        if self.config.marks_writers && (self.grace || !self.handles.has_writer(ino)) {
            self.ended_writers.add(ino, WriterEnd::Unknown);
        }
    }

    /// Returns the next file for [`settle_writes`](Self::settle_writes). During the grace period, its writers are not known.
    pub fn next_unsettled_file(&mut self) -> Option<Ino> {
        let EndedWriters { ends, waiting } = &mut self.ended_writers;
        if self.grace || ends.len().saturating_sub(waiting.len()) >= MAX_RUNNING { None } else { waiting.pop_front() }
    }

    /// Raises the version of a file that has lost a writer, and removes the mark if that was the last one. The result of
    /// `Done` is an empty close reply. Repeat the call as for an operation, and then call
    /// [`end_settling`](Self::end_settling).
    pub fn settle_writes(&mut self, ino: Ino, ctx: &Context) -> Outcome {
        let mut view = View::new(self, ctx);
        let result = OperationResult { result: Some(Reply::Close(CloseResponse::default())) };
        let step = settle(&mut view, ino).map(|()| result);
        view.finish(step, &Bytes::new())
    }

    /// Forgets a file from [`next_unsettled_file`](Self::next_unsettled_file). If its change has failed, the next read of
    /// the inode finds the mark.
    pub fn end_settling(&mut self, ino: Ino) {
        self.ended_writers.ends.remove(&ino);
    }
}

fn settle(view: &mut View<'_>, ino: Ino) -> OpResult<()> {
    let Some(&end) = view.ns.ended_writers.ends.get(&ino) else { return Ok(()) };
    let Some(inode) = view.try_inode(ino)? else { return Ok(()) };
    // Nobody can use a file that has neither a name nor a handle.
    let is_unused = inode.dead && !view.ns.handles.is_open(ino);
    if view.owner(ino)?.is_some() || is_unused || !end.concerns(&inode) {
        return Ok(());
    }
    crate::files::data::check_writable(view, ino)?;
    let has_writer = view.ns.handles.has_writer(ino);
    let mut changed = Inode { is_being_written: has_writer, ..(*inode).clone() };
    raise_version(&mut changed);
    if end != WriterEnd::Reported {
        end_kept_tag(&mut changed);
    }
    // Backup programs compare the ctime. A file that was only opened and closed keeps it.
    if end == WriterEnd::Killed || end == WriterEnd::Unknown && !has_writer {
        changed.ctime = view.now();
    }
    view.put_inode(ino, Arc::new(changed));
    Ok(())
}

/// Returns true if a handle may write a file. The mark also stands for handles that this owner does not know.
pub(crate) fn may_be_written(view: &View<'_>, ino: Ino, inode: &Inode) -> bool {
    inode.is_being_written || view.ns.handles.has_writer(ino)
}

/// Marks the file whose objects a handle can write with the answer to an operation.
pub(crate) fn mark_written_file(view: &mut View<'_>, op: Option<&Op>) -> OpResult<()> {
    let Some(ino) = view.written_file.filter(|_| view.ns.config.marks_writers) else { return Ok(()) };
    if !matches!(op, Some(Op::Open(_))) && !view.ns.handles.has_writer(ino) {
        return Ok(());
    }
    // R148: a marked file has a digest only until the handle that has put it is closed. A further writer ends it.
    let is_due = |inode: &Inode| !inode.is_being_written || inode.digest.is_some() && matches!(op, Some(Op::Open(_)));
    let Some(inode) = view.try_inode(ino)?.filter(|inode| is_due(inode)) else { return Ok(()) };
    let mut marked = Inode { is_being_written: true, digest: None, ..(*inode).clone() };
    end_kept_tag(&mut marked);
    if !view.has_staged(ino) {
        view.purpose = Purpose::Mark;
        marked.version += 1;
    }
    view.put_inode(ino, Arc::new(marked));
    Ok(())
}
