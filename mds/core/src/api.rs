//! Types at the border between the namespace and the shell that drives it.
//!
//! The shell runs an operation in these steps:
//! 1. [`Namespace::apply`](crate::Namespace::apply) decides. It changes nothing.
//! 2. If the outcome is not `Done`, the shell does what the outcome asks for, and applies the operation again: it
//!    fetches missing records, waits until an inode is unblocked, or gets inode numbers. `Cross` sends the client to
//!    another subtree. `CrossSubtree` starts a transaction, see [`crate::cross_subtree`]. `Continue` names the task that
//!    has the answer.
//! 3. If the decision has writes, the commit order ([`crate::store::pipeline`]) chooses the batch for them. Then
//!    [`Namespace::commit`](crate::Namespace::commit) makes them visible to later operations.
//! 4. The reply leaves when the batch and all `reads` are durable (I2, R6).
//! 5. The shell calls [`Namespace::durable`](crate::Namespace::durable). From then on the changed records may be
//!    evicted (R8).
//!
//! Steps 1 and 3 happen in one turn of the actor, with nothing between them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_proto::mds::{InodeRecord, OperationResult, PurgeRecord, Retention};
use pando_proto::rights::{Right, Squash};
use pando_proto::{ClientId, Error, Ino, ShardId, SubtreeId};
use smallvec::SmallVec;

use crate::cache::delta::CacheDelta;
pub use crate::features::hooks::Task;
pub use crate::store::pool_io::{BatchId, Fetch, FetchToken, Fetched, Reads, Write};
use crate::subtree::cross_subtree::types::CrossSubtreeOp;
pub use crate::subtree::cross_subtree::types::{Crossing, Crossings};

/// The circumstances in which an operation runs.
#[derive(Clone, Debug, Default)]
pub struct Context {
    /// Wall clock time in nanoseconds since the Unix epoch, for the times of files.
    pub now: i64,
    /// The time of the cluster, which no slow clock sets back (R165). 0 in a client's copy.
    pub cluster_time: i64,
    /// The session. Callers without a session have id 0, and cannot open handles.
    pub client: ClientId,
    /// Subtrees whose route versions were raised for this operation. Their new routes are told to nobody until the
    /// operation is done (R16).
    pub routes: SmallVec<SubtreeId, 2>,
    /// The session has not reclaimed its handles yet (R19). An unknown handle is answered with RECLAIM_FIRST.
    pub awaited: bool,
    /// Sessions that have ended, among those with locks on the operation's inode (R49).
    pub ended_sessions: Vec<ClientId>,
    /// The time since the operation first had the outcome [`Outcome::AwaitAppends`].
    pub awaited_appends_for: Duration,
    /// Values that the client has chosen, if the operation is an entry of its log (R38).
    pub choices: Option<ClientChoices>,
    /// The limits of the caller's identity. `None` if it may do everything with all files.
    pub limits: Option<Limits>,
    /// The limit of the caller's user for locks on the operation's inode (R88).
    pub lock_limit: Option<LockLimit>,
    /// The way in which deletions are kept (R99). `None` in a client's copy, and without any trash.
    pub keeping: Option<Keeping>,
    /// The cluster allows no new ACLs (R101). An entry of a log has succeeded already.
    pub refuses_acls: bool,
    /// The inode whose content the operation shares, as the shell has read it (R106, R109).
    pub source: Option<Arc<InodeRecord>>,
    /// The epoch of the cluster map.
    pub map_epoch: u64,
    /// The operation has fetched records again and again, and the cluster has lost some. So a missing one is lost (R113).
    pub suspects_loss: bool,
}

/// The way in which a subtree keeps the deletions of one moment.
#[derive(Clone, Debug)]
pub struct Keeping {
    /// The time by the clock of the rank. An entry of a log has the time of its client instead.
    pub now: i64,
    /// The retention of a name that is removed now. `None` if no trash covers the subtree.
    pub retention: Option<Retention>,
    /// The nearest subtree at or above this one that cannot be merged.
    pub fixed_subtree: SubtreeId,
    /// This subtree, and those above it.
    pub subtrees: Arc<[u64]>,
}

/// The locked ranges that one user may have in a file.
#[derive(Clone, Debug)]
pub struct LockLimit {
    /// The sessions of the user that may have locks there.
    pub sessions: Vec<ClientId>,
    /// The largest number of their ranges.
    pub ranges: usize,
}

/// The limits of an identity in this subtree (R74, R75). The shell compares the outcome of an operation with them. The
/// namespace applies only those that the outcome does not show.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The right to the subtree.
    pub right: Right,
    /// The POSIX users as which the identity may act.
    pub squash: Squash,
    /// For a clone: the directories to which the identity has a right (R122).
    pub readable_roots: Vec<u64>,
}

/// Values that a client has chosen for a change under an exclusive lease.
#[derive(Clone, Copy, Debug)]
pub struct ClientChoices {
    /// The number for a new inode.
    pub new_ino: Ino,
    /// The largest inline body, in bytes.
    pub inline_limit: u64,
    /// The directory of a new inode has the times of a later creation already (R41).
    pub keeps_parent_times: bool,
}

/// Result of [`Namespace::locate`](crate::Namespace::locate).
#[derive(Debug)]
pub enum Located {
    /// These records are not in memory: fetch and install them, then ask again.
    Missing(SmallVec<Fetch, 2>),
    /// The directory is in another subtree, or is the root of one.
    Cross(Crossings),
    /// The directory cannot become a subtree. The error says why.
    Refused(Error),
    /// A directory that can become a subtree.
    Directory {
        /// The directory.
        ino: Ino,
        /// The directory that contains its name.
        parent_dir: Ino,
        /// The name of the directory.
        name: Bytes,
        /// The path from the root of this subtree, for display. It is empty if a part of it is not in memory.
        path_hint: Bytes,
        /// Batches that are not durable yet.
        reads: Reads,
    },
}

/// Outcome of [`Namespace::apply`](crate::Namespace::apply). Nothing was changed.
#[derive(Debug)]
#[allow(clippy::large_enum_variant)]
pub enum Outcome {
    /// These records are not in memory: fetch and install them, then apply again.
    Missing(SmallVec<Fetch, 2>),
    /// A spill, truncate or purge blocks the inode (R24), or a transaction locks it (R18): apply again when it is free.
    Wait(Ino),
    /// A size report would cover earlier appends that are not reported yet (R60): apply again when the inode has
    /// changed, and after this time at the latest.
    AwaitAppends(Ino, Duration),
    /// The rank has no free inode number for this shard.
    NeedInos(ShardId),
    /// The file needs objects of its own first: it outgrows its inline body, or shares its objects (R24, R106).
    NeedSpill(Ino),
    /// A writer was granted a range above the file's size and never reported it. These objects have to be deleted first
    /// (R23). The change does that in a batch of its own: commit it, do its follow-up, wait as for `Wait`, and apply
    /// the operation again.
    TruncateFirst(Ino, Change),
    /// Other subtrees continue. The answer waits until `reads` are durable.
    Cross {
        /// In order of the targets.
        crossings: Crossings,
        /// Batches whose state the answer reveals.
        reads: Reads,
    },
    /// The operation changes the path to these subtrees. Raise their route versions first, then apply again with the
    /// subtrees in [`Context::routes`] (R16).
    NeedRoutes(SmallVec<SubtreeId, 2>),
    /// The operation removes the root of this child subtree (R21). If the child is empty, merge it and apply again;
    /// else the operation fails with ENOTEMPTY.
    NeedMerge(SubtreeId),
    /// The operation changes several subtrees and becomes a transaction (R18).
    CrossSubtree(Box<CrossSubtreeOp>, Reads),
    /// The shell carries out this task, whose answer waits until the batches are durable.
    Continue(Box<Task>, Reads),
    /// The operation is decided.
    Done(Done),
}

/// Decision: the reply, and the change to commit before it leaves.
#[derive(Debug)]
pub struct Done {
    /// The reply to the client.
    pub result: Result<OperationResult, Error>,
    /// Batches whose state the reply reveals.
    pub reads: Reads,
    /// The change for [`Namespace::commit`](crate::Namespace::commit). It is `None` for reads and errors.
    pub change: Option<Change>,
    /// The reply lets a handle write the objects of this file.
    pub written_file: Option<Ino>,
}

impl Done {
    /// Returns a decision that changes nothing.
    pub fn unchanged(result: Result<OperationResult, Error>, reads: Reads) -> Self {
        Self { result, reads, change: None, written_file: None }
    }
}

/// The kinds of changes for which the shell has something to do before the commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Purpose {
    /// Nothing is to be done.
    #[default]
    Ordinary,
    /// Only the mark of a file with a writer changes (R110). That works in a full cluster too.
    Mark,
    /// An entry of a replaced tree moves out of the way (R130). That may use the reserve.
    Clearing,
    /// A file lends its objects. Writes whose calls have failed need a fence first (R109).
    Loan,
    /// A clone gets an end. The map has to start the sweep of the clones first (R128).
    EndOfClone,
    /// A clone gives way, unless the map shows that it is in use (R179).
    Eviction,
}

/// Change that was decided and is not committed yet.
#[derive(Debug, Default)]
pub struct Change {
    /// Records to write; each key occurs once at most. A client's copy has none.
    pub writes: Vec<Write>,
    /// The change of the namespace in memory. It is boxed, because each outcome is moved many times.
    pub(crate) memory: Box<CacheDelta>,
    /// Work for the shell after the batch is durable.
    pub follow_up: Vec<FollowUp>,
    /// The kind of the change.
    pub purpose: Purpose,
}

/// Work for the shell after a batch is durable.
#[derive(Clone, Debug, PartialEq)]
pub enum FollowUp {
    /// Delete or truncate objects as the purge record says, then commit the removal of the record
    /// ([`Namespace::purge_done`](crate::Namespace::purge_done)).
    /// - `from > 0`: the file is truncated. Its data stay blocked until then, and the reply waits too.
    /// - `from == 0`: all objects are deleted. The reply need not wait. If the file still exists, it is empty or
    ///   inline, and operations that would make objects visible wait (grants, extensions, spills, another purge).
    Purge(Ino, PurgeRecord),
}

/// Memory of the cache in bytes, with its data structures (I8).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheUsage {
    /// Inodes and names.
    pub meta_bytes: u64,
    /// The part of `meta_bytes` for names in directories and for back links.
    pub name_bytes: u64,
    /// Inline bodies.
    pub body_bytes: u64,
    /// The part of both that cannot be evicted now, because it is not durable, pinned or open.
    pub pinned_bytes: u64,
    /// Inodes in memory.
    pub inodes: u64,
    /// Names and back links in memory.
    pub names: u64,
    /// Bodies in memory.
    pub bodies: u64,
}

/// Events of the cache since the last call of [`Namespace::take_counters`](crate::Namespace::take_counters).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheCounters {
    /// Events of inodes.
    pub inodes: RecordCounters,
    /// Events of names and listings.
    pub names: RecordCounters,
    /// Events of inline bodies.
    pub bodies: RecordCounters,
}

/// Events of one kind of record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordCounters {
    /// Records that operations read. An operation that runs again after a fetch counts once.
    pub lookups: u64,
    /// Fetches from the metadata pool, because a record was not in memory.
    pub misses: u64,
    /// Records that were evicted.
    pub evictions: u64,
    /// Misses that 1 MiB more memory for this kind of record would have saved. Not estimated for names, because they are
    /// evicted with the inode of their directory.
    pub saved_misses: u64,
    /// Bytes of the records that these misses fetched.
    pub saved_bytes: u64,
}

/// More memory, for which [`RecordCounters`] estimate the saved misses.
const MORE_BYTES: u64 = 1 << 20;

impl RecordCounters {
    /// Counts the fetch of an evicted record of so many `bytes`. `distance`: bytes that were evicted since.
    pub(crate) fn count_returned(&mut self, distance: u64, bytes: usize) {
        if distance <= MORE_BYTES {
            self.saved_misses += 1;
            self.saved_bytes += bytes as u64;
        }
    }
}

impl std::ops::AddAssign for CacheCounters {
    fn add_assign(&mut self, other: Self) {
        self.inodes += other.inodes;
        self.names += other.names;
        self.bodies += other.bodies;
    }
}

impl std::ops::AddAssign for RecordCounters {
    fn add_assign(&mut self, other: Self) {
        self.lookups += other.lookups;
        self.misses += other.misses;
        self.evictions += other.evictions;
        self.saved_misses += other.saved_misses;
        self.saved_bytes += other.saved_bytes;
    }
}
