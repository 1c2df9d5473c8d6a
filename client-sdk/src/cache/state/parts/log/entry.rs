//! One entry of a log, and the inodes that it concerns.

use pando_mds_core::api::BatchId;
use pando_proto::Ino;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{LogEntry, Operation, SetAttrRequest, Target};

pub(super) struct Entry {
    /// The number of the change in the copy.
    pub batch: BatchId,
    /// Later changes that become durable for the copy with this entry: they have overtaken it.
    pub companions: Vec<BatchId>,
    pub message: LogEntry,
    /// The memory of the entry.
    pub bytes: usize,
    /// The entry has overtaken entries with lower numbers.
    pub is_ahead: bool,
    /// The creation of an inode has overtaken this entry, and has followed it in the copy.
    pub precedes_creation: bool,
}

impl Entry {
    pub fn new(batch: BatchId, message: LogEntry) -> Self {
        let bytes = size_of::<LogEntry>() + prost::Message::encoded_len(&message);
        Self { batch, companions: Vec::new(), message, bytes, is_ahead: false, precedes_creation: false }
    }

    /// Returns the numbers of the changes that become durable for the copy with this entry, in their order.
    pub fn batches(&self) -> impl Iterator<Item = BatchId> {
        std::iter::once(self.batch).chain(self.companions.iter().copied())
    }
}

fn base_of(target: Option<&Target>) -> Option<Ino> {
    target.map(|target| Ino(target.base))
}

fn operation_of(message: &LogEntry) -> Option<&Op> {
    match &message.action {
        Some(Action::Operation(Operation { op })) => op.as_ref(),
        _ => None,
    }
}

/// Returns the request of an entry that changes attributes other than the size.
pub(super) fn attribute_change(message: &LogEntry) -> Option<&SetAttrRequest> {
    match operation_of(message)? {
        Op::SetAttr(request) if request.size.is_none() => Some(request),
        _ => None,
    }
}

pub(super) fn creates_file(message: &LogEntry) -> bool {
    matches!(operation_of(message), Some(Op::WriteFile(_)))
}

pub(super) fn has_later_body(message: &LogEntry) -> bool {
    message.later_changes.iter().any(|change| change.request.is_none())
}

/// Returns the inode that an entry creates empty, or whose attributes it changes without a change of names or content.
pub(super) fn subject_of(message: &LogEntry) -> Option<Ino> {
    if let Some(Action::ReserveObjects(request)) = &message.action {
        return Some(Ino(request.ino));
    }
    match operation_of(message)? {
        Op::WriteFile(_) => (!has_later_body(message)).then_some(Ino(message.new_ino)),
        Op::SetXattr(request) => base_of(request.target.as_ref()),
        _ => base_of(attribute_change(message)?.target.as_ref()),
    }
}

/// Returns the directory in which an entry creates an inode.
pub(super) fn parent_of(message: &LogEntry) -> Option<Ino> {
    match operation_of(message)? {
        Op::WriteFile(request) => base_of(request.target.as_ref()),
        Op::Mkdir(request) => base_of(request.target.as_ref()),
        Op::Mknod(request) => base_of(request.target.as_ref()),
        Op::Symlink(request) => base_of(request.target.as_ref()),
        _ => None,
    }
}

/// Returns the only inode that an entry concerns, apart from the directory of a new inode. Returns `None` for entries
/// that remove or move names, and for all others on which the entries of further inodes may depend.
pub(super) fn only_inode_of(message: &LogEntry) -> Option<Ino> {
    match message.action.as_ref()? {
        Action::StoreBody(request) => Some(Ino(request.ino)),
        Action::ObjectsWritten(report) => Some(Ino(report.ino)),
        Action::GetPlacement(ino) | Action::LeaseFile(ino) => Some(Ino(*ino)),
        _ if parent_of(message).is_some() => Some(Ino(message.new_ino)),
        _ => subject_of(message),
    }
}
