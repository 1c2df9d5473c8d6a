//! [`Permit`]: the checks of one request of a client whose rights are limited (R74, R75), and its tokens (R76).
//!
//! The namespace decides an operation as for anybody, which changes nothing. The permit then lets the outcome pass, or
//! replaces it by an error. So the check comes before all recalls, spills, merges and commits.

use std::sync::Arc;

use pando_cluster_map::ClusterMap;
use pando_mds_core::api::{Crossing, Done, Limits, Outcome, Task};
use pando_mds_core::cross_subtree::InsertMode;
use pando_mds_core::leases::LeasedCopy;
use pando_proto::mds::change_snapshot_request::Change as SnapshotChange;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{Caller, InodeRecord, LockKind, LogEntry, OpenFlag, Operation};
use pando_proto::mon::TokenKey;
use pando_proto::osd::{ObjectToken, WriteLimits};
use pando_proto::rights::{Right, User};
use pando_proto::{ClientId, Epoch, Errno, Error, Ino, Reason, SubtreeId};

/// The bit for writes in the mask of access(2).
const W_OK: u32 = 2;
/// Directories that a refusal names.
const MAX_NAMED_RIGHTS: usize = 3;

/// See the [module](self).
pub(crate) struct Permit {
    /// The name of the identity.
    name: String,
    session: ClientId,
    user: Arc<User>,
    /// The map from which the rights follow.
    map: Arc<ClusterMap>,
    /// The subtree that runs the request.
    subtree: SubtreeId,
    /// The right to that subtree.
    right: Right,
}

impl Permit {
    pub fn new(name: &str, session: ClientId, user: Arc<User>, map: Arc<ClusterMap>, subtree: SubtreeId) -> Self {
        Self { name: name.to_owned(), session, right: map.right_of(&user, subtree), user, map, subtree }
    }

    pub fn right(&self) -> Right {
        self.right
    }

    /// Returns the limits for an operation. Only one that `is_clone` needs the roots of the rights.
    pub fn limits(&self, is_clone: bool) -> Limits {
        let mut readable_roots = Vec::new();
        if is_clone {
            let subtrees = self.user.rights.keys().filter_map(|subtree| self.map.subtrees.get(subtree));
            readable_roots.extend(subtrees.map(|subtree| subtree.root.0));
        }
        Limits { right: self.right, squash: self.user.squash.clone(), readable_roots }
    }

    /// Checks the caller and the outcome of an operation. `has_read`: the operation has read inodes of the subtree.
    pub fn check(&self, operation: &Operation, outcome: &Outcome, has_read: bool) -> Result<(), Error> {
        self.check_caller(operation)?;
        let needed = needed_right(operation, outcome, has_read);
        let is_passing = |crossings: &[Crossing]| self.passes_through(operation, crossings);
        match outcome {
            _ if self.right >= needed => {}
            Outcome::Cross { crossings, .. } if is_passing(crossings) => {}
            _ => return Err(self.refusal(self.subtree)),
        }
        // An inode that only follows its remaining name changes nothing that its other users see.
        if let Outcome::CrossSubtree(op, _) = outcome
            && let Some(there) = op.remote_name.as_ref().filter(|there| there.mode != InsertMode::Adopt)
            && self.map.right_of(&self.user, there.subtree) < Right::Write
        {
            return Err(self.refusal(there.subtree));
        }
        Ok(())
    }

    /// Checks an entry of the session's log, before it runs.
    pub fn check_entry(&self, entry: &LogEntry) -> Result<(), Error> {
        for request in entry.later_changes.iter().flat_map(|change| &change.request) {
            self.check_squash(request.caller.as_ref())?;
        }
        let needed = match &entry.action {
            Some(Action::GetPlacement(_)) => Right::Read,
            Some(Action::Operation(operation)) => self.check_caller(operation).map(|()| Right::Write)?,
            _ => Right::Write,
        };
        if self.right >= needed { Ok(()) } else { Err(self.refusal(self.subtree)) }
    }

    /// Returns true if the identity may read in a subtree. A subtree that the map has forgotten counts as the root.
    pub fn may_read_in(&self, subtree: SubtreeId) -> bool {
        let subtree = self.map.successor(subtree).unwrap_or(pando_proto::ids::ROOT_SUBTREE);
        self.map.right_of(&self.user, subtree) >= Right::Read
    }

    /// Returns true if the identity has a right to this very subtree.
    pub fn has_own_right(&self, subtree: SubtreeId) -> bool {
        self.user.rights.get(&subtree).is_some_and(|right| *right >= Right::Read)
    }

    /// Returns true if the session may have such a lease in the subtree.
    pub fn allows_lease(&self, is_exclusive: bool) -> bool {
        self.right >= if is_exclusive { Right::Write } else { Right::Read }
    }

    /// Checks the caller of an operation that has not run yet.
    pub fn check_caller(&self, operation: &Operation) -> Result<(), Error> {
        operation.caller().map_or(Ok(()), |caller| self.check_squash(caller.as_ref()))
    }

    fn check_squash(&self, caller: Option<&Caller>) -> Result<(), Error> {
        let squash = &self.user.squash;
        if squash.allows(caller) {
            return Ok(());
        }
        Err(self.logged(Errno::EPERM, format!("{} may act only as {squash}: name such a caller", self.name)))
    }

    /// Returns true if all paths only lead through this subtree, and so reveal nothing of it.
    fn passes_through(&self, operation: &Operation, crossings: &[Crossing]) -> bool {
        let targets = operation.targets();
        let is_harmless = |crossing: &Crossing| match targets[crossing.target as usize] {
            // No name was looked up: the operation names a handle, or an inode of the other subtree.
            None => true,
            Some(target) if Ino(target.base.max(Ino::ROOT.0)) == crossing.base => crossing.path == target.path,
            // A path with `..` or a symlink would show what exists beside it.
            Some(_) => crossing.consumed > 0 && self.map.leads_to_right(&self.user, crossing.subtree),
        };
        // A second path without a crossing has failed here, which shows that it does not exist.
        crossings.len() >= targets.iter().flatten().count() && crossings.iter().all(is_harmless)
    }

    /// Returns the error for an operation that needs more than the right to a subtree.
    fn refusal(&self, subtree: SubtreeId) -> Error {
        let name = &self.name;
        let path = |subtree: &SubtreeId| self.map.path_of(*subtree).escape_ascii().to_string();
        if self.map.right_of(&self.user, subtree) == Right::Read {
            let cure = format!("ask an administrator for `pando user add {name} --path DIR --rw`");
            return self.logged(Errno::EROFS, format!("{name} may only read in {}: {cure}", path(&subtree)));
        }
        let mut paths: Vec<String> = self.user.rights.keys().take(MAX_NAMED_RIGHTS).map(path).collect();
        if self.user.rights.len() > MAX_NAMED_RIGHTS {
            paths.push("its other directories".to_owned());
        }
        let place =
            if paths.is_empty() { "to any directory".to_owned() } else { format!("outside of {}", paths.join(", ")) };
        self.logged(Errno::EACCES, format!("{name} has no right {place}: ask an administrator for one"))
    }

    fn logged(&self, errno: Errno, message: String) -> Error {
        let error = Error::explained(errno, message);
        pando_rpc::audit::log_refusal(&self.name, self.session.0, &error);
        error
    }

    /// Returns the signed token for a file in objects that belongs to the subtree. With `may_write`, the token allows
    /// writes if the identity may change the content.
    pub fn token(
        &self,
        key: &TokenKey,
        epoch: Epoch,
        ino: Ino,
        inode: &InodeRecord,
        may_write: bool,
    ) -> Option<ObjectToken> {
        let placement = LeasedCopy::object_placement(inode).filter(|_| self.right >= Right::Read)?;
        let may_write = may_write && self.right == Right::Write && !pando_mds_core::outranks(inode, &self.user.squash);
        let writes = may_write.then(|| WriteLimits::of(&placement));
        let token = match placement.shared {
            Some(shared) => {
                ObjectToken { ino: shared.ino, vintage: Some(shared.vintage), ..ObjectToken::unsigned(epoch) }
            }
            None => ObjectToken { ino: ino.0, writes, ..ObjectToken::unsigned(epoch) },
        };
        Some(key.sign(self.session, token))
    }
}

/// Returns the right to the subtree that an outcome needs.
fn needed_right(operation: &Operation, outcome: &Outcome, has_read: bool) -> Right {
    match outcome {
        // The operation runs again.
        Outcome::Missing(_) | Outcome::Wait(_) => Right::None,
        // These errors concern only numbers that the client has sent, and the client has to act on them.
        Outcome::Done(Done { result: Err(error), .. })
            if !has_read && (error.reason == Reason::ReclaimFirst || error.errno == Errno::ESTALE) =>
        {
            Right::None
        }
        Outcome::Done(Done { result: Err(_), .. }) | Outcome::Cross { .. } => Right::Read,
        Outcome::Done(Done { change, .. }) => {
            let has_writes = change.as_ref().is_some_and(|change| !change.writes.is_empty());
            operation.op.as_ref().map_or(Right::Write, |op| needed_for_success(op, has_writes))
        }
        // A snapshot answers for itself whether it may be written.
        Outcome::Continue(task, _) if matches!(**task, Task::ReadSnapshot(_)) => Right::Read,
        Outcome::Continue(..) => operation.op.as_ref().map_or(Right::Write, |op| needed_for_success(op, false)),
        Outcome::AwaitAppends(..)
        | Outcome::NeedInos(_)
        | Outcome::NeedSpill(_)
        | Outcome::TruncateFirst(..)
        | Outcome::NeedRoutes(_)
        | Outcome::NeedMerge(_)
        | Outcome::CrossSubtree(..) => Right::Write,
    }
}

/// Returns the right that a successful operation needs. `has_writes`: the operation changes records.
fn needed_for_success(op: &Op, has_writes: bool) -> Right {
    match op {
        // A session may give back what it has got before its directory was renamed away.
        Op::Close(close) if close.report.is_none() => Right::None,
        Op::Lock(lock) if has_writes && lock.lock.is_some_and(|lock| lock.kind() == LockKind::Unspecified) => {
            Right::None
        }
        Op::Statfs(_) | Op::Reclaim(_) => Right::None,
        // Readers of databases take shared locks.
        Op::Lock(lock) if lock.lock.is_some_and(|lock| lock.kind() == LockKind::Read) => Right::Read,
        _ if has_writes => Right::Write,
        Op::Open(open) if open.flags & OpenFlag::Write as u32 != 0 => Right::Write,
        Op::Access(access) if access.mask & W_OK != 0 => Right::Write,
        // R159: the hold of a reader yields to the snapshots of others.
        Op::ChangeSnapshot(request) if matches!(request.change, Some(SnapshotChange::Hold(_))) => Right::Read,
        Op::ChangeSnapshot(_) | Op::CloneTree(_) | Op::ChangeClone(_) | Op::SetExpiry(_) => Right::Write,
        Op::Lend(_) | Op::Borrow(_) | Op::Unshare(_) | Op::PutFile(_) => Right::Write,
        Op::Close(_) | Op::Write(_) | Op::WriteFile(_) | Op::GrantSize(_) | Op::ReportSize(_) => Right::Write,
        Op::Stat(_)
        | Op::Access(_)
        | Op::Open(_)
        | Op::ReadFile(_)
        | Op::Read(_)
        | Op::Readlink(_)
        | Op::Readdir(_)
        | Op::GetXattr(_)
        | Op::ListXattr(_)
        | Op::GetInlineLimit(_)
        | Op::ReadTrash(_)
        | Op::GetUsage(_)
        | Op::GetExpiry(_)
        | Op::ListSnapshots(_)
        | Op::ListClones(_)
        | Op::ListChanges(_)
        | Op::SummarizeTree(_)
        | Op::ListTree(_)
        | Op::Lock(_) => Right::Read,
        // These changes have found nothing to do.
        Op::SetAttr(_)
        | Op::Mkdir(_)
        | Op::Unlink(_)
        | Op::Rmdir(_)
        | Op::Rename(_)
        | Op::Link(_)
        | Op::Symlink(_)
        | Op::Mknod(_)
        | Op::SetXattr(_)
        | Op::RemoveXattr(_) => Right::Write,
    }
}
