//! Properties of operations that the session needs: targets, and the effect on handles.
//!
//! No `match` in this file has a `_` arm. So the compiler reports each property that a new operation has to define.

use pando_proto::mds::{Caller, OpenFlag, Target, operation::Op};

/// One target field of an operation.
pub(super) struct TargetField<'a> {
    pub target: &'a mut Option<Target>,
    /// The operation concerns the last name of the path, not the inode behind the name. The name belongs to the subtree
    /// of the directory that holds it, also if the inode is the root of another subtree.
    pub concerns_name: bool,
}

/// The caller and the target fields of an operation. Operations by handle have neither.
pub(super) struct TargetFields<'a> {
    pub caller: Option<&'a Caller>,
    pub fields: [Option<TargetField<'a>>; 2],
}

/// Effect of an operation on the open handles of the session.
pub(super) enum HandleEffect {
    /// The operation opens this handle. If nobody waits for the answer, the session closes the handle again.
    Opens(u64),
    /// The operation closes a handle.
    Closes,
    /// The operation neither opens nor closes a handle.
    None,
}

macro_rules! one_target {
    ($request:ident, $concerns_name:expr) => {{
        let concerns_name = $concerns_name;
        let field = TargetField { target: &mut $request.target, concerns_name };
        TargetFields { caller: $request.caller.as_ref(), fields: [Some(field), None] }
    }};
}

macro_rules! two_targets {
    ($request:ident, $first:ident, $second:ident) => {{
        let first = TargetField { target: &mut $request.$first, concerns_name: true };
        let second = TargetField { target: &mut $request.$second, concerns_name: true };
        TargetFields { caller: $request.caller.as_ref(), fields: [Some(first), Some(second)] }
    }};
}

/// The targets of an operation, in the order in which a [`Crossing`](pando_proto::mds::Crossing) numbers them.
pub(super) fn target_fields(op: &mut Op) -> TargetFields<'_> {
    let creates = |flags: u32| flags & OpenFlag::Create as u32 != 0;
    match op {
        Op::Stat(request) => one_target!(request, false),
        Op::SetAttr(request) => one_target!(request, false),
        Op::Access(request) => one_target!(request, false),
        Op::Open(request) => one_target!(request, creates(request.flags)),
        Op::ReadFile(request) => one_target!(request, false),
        Op::WriteFile(request) => one_target!(request, creates(request.flags)),
        Op::Mkdir(request) => one_target!(request, true),
        Op::Unlink(request) => one_target!(request, true),
        Op::Rmdir(request) => one_target!(request, true),
        Op::Symlink(request) => one_target!(request, true),
        Op::Mknod(request) => one_target!(request, true),
        Op::Readlink(request) => one_target!(request, false),
        Op::Readdir(request) => one_target!(request, false),
        Op::GetXattr(request) => one_target!(request, false),
        Op::SetXattr(request) => one_target!(request, false),
        Op::ListXattr(request) => one_target!(request, false),
        Op::RemoveXattr(request) => one_target!(request, false),
        Op::GetInlineLimit(request) => one_target!(request, false),
        Op::ReadTrash(request) => one_target!(request, false),
        Op::GetUsage(request) => one_target!(request, false),
        Op::Borrow(request) => one_target!(request, false),
        Op::Unshare(request) => one_target!(request, false),
        Op::Lend(request) => one_target!(request, false),
        Op::CloneTree(request) => one_target!(request, true),
        Op::ChangeSnapshot(request) => one_target!(request, false),
        Op::ListSnapshots(request) => one_target!(request, false),
        Op::Lock(request) => {
            let field = TargetField { target: &mut request.target, concerns_name: false };
            TargetFields { caller: None, fields: [Some(field), None] }
        }
        Op::Rename(request) => two_targets!(request, from, to),
        Op::Link(request) => two_targets!(request, existing, link),
        Op::Close(_)
        | Op::Read(_)
        | Op::Write(_)
        | Op::GrantSize(_)
        | Op::ReportSize(_)
        | Op::Statfs(_)
        | Op::Reclaim(_) => TargetFields { caller: None, fields: [None, None] },
    }
}

/// The first target of an operation in its present state.
pub(super) fn first_target(op: &mut Op) -> Option<Target> {
    let [first, _] = target_fields(op).fields;
    first?.target.clone()
}

/// The effect of an operation on the open handles of the session.
pub(super) fn handle_effect(op: &Op) -> HandleEffect {
    match op {
        Op::Open(request) => HandleEffect::Opens(request.handle),
        Op::Close(_) => HandleEffect::Closes,
        Op::Stat(_)
        | Op::SetAttr(_)
        | Op::Access(_)
        | Op::ReadFile(_)
        | Op::WriteFile(_)
        | Op::Read(_)
        | Op::Write(_)
        | Op::GrantSize(_)
        | Op::ReportSize(_)
        | Op::Mkdir(_)
        | Op::Unlink(_)
        | Op::Rmdir(_)
        | Op::Symlink(_)
        | Op::Mknod(_)
        | Op::Lock(_)
        | Op::Readlink(_)
        | Op::Readdir(_)
        | Op::GetXattr(_)
        | Op::SetXattr(_)
        | Op::ListXattr(_)
        | Op::RemoveXattr(_)
        | Op::GetInlineLimit(_)
        | Op::ReadTrash(_)
        | Op::GetUsage(_)
        | Op::Borrow(_)
        | Op::Unshare(_)
        | Op::Lend(_)
        | Op::CloneTree(_)
        | Op::ChangeSnapshot(_)
        | Op::ListSnapshots(_)
        | Op::Rename(_)
        | Op::Link(_)
        | Op::Statfs(_)
        | Op::Reclaim(_) => HandleEffect::None,
    }
}
