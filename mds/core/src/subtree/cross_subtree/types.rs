//! Operations on several subtrees, prepare requests and their outcomes: plain data (R15, R17, R18).
//!
//! The `x/` record of a subtree says which names and links change, and contains no records of its inodes and
//! directories. Link counts and times are computed when the decision is applied, because other operations may change
//! them until then. The names and inodes themselves are locked.

use bytes::{Bytes, BytesMut};
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{Caller, LinkChange, NameInsertion, NameRemoval, Reparenting, TransactionRecord};
use pando_proto::{ClientId, Errno, Error, Ino, SubtreeId};
use smallvec::SmallVec;

use crate::store::pool_io::{BatchId, Fetch, Reads};

/// Continuation of a target in another subtree (R15, R16).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Crossing {
    /// Which target of the request continues elsewhere: 0 is the first one (`target`, `from`, `existing`), 1 the second
    /// one (`to`, `link`). For an operation on a handle it is 0, and `base` is the inode of the handle.
    pub target: u32,
    /// The subtree that can resolve the target. It may be the answering subtree if the request has two targets: then
    /// this subtree has resolved the target up to its last name, and the subtree of the other target learns from the
    /// crossing that the name is not in its own part of the tree.
    pub subtree: SubtreeId,
    /// The inode from which the subtree resolves `path`.
    pub base: Ino,
    /// The rest of the path.
    pub path: Bytes,
    /// Length of the part of the target's path, in bytes, that leads from its base to `base` through plain directories.
    /// Zero if the path contained a symlink or `..`.
    pub consumed: u32,
    /// The last time at which a directory on the resolved part of the path was placed (R163).
    pub path_time: i64,
}

/// Crossings of one request, at most one for each target. The client replaces these targets and sends the request to
/// the subtree of the *first* crossing.
pub type Crossings = SmallVec<Crossing, 1>;

/// Operation that changes records of several subtrees, as the coordinator planned it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CrossSubtreeOp {
    /// Reply to the client after the commit. It is `None` for a transaction that only prepares the client's operation;
    /// the operation runs again after it.
    pub reply: Option<Reply>,
    /// The user for whom the participants check permissions.
    pub caller: Option<Caller>,
    /// Names that are removed from directories of this subtree.
    pub removals: SmallVec<NameRemoval, 1>,
    /// Names that are added to directories of this subtree.
    pub insertions: SmallVec<NameInsertion, 1>,
    /// Changed names of inodes that belong to this subtree.
    pub links: SmallVec<LinkChange, 1>,
    /// The name that is added in another subtree, if there is one.
    pub remote_name: Option<RemoteName>,
    /// Changed names of inodes that belong neither to this subtree nor to the subtree of `remote_name`.
    pub remote_links: SmallVec<RemoteLinkChange, 1>,
    /// Subtrees whose root directories get other names. Their route versions are filled in after the routes were
    /// raised.
    pub reparenting: SmallVec<Reparenting, 1>,
    /// Batches that changed the transferred records and are not in all their shards yet. The other subtree reads these
    /// records from the pool.
    pub unsettled: SmallVec<BatchId, 2>,
    /// The directory that gets a name in another subtree, if there is one.
    pub directory: Directory,
    /// The error with which this subtree refuses the operation. The other subtree reports errors of earlier checks
    /// first.
    pub refusal: Option<Refusal>,
}

/// Name that is added in another subtree.
#[derive(Clone, Debug, PartialEq)]
pub struct RemoteName {
    /// The subtree of the name's directory.
    pub subtree: SubtreeId,
    /// How the name is added.
    pub mode: InsertMode,
    /// A slash followed the name in the path, so the name must stand for a directory.
    pub slash: bool,
    /// The name and its inode.
    pub insertion: NameInsertion,
    /// Changed names of inodes that belong to that subtree.
    pub links: SmallVec<LinkChange, 1>,
}

/// How a name is added to a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InsertMode {
    /// An existing name is replaced, as by rename(2).
    Replace,
    /// An existing name is an error.
    NoReplace,
    /// The name must exist; its inode gets the old name of the other inode.
    Exchange,
    /// The name is an additional one, as by link(2). An existing name is an error.
    Link,
    /// The name exists already. The inode becomes part of the name's subtree.
    Adopt,
}

/// Changed name of an inode that belongs to another subtree.
#[derive(Clone, Debug, PartialEq)]
pub struct RemoteLinkChange {
    /// The subtree to which the inode belongs.
    pub subtree: SubtreeId,
    /// The old and the new name.
    pub change: LinkChange,
}

/// The directory, if any, that gets a name in another subtree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Directory {
    /// No directory.
    #[default]
    None,
    /// A directory of this subtree. It becomes a subtree before the operation runs (R17).
    Plain(Ino),
    /// The root directory of a subtree.
    Root(SubtreeId),
}

/// Error of one subtree, with its place in the order of all checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The error.
    pub errno: Errno,
    /// The last check of the other subtree that comes before this error.
    pub after: CheckStage,
}

/// Checks at the new name, in the order in which one subtree alone makes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CheckStage {
    /// The path to the directory.
    Path,
    /// The kind of the name, and the removal of the directory.
    Name,
    /// The slash after the name, and the comparison of the inodes of both names.
    Slash,
    /// The permission to write to the directory.
    Permission,
}

impl CheckStage {
    /// All checks, in order.
    pub const ALL: [Self; 4] = [Self::Path, Self::Name, Self::Slash, Self::Permission];
}

/// Prepare request of a coordinator, for the part of the operation that concerns this subtree.
#[derive(Clone, Debug)]
pub struct PrepareOp {
    /// The name to add, and its inode. It is `None` if only names of inodes change.
    pub insertion: Option<NameInsertion>,
    /// How the name is added.
    pub mode: InsertMode,
    /// For an exchange: the directory and the name that the replaced inode gets.
    pub from: (Ino, Bytes),
    /// Changed names of inodes that belong to this subtree.
    pub links: Vec<LinkChange>,
    /// The user for whom permissions are checked.
    pub caller: Option<Caller>,
    /// A slash followed the name in the path, so the name must stand for a directory.
    pub slash: bool,
    /// The error of the coordinator, if it refuses the operation.
    pub refusal: Option<Refusal>,
}

/// Result of [`Namespace::prepare`](crate::Namespace::prepare).
#[derive(Debug)]
pub enum PrepareOutcome {
    /// These records are not in memory: fetch and install them, then prepare again.
    Missing(SmallVec<Fetch, 2>),
    /// Another transaction holds a lock, or the inode is blocked. The coordinator tries again later.
    Busy,
    /// The directory or the inode belongs to another subtree.
    Cross(Crossings),
    /// The operation is refused. The answer waits until the batches are durable.
    Refused(Error, Reads),
    /// The names are as requested already. The answer waits until the batches are durable.
    Unchanged(Reads),
    /// The replaced directory is the root of another subtree, which has to be merged first if it is empty.
    NeedMerge(SubtreeId),
    /// This operation has to run first.
    RunFirst(Box<CrossSubtreeOp>),
    /// The change can be locked and stored.
    Ready(Box<PreparedChange>),
}

/// Part of a transaction in this subtree, after all checks.
#[derive(Clone, Debug, Default)]
pub struct PreparedChange {
    /// The name to add, with the inode that it replaces.
    pub insertion: Option<NameInsertion>,
    /// For an exchange: the name that is removed here.
    pub removal: Option<NameRemoval>,
    /// Changed names of inodes that belong to this subtree.
    pub links: Vec<LinkChange>,
    /// Changed names of inodes that belong to other subtrees.
    pub remote_links: SmallVec<RemoteLinkChange, 1>,
    /// For an exchange: the record of the inode that moves to the coordinator together with its name.
    pub inode: Bytes,
    /// The directory that gets a name in the coordinator's subtree, if there is one.
    pub directory: Directory,
    /// Batches that changed the transferred records and are not in all their shards yet.
    pub unsettled: SmallVec<BatchId, 2>,
    /// Batches whose state the checks have seen.
    pub reads: Reads,
}

/// Open handle that moves to another subtree together with its inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HandleState {
    /// The session that opened the file.
    pub client: ClientId,
    /// The number of the handle in its session.
    pub handle: u64,
    /// Sum of `OpenFlag`.
    pub flags: u32,
    /// The session may have written objects.
    pub granted: bool,
    /// Root opened the file.
    pub privileged: bool,
}

/// Open handles of one inode, with the range that is reserved for appends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holders {
    /// The handles, in order of session and number.
    pub handles: Vec<HandleState>,
    /// End of the range that is reserved for appends to objects. `true`: no other ranges were reserved before a
    /// restart.
    pub append: (u64, bool),
    /// The sessions that may have the inode open without a handle (R33). The shell knows them.
    pub silent: Vec<ClientId>,
}

/// Names that the transaction removes.
pub fn all_removals(record: &TransactionRecord) -> impl Iterator<Item = &NameRemoval> {
    record.removal.iter().chain(&record.more_removals)
}

/// Names that the transaction adds.
pub fn all_insertions(record: &TransactionRecord) -> impl Iterator<Item = &NameInsertion> {
    record.insertion.iter().chain(&record.more_insertions)
}

/// Subtrees whose root directories get other names.
pub fn all_reparenting(record: &TransactionRecord) -> impl Iterator<Item = &Reparenting> {
    record.reparenting.iter().chain(&record.more_reparenting)
}

/// True if a participant gives away an inode. The participant applies the decision before the coordinator does, so it
/// writes the inode's new name, by which others find the new owner.
pub(crate) fn transfers_inode(removal: &NameRemoval) -> bool {
    removal.moves_inode && removal.to_dir != 0
}

/// The name in the path of a crossing, and whether a slash follows it.
pub(crate) fn name_and_slash(path: &Bytes) -> (Bytes, bool) {
    let length = path.iter().rposition(|byte| *byte != b'/').map_or(0, |at| at + 1);
    (Bytes::from(BytesMut::from(&path[..length])), length < path.len())
}

/// Change of an inode's names: `removed` and `added` are (directory, name).
pub(crate) fn link_change(ino: Ino, removed: Option<(Ino, &Bytes)>, added: Option<(Ino, &Bytes)>) -> LinkChange {
    let split = |name: Option<(Ino, &Bytes)>| {
        name.map_or((0, Bytes::new()), |(dir, name)| (dir.0, Bytes::copy_from_slice(name)))
    };
    let ((old_dir, old_name), (new_dir, new_name)) = (split(removed), split(added));
    LinkChange { ino: ino.0, old_dir, old_name, new_dir, new_name, ..LinkChange::default() }
}
