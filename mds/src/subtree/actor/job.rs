//! Jobs: operations that the actor has accepted, and that have no outcome yet.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use pando_cluster_map::TransactionId;
use pando_mds_core::snapshots::Filling;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{Acquire, InodeRecord, Operation, OperationResult, PrepareResponse, Target};
use pando_proto::{ClientId, Epoch, Error, Ino, SubtreeId};
use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::messages::DirectoryLocation;
use crate::permit::Permit;
use crate::session::Connection;
use crate::subtree::borders::transactions::ValidatedPrepare;
use crate::trace::{Stopwatch, Trace};

/// The task of a job.
#[derive(Debug)]
pub(in crate::subtree) enum Work {
    Operation(Operation),
    /// Remove an orphan: an unlinked inode that nobody has open.
    RemoveOrphan(Ino),
    /// Change the inode of a file that has lost a writer (R110).
    SettleWrites(Ino),
    /// Move the body of a file, if it lies on an overfull disk (R83).
    MoveBody(Ino),
    /// Find the directory that a path names.
    ResolveDirectory(Target, Option<std::collections::BTreeSet<Ino>>),
    /// Check and prepare the part that this subtree has in a transaction (R18).
    Prepare(Box<ValidatedPrepare>),
    /// Apply the decision about a transaction (R18).
    ApplyDecision(TransactionId),
    /// Store the name that the root has in the map in the root's inode (R15).
    RenameRoot,
    /// Compare the inline limits that child subtrees inherit with those in the map.
    CheckInheritedLimits,
    /// Make a step of the counting of usage (R96).
    CountUsage,
    /// Answer a request for a lease, on the lease stream with this number (R28).
    Acquire(u64, Acquire),
    /// Run the next entry of the session's log (R38).
    RunLog,
    /// Commit a slice of a cloned directory (R106).
    Fill(Box<Filling>),
    /// Make a step of a repair (R114).
    Repair(Box<pando_proto::mds::repair_request::Step>),
}

impl Work {
    /// Returns the operation of an ordinary request.
    pub fn op(&self) -> Option<&Op> {
        if let Self::Operation(Operation { op }) = self { op.as_ref() } else { None }
    }

    /// Returns true if root asks for the reserve of a full cluster (I9).
    pub fn asks_for_reserve(&self) -> bool {
        self.op().and_then(Op::root_caller).is_some_and(|caller| caller.uses_reserve)
    }
}

/// The result of the work that some operations need before they run.
#[derive(Clone, Debug)]
pub(crate) enum Prepared {
    /// The source of a clone, from the snapshot with this number (R106).
    Source(Arc<InodeRecord>, u32),
    /// A content that was lent under the map with this epoch (R109).
    Lent(Arc<InodeRecord>, Epoch),
    /// No OSD accepts the earlier tokens of writers any more (R109).
    Fenced,
}

/// The receiver of a reply.
pub(in crate::subtree) enum ReplyTo {
    Stream(Arc<Connection>),
    Unary(oneshot::Sender<OperationResult>),
    Finder(oneshot::Sender<Result<DirectoryLocation, Error>>),
    Preparer(oneshot::Sender<Result<PrepareResponse, Error>>),
    Nobody,
}

/// An operation without an outcome.
pub(in crate::subtree) struct Job {
    /// Number by which a fetch, a timer or a transaction resumes the job.
    pub id: u64,
    pub work: Work,
    pub client: ClientId,
    /// The identity of a client that calls without a session.
    pub identity: Option<Arc<str>>,
    /// The limits under which the job ran last. `None` if it may do everything.
    pub permit: Option<Rc<Permit>>,
    /// Number of the request within the session. 0 if the job belongs to no session.
    pub request: u64,
    pub to: ReplyTo,
    /// Number of times that the job has waited for records. Above 0, records are pinned for the job.
    pub fetch_rounds: u32,
    /// The dedup table has the request as running.
    pub is_tracked: bool,
    /// A copy of the request may have run since the dedup table was asked (I4).
    pub maybe_duplicate: bool,
    /// Epoch of a map that contains the session (R9).
    pub session_live_at: Epoch,
    /// Bytes of data in the request.
    pub bytes: usize,
    /// Versions of the routes that the client used for the two targets (R16). 0 means that the client used no route.
    pub route_versions: [u64; 2],
    /// The client takes a route into a snapshot in place of the answer (R107).
    pub wants_snapshot_route: bool,
    /// The subtree to which the second route leads.
    pub second_subtree: SubtreeId,
    /// The subtree that the request names: this one, or a subtree that was merged into this one.
    pub addressed_subtree: u64,
    /// Subtrees whose route versions were raised for this operation (R16).
    pub raised_routes: SmallVec<SubtreeId, 2>,
    /// The time at which the job began to wait for earlier appends (R60).
    pub awaits_appends_since: Option<Duration>,
    /// The job has waited for a place in the queue of purges, and does not wait again (R86).
    pub has_place_for_purge: bool,
    /// The result of the work before the operation, if that is done.
    pub prepared: Option<Prepared>,
    /// The waits of the request since its arrival at this rank.
    pub stopwatch: Stopwatch,
}

impl Job {
    /// Returns the trace of the job, if it is an ordinary request.
    pub fn trace(&self, result: &OperationResult) -> Option<Trace> {
        let Work::Operation(operation) = &self.work else { return None };
        Some(Trace::of_operation(self.client, self.stopwatch, operation, result))
    }

    /// Returns the inode whose locks the job changes or tests.
    pub fn locked_inode(&self) -> Option<Ino> {
        let Work::Operation(Operation { op: Some(Op::Lock(request)) }) = &self.work else { return None };
        request.target.as_ref().map(|target| Ino(target.base))
    }

    /// True if the job may create an inode, or write a body.
    pub fn may_write_files(&self) -> bool {
        match &self.work {
            Work::Operation(operation) => !operation.is_read(),
            Work::RunLog | Work::MoveBody(_) | Work::Fill(_) => true,
            _ => false,
        }
    }

    /// True if the job may contain a size report (R23).
    pub fn reports_size(&self) -> bool {
        matches!(self.work, Work::Operation(Operation { op: Some(Op::ReportSize(_) | Op::Close(_)) }))
    }

    /// True if the job applies a decision of the map. Such a job is never refused.
    pub fn must_complete(&self) -> bool {
        matches!(self.work, Work::ApplyDecision(_) | Work::RenameRoot)
    }
}

impl ReplyTo {
    /// True if the client reads replies more slowly than it sends requests.
    pub fn is_congested(&self) -> bool {
        matches!(self, Self::Stream(connection) if connection.is_congested())
    }
}
