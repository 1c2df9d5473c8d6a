//! Properties of the operations on files. A new operation does not compile until this table names it.

use self::Effect::{Change, Close, Open, Read, Reclaim, Write};
use self::Subject::{Inode, Name};
use crate::mds::operation::Op;
use crate::mds::{Caller, OpenFlag, Operation, Target};

/// Bytes that one handle takes in a `ReclaimRequest`, approximately.
const HANDLE_BYTES: usize = 24;

/// Effect of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Nothing changes.
    Read,
    /// The file system or the session may change.
    Change,
    /// The operation stores so many bytes of data.
    Write(usize),
    /// The operation opens this handle.
    Open(u64),
    /// The operation closes a handle.
    Close,
    /// The client gets so many open handles back.
    Reclaim(usize),
}

/// The thing at the end of a path that an operation concerns.
#[derive(PartialEq, Eq)]
enum Subject {
    Inode,
    Name,
}

/// Returns the subject of an operation that may create its file.
fn by_flags(flags: u32) -> Subject {
    if flags & OpenFlag::Create as u32 != 0 { Name } else { Inode }
}

/// Expands to `Some(value)`, or without a value to `None`.
macro_rules! optional {
    () => {
        None
    };
    ($value:expr) => {
        Some($value)
    };
}

/// Turns the table below into the methods that look up its columns.
macro_rules! operations {
    (|$r:ident| $(
        $op:ident: $name:literal, $effect:expr, $subject:expr,
        [$($first:ident $(, $second:ident)?)?] $(by $caller:ident)?;
    )*) => {
        #[allow(unused_variables, reason = "not each row needs its request")]
        impl Op {
            fn name(&self) -> &'static str {
                match self { $(Self::$op(_) => $name,)* }
            }

            /// Returns the caller, if that is root.
            pub fn root_caller(&self) -> Option<&Caller> {
                self.fields().0?.as_ref().filter(|caller| caller.uid == 0)
            }

            /// Returns the effect of the operation.
            pub fn effect(&self) -> Effect {
                match self { $(Self::$op($r) => $effect,)* }
            }

            /// Returns true if the operation concerns the last name of its paths, not the inode behind the name. The
            /// name belongs to the subtree of the directory that holds it, also if the inode is the root of another one.
            pub fn concerns_name(&self) -> bool {
                match self { $(Self::$op($r) => $subject == Name,)* }
            }

            fn fields(&self) -> (Option<&Option<Caller>>, [Option<&Option<Target>>; 2]) {
                match self { $(Self::$op($r) => (
                    optional!($(&$r.$caller)?),
                    [optional!($(&$r.$first)?), optional!($($(&$r.$second)?)?)],
                ),)* }
            }

            /// Returns the caller, and the fields of the targets in the order in which a `Crossing` numbers them.
            pub fn fields_mut(&mut self) -> (Option<&Caller>, [Option<&mut Option<Target>>; 2]) {
                match self { $(Self::$op($r) => (
                    optional!($($r.$caller.as_ref())?).flatten(),
                    [optional!($(&mut $r.$first)?), optional!($($(&mut $r.$second)?)?)],
                ),)* }
            }
        }
    };
}

// Each row has the name, the effect, the subject, the fields with targets, and the field with the caller. `r` is the
// request. An operation without targets needs none, or the handles of a session.
operations! { |r|
    Stat: "stat", Read, Inode, [target] by caller;
    SetAttr: "set_attr", Change, Inode, [target] by caller;
    Access: "access", Read, Inode, [target] by caller;
    Open: "open", Open(r.handle), by_flags(r.flags), [target] by caller;
    Close: "close", Close, Inode, [];
    ReadFile: "read_file", Read, Inode, [target] by caller;
    WriteFile: "write_file", Write(r.data.len()), by_flags(r.flags), [target] by caller;
    PutFile: "put_file", Write(r.data_bytes()), Name, [target] by caller;
    Read: "read", Read, Inode, [];
    Write: "write", Write(r.data.len()), Inode, [];
    GrantSize: "grant_size", Change, Inode, [];
    ReportSize: "report_size", Change, Inode, [];
    Mkdir: "mkdir", Change, Name, [target] by caller;
    Unlink: "unlink", Change, Name, [target] by caller;
    Rmdir: "rmdir", Change, Name, [target] by caller;
    Rename: "rename", Change, Name, [from, to] by caller;
    Link: "link", Change, Name, [existing, link] by caller;
    Symlink: "symlink", Change, Name, [target] by caller;
    Mknod: "mknod", Change, Name, [target] by caller;
    Lock: "lock", Change, Inode, [target];
    Readlink: "readlink", Read, Inode, [target] by caller;
    Readdir: "readdir", Read, Inode, [target] by caller;
    GetXattr: "get_xattr", Read, Inode, [target] by caller;
    SetXattr: "set_xattr", Write(r.value.len()), Inode, [target] by caller;
    ListXattr: "list_xattr", Read, Inode, [target] by caller;
    RemoveXattr: "remove_xattr", Change, Inode, [target] by caller;
    GetInlineLimit: "get_inline_limit", Read, Inode, [target] by caller;
    ReadTrash: "read_trash", Read, Inode, [target] by caller;
    GetUsage: "get_usage", Read, Inode, [target] by caller;
    GetExpiry: "get_expiry", Read, Inode, [target] by caller;
    SetExpiry: "set_expiry", Change, Inode, [target] by caller;
    Borrow: "borrow", Change, Inode, [target] by caller;
    Unshare: "unshare", Change, Inode, [target] by caller;
    Lend: "lend", Change, Inode, [target] by caller;
    CloneTree: "clone_tree", Change, Name, [target] by caller;
    ChangeClone: "change_clone", Change, Inode, [target] by caller;
    ListClones: "list_clones", Read, Inode, [target] by caller;
    ListChanges: "list_changes", Read, Inode, [target] by caller;
    SummarizeTree: "summarize_tree", Read, Inode, [target] by caller;
    ListTree: "list_tree", Read, Inode, [target] by caller;
    ChangeSnapshot: "change_snapshot", Change, Inode, [target] by caller;
    ListSnapshots: "list_snapshots", Read, Inode, [target] by caller;
    Statfs: "statfs", Read, Inode, [];
    Reclaim: "reclaim", Reclaim(r.handles.len()), Inode, [];
}

impl Operation {
    /// Returns the name of the operation in metrics and in `pando slow`.
    pub fn name(&self) -> &'static str {
        self.op.as_ref().map_or("unknown", Op::name)
    }

    /// Returns the first and the second target of the operation, as far as it has them.
    pub fn targets(&self) -> [Option<&Target>; 2] {
        self.op.as_ref().map_or([None, None], |op| op.fields().1.map(|field| field?.as_ref()))
    }

    /// Returns the targets for a change.
    pub fn targets_mut(&mut self) -> [Option<&mut Target>; 2] {
        self.op.as_mut().map_or([None, None], |op| op.fields_mut().1.map(|field| field?.as_mut()))
    }

    /// Returns the effect of the operation. Without an operation, returns `None`.
    pub fn effect(&self) -> Option<Effect> {
        self.op.as_ref().map(Op::effect)
    }

    /// Returns the field for the user who makes the request, if the operation has such a field.
    pub fn caller(&self) -> Option<&Option<Caller>> {
        self.op.as_ref()?.fields().0
    }

    /// True if the operation changes nothing.
    pub fn is_read(&self) -> bool {
        self.effect() == Some(Read)
    }

    /// True if the client has open files after the operation.
    pub fn opens_handles(&self) -> bool {
        matches!(self.effect(), Some(Open(_) | Reclaim(1..)))
    }

    /// Bytes of data that the operation carries, without its names.
    pub fn data_bytes(&self) -> usize {
        match self.effect() {
            Some(Write(bytes)) => bytes,
            Some(Reclaim(handles)) => handles * HANDLE_BYTES,
            _ => 0,
        }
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
