//! Properties of the operations on files. A new operation does not compile until this table names it.

use crate::mds::Operation;
use crate::mds::operation::Op;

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

impl Operation {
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
            | Op::RemoveXattr(_) => (Effect::Change, 0),
            Op::WriteFile(request) => (Effect::Change, request.data.len()),
            Op::Write(request) => (Effect::Change, request.data.len()),
            Op::SetXattr(request) => (Effect::Change, request.value.len()),
            Op::Open(_) => (Effect::OpenHandles, 0),
            Op::Reclaim(request) if request.handles.is_empty() => (Effect::Change, 0),
            Op::Reclaim(request) => (Effect::OpenHandles, request.handles.len() * HANDLE_BYTES),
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
