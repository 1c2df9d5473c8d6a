//! Reasons for which an operation ends without a result.

use std::time::Duration;

use pando_proto::{Errno, Error, Ino, Reason, ShardId, SubtreeId};

use crate::api::Task;
use crate::subtree::cross_subtree::types::CrossSubtreeOp;

/// Reason for which an operation stops. `outcome.rs` makes an [`Outcome`](crate::api::Outcome) of it.
#[derive(Debug)]
pub(crate) enum Interrupt {
    /// Records are not in memory. The view has their list.
    Missing,
    /// The inode is blocked or locked.
    Wait(Ino),
    /// Earlier appends are not reported yet, and have this time left (R60).
    AwaitAppends(Ino, Duration),
    /// The shard has no free inode number.
    NeedInos(ShardId),
    /// The file has to move to objects first.
    NeedSpill(Ino),
    /// Objects that were granted above the file's size, and never reported, have to be deleted first (R23).
    TruncateFirst(Ino),
    /// Other subtrees continue. The view has their list.
    Cross,
    /// Route versions have to be raised first. The view has the list of subtrees.
    NeedRoutes,
    /// A child subtree has to be merged first, if its root is empty.
    NeedMerge(SubtreeId),
    /// The operation becomes a transaction (R18).
    CrossSubtree(Box<CrossSubtreeOp>),
    /// A task of the shell has the answer.
    Continue(Box<Task>),
    /// The operation fails with this errno. The path is added later.
    Posix(Errno),
    /// The operation fails with this error.
    Error(Box<Error>),
}

pub(crate) type OpResult<T> = Result<T, Interrupt>;

impl From<Task> for Interrupt {
    fn from(task: Task) -> Self {
        Self::Continue(Box::new(task))
    }
}

impl From<Errno> for Interrupt {
    fn from(errno: Errno) -> Self {
        Self::Posix(errno)
    }
}

impl From<Error> for Interrupt {
    fn from(error: Error) -> Self {
        Self::Error(Box::new(error))
    }
}

/// Error for a record that contradicts another one, or does not decode (I10).
pub(crate) fn corrupt(what: &str, ino: Ino) -> Error {
    Error::new(
        Reason::Corrupt,
        format!(
            "{what} of inode {ino}: ask an administrator for `pando fsck --repair`, or for `pando scrub start` if a disk is damaged"
        ),
    )
}

/// Error for a record that another one names, and that does not exist. A scrub cannot help, because no copy has it.
pub(crate) fn lost(what: &str, ino: Ino) -> Error {
    Error::new(Reason::Corrupt, format!("{what} {ino} is lost: ask an administrator for `pando fsck --repair`"))
}

pub(crate) fn invalid(message: &str) -> Interrupt {
    Error::new(Reason::InvalidRequest, message).into()
}

/// Collects results. Missing records do not end the iteration, so that one round fetches all of them.
pub(crate) fn collect_all<T>(results: impl IntoIterator<Item = OpResult<T>>) -> OpResult<Vec<T>> {
    let mut found = Vec::new();
    let mut is_missing = false;
    for result in results {
        match result {
            Ok(item) => found.push(item),
            Err(Interrupt::Missing) => is_missing = true,
            Err(stop) => return Err(stop),
        }
    }
    if is_missing { Err(Interrupt::Missing) } else { Ok(found) }
}
