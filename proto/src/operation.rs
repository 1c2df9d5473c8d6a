//! Properties of the operations on files. A new operation does not compile until this table names it.

use crate::mds::operation::Op;
use crate::mds::{Caller, Operation, Target};

/// Bytes that one handle takes in a `ReclaimRequest`, approximately.
const HANDLE_BYTES: usize = 24;

/// Effect of an operation.
#[derive(PartialEq, Eq)]
enum Effect {
    /// Nothing changes.
    Read,
    /// The file system or the session may change.
    Change,
    /// The client has open files afterwards.
    OpenHandles,
}

macro_rules! targets {
    ($operation:expr, $as:ident) => {
        match $operation {
            Op::Stat(r) => (r.target.$as(), None),
            Op::SetAttr(r) => (r.target.$as(), None),
            Op::Access(r) => (r.target.$as(), None),
            Op::Open(r) => (r.target.$as(), None),
            Op::ReadFile(r) => (r.target.$as(), None),
            Op::WriteFile(r) => (r.target.$as(), None),
            Op::Mkdir(r) => (r.target.$as(), None),
            Op::Unlink(r) => (r.target.$as(), None),
            Op::Rmdir(r) => (r.target.$as(), None),
            Op::Rename(r) => (r.from.$as(), r.to.$as()),
            Op::Link(r) => (r.existing.$as(), r.link.$as()),
            Op::Symlink(r) => (r.target.$as(), None),
            Op::Mknod(r) => (r.target.$as(), None),
            Op::Lock(r) => (r.target.$as(), None),
            Op::Readlink(r) => (r.target.$as(), None),
            Op::Readdir(r) => (r.target.$as(), None),
            Op::GetXattr(r) => (r.target.$as(), None),
            Op::SetXattr(r) => (r.target.$as(), None),
            Op::ListXattr(r) => (r.target.$as(), None),
            Op::RemoveXattr(r) => (r.target.$as(), None),
            Op::GetInlineLimit(r) => (r.target.$as(), None),
            Op::ReadTrash(r) => (r.target.$as(), None),
            Op::GetUsage(r) => (r.target.$as(), None),
            Op::Borrow(r) => (r.target.$as(), None),
            Op::Unshare(r) => (r.target.$as(), None),
            Op::Lend(r) => (r.target.$as(), None),
            Op::CloneTree(r) => (r.target.$as(), None),
            Op::ChangeSnapshot(r) => (r.target.$as(), None),
            Op::ListSnapshots(r) => (r.target.$as(), None),
            // These have no target, or need the handles of a session.
            Op::Close(_)
            | Op::Read(_)
            | Op::Write(_)
            | Op::GrantSize(_)
            | Op::ReportSize(_)
            | Op::Statfs(_)
            | Op::Reclaim(_) => (None, None),
        }
    };
}

impl Operation {
    /// Returns the name of the operation in metrics and in `pando slow`.
    pub fn name(&self) -> &'static str {
        let Some(op) = &self.op else { return "unknown" };
        match op {
            Op::Stat(_) => "stat",
            Op::SetAttr(_) => "set_attr",
            Op::Access(_) => "access",
            Op::Open(_) => "open",
            Op::Close(_) => "close",
            Op::ReadFile(_) => "read_file",
            Op::WriteFile(_) => "write_file",
            Op::Read(_) => "read",
            Op::Write(_) => "write",
            Op::GrantSize(_) => "grant_size",
            Op::ReportSize(_) => "report_size",
            Op::Mkdir(_) => "mkdir",
            Op::Unlink(_) => "unlink",
            Op::Rmdir(_) => "rmdir",
            Op::Rename(_) => "rename",
            Op::Link(_) => "link",
            Op::Symlink(_) => "symlink",
            Op::Mknod(_) => "mknod",
            Op::Lock(_) => "lock",
            Op::Readlink(_) => "readlink",
            Op::Readdir(_) => "readdir",
            Op::GetXattr(_) => "get_xattr",
            Op::SetXattr(_) => "set_xattr",
            Op::ListXattr(_) => "list_xattr",
            Op::RemoveXattr(_) => "remove_xattr",
            Op::GetInlineLimit(_) => "get_inline_limit",
            Op::ReadTrash(_) => "read_trash",
            Op::GetUsage(_) => "get_usage",
            Op::Borrow(_) => "borrow",
            Op::Unshare(_) => "unshare",
            Op::Lend(_) => "lend",
            Op::CloneTree(_) => "clone_tree",
            Op::ChangeSnapshot(_) => "change_snapshot",
            Op::ListSnapshots(_) => "list_snapshots",
            Op::Statfs(_) => "statfs",
            Op::Reclaim(_) => "reclaim",
        }
    }

    /// Returns the first and the second target of the operation, as far as it has them.
    pub fn targets(&self) -> [Option<&Target>; 2] {
        self.op.as_ref().map_or([None, None], |op| targets!(op, as_ref).into())
    }

    /// Returns the targets for a change.
    pub fn targets_mut(&mut self) -> [Option<&mut Target>; 2] {
        self.op.as_mut().map_or([None, None], |op| targets!(op, as_mut).into())
    }

    /// Returns the effect of the operation, and the bytes of data that it carries. Without an operation, returns `None`.
    fn properties(&self) -> Option<(Effect, usize)> {
        Some(match self.op.as_ref()? {
            Op::Stat(_)
            | Op::Access(_)
            | Op::ReadFile(_)
            | Op::Read(_)
            | Op::Readlink(_)
            | Op::Readdir(_)
            | Op::GetXattr(_)
            | Op::ListXattr(_)
            | Op::GetInlineLimit(_)
            | Op::ReadTrash(_)
            | Op::GetUsage(_)
            | Op::ListSnapshots(_)
            | Op::Statfs(_) => (Effect::Read, 0),
            Op::SetAttr(_)
            | Op::Close(_)
            | Op::GrantSize(_)
            | Op::ReportSize(_)
            | Op::Mkdir(_)
            | Op::Unlink(_)
            | Op::Rmdir(_)
            | Op::Rename(_)
            | Op::Link(_)
            | Op::Symlink(_)
            | Op::Mknod(_)
            | Op::Lock(_)
            | Op::ChangeSnapshot(_)
            | Op::CloneTree(_)
            | Op::Lend(_)
            | Op::Borrow(_)
            | Op::Unshare(_)
            | Op::RemoveXattr(_) => (Effect::Change, 0),
            Op::WriteFile(request) => (Effect::Change, request.data.len()),
            Op::Write(request) => (Effect::Change, request.data.len()),
            Op::SetXattr(request) => (Effect::Change, request.value.len()),
            Op::Open(_) => (Effect::OpenHandles, 0),
            Op::Reclaim(request) if request.handles.is_empty() => (Effect::Change, 0),
            Op::Reclaim(request) => (Effect::OpenHandles, request.handles.len() * HANDLE_BYTES),
        })
    }

    /// Returns the field for the user who makes the request, if the operation has such a field.
    pub fn caller(&self) -> Option<&Option<Caller>> {
        Some(match self.op.as_ref()? {
            Op::Stat(request) => &request.caller,
            Op::SetAttr(request) => &request.caller,
            Op::Access(request) => &request.caller,
            Op::Open(request) => &request.caller,
            Op::ReadFile(request) => &request.caller,
            Op::WriteFile(request) => &request.caller,
            Op::Mkdir(request) => &request.caller,
            Op::Unlink(request) => &request.caller,
            Op::Rmdir(request) => &request.caller,
            Op::Rename(request) => &request.caller,
            Op::Link(request) => &request.caller,
            Op::Symlink(request) => &request.caller,
            Op::Mknod(request) => &request.caller,
            Op::Readlink(request) => &request.caller,
            Op::Readdir(request) => &request.caller,
            Op::GetXattr(request) => &request.caller,
            Op::SetXattr(request) => &request.caller,
            Op::ListXattr(request) => &request.caller,
            Op::RemoveXattr(request) => &request.caller,
            Op::GetInlineLimit(request) => &request.caller,
            Op::ReadTrash(request) => &request.caller,
            Op::GetUsage(request) => &request.caller,
            Op::Borrow(request) => &request.caller,
            Op::Unshare(request) => &request.caller,
            Op::Lend(request) => &request.caller,
            Op::CloneTree(request) => &request.caller,
            Op::ChangeSnapshot(request) => &request.caller,
            Op::ListSnapshots(request) => &request.caller,
            Op::Close(_)
            | Op::Read(_)
            | Op::Write(_)
            | Op::GrantSize(_)
            | Op::ReportSize(_)
            | Op::Statfs(_)
            | Op::Lock(_)
            | Op::Reclaim(_) => return None,
        })
    }

    /// True if the operation changes nothing.
    pub fn is_read(&self) -> bool {
        self.properties().is_some_and(|(effect, _)| effect == Effect::Read)
    }

    /// True if the client has open files after the operation.
    pub fn opens_handles(&self) -> bool {
        self.properties().is_some_and(|(effect, _)| effect == Effect::OpenHandles)
    }

    /// Bytes of data that the operation carries, without its names.
    pub fn data_bytes(&self) -> usize {
        self.properties().map_or(0, |(_, bytes)| bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mds::{OpenRequest, ReadRequest, ReclaimRequest, ReclaimedHandle, WriteRequest};

    #[test]
    fn an_operation_has_an_effect_and_a_size() {
        let properties = |op: Option<Op>| {
            let operation = Operation { op };
            (operation.is_read(), operation.opens_handles(), operation.data_bytes())
        };
        let reclaim = |handles| Some(Op::Reclaim(ReclaimRequest { handles }));
        assert_eq!(properties(None), (false, false, 0));
        assert_eq!(properties(Some(Op::Read(ReadRequest::default()))), (true, false, 0));
        assert_eq!(properties(Some(Op::Open(OpenRequest::default()))), (false, true, 0));
        let write = WriteRequest { data: "data".into(), ..WriteRequest::default() };
        assert_eq!(properties(Some(Op::Write(write))), (false, false, 4));
        assert_eq!(properties(reclaim(Vec::new())), (false, false, 0));
        assert_eq!(properties(reclaim(vec![ReclaimedHandle::default()])), (false, true, HANDLE_BYTES));
    }
}
