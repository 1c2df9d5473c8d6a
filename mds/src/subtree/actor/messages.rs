//! Messages to the actor of a subtree.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use actix::dev::ToEnvelope;
use actix::{Actor, Addr, Handler, Message};
use pando_cluster_map::ClusterMap;
use pando_mds_core::Namespace;
use pando_mds_core::api::Reads;
use pando_proto::mds::{
    Attach, CacheItem, Crossing, LeaseEvent, OpenFiles, Operation, OperationResult, Request, SynchronizeStep,
    SynchronizedSubtree, Target, lease_request, operation_result,
};
use pando_proto::osd::CommitResponse;
use pando_proto::{ClientId, Error, Ino, ShardId, SubtreeId};
use smallvec::SmallVec;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};

use super::job::Prepared;
use crate::ownership::Ownership;
use crate::results::not_served;
use crate::session::Connection;
use crate::subtree::borders::transactions::{Ending, TransactionEvent};
use crate::subtree::features::counting::CountingEvent;
use crate::subtree::features::fills::FillEvent;
use crate::subtree::inline::relief::ReliefEvent;
use crate::subtree::store::commits::SentCommit;
use crate::subtree::store::fetches::FetchResult;
use crate::trace::Stopwatch;

/// Sends a message that contains a channel for the reply, and waits for the reply.
pub(crate) async fn ask<A, M, T>(actor: &Addr<A>, message: impl FnOnce(oneshot::Sender<T>) -> M) -> Result<T, Error>
where
    A: Actor<Context: ToEnvelope<A, M>> + Handler<M>,
    M: Message<Result = ()> + Send + 'static,
{
    let (reply, answer) = oneshot::channel();
    actor.send(message(reply)).await.map_err(|_| not_served())?;
    answer.await.map_err(|_| not_served())
}

/// Requests of one frame of a connection.
pub(crate) struct Submit {
    pub connection: Arc<Connection>,
    /// The session has the answers to all requests with lower numbers (R9).
    pub lowest_unanswered: u64,
    pub requests: Vec<Request>,
    /// The waits of the frame since its arrival.
    pub stopwatch: Stopwatch,
}

/// A keep-alive of a session says that it has more answers than the actor knows of (R9).
pub(crate) struct KeptAlive(pub ClientId);

/// The first message of a lease stream. The actor refuses the stream by dropping `events`.
pub(crate) struct AttachHolder {
    pub client: ClientId,
    pub attach: Attach,
    pub events: mpsc::Sender<Result<LeaseEvent, tonic::Status>>,
    /// A rank that stops keeps its own lease until the actor has dropped this guard (R32).
    pub stop_guard: watch::Receiver<()>,
    pub time: Arc<crate::lease_time::LeaseTime>,
}

/// A later message of a lease stream.
pub(crate) struct HolderRequest {
    pub client: ClientId,
    /// The number of the stream.
    pub stream: u64,
    pub request: lease_request::Request,
    /// The memory of the log entries in the request (I8).
    pub memory: Option<OwnedSemaphorePermit>,
}

/// An operation that belongs to no session.
pub(crate) struct Call {
    pub operation: Operation,
    /// The identity of the caller, as in a session. `None` for the rank itself, and in a cluster without credentials.
    pub identity: Option<Arc<str>>,
    pub reply: oneshot::Sender<OperationResult>,
}

/// A step of a repair, from an administrator (R114).
pub(crate) struct Repair {
    pub step: Box<pando_proto::mds::repair_request::Step>,
    pub reply: oneshot::Sender<OperationResult>,
}

/// A newer cluster map.
pub(crate) struct MapChanged(pub Arc<ClusterMap>);

/// The subtree gets another owner, or the rank stops. The actor answers all waiting requests with the error, and ends.
pub(crate) struct Stop(pub Error);

/// Freezes the subtree. The reply is sent when everything that ran is durable.
pub(crate) struct Freeze {
    pub reply: oneshot::Sender<Result<(), Error>>,
    pub token: FreezeToken,
    /// The next owner continues the purges, so the subtree need not wait for them.
    pub purges_may_go_on: bool,
}

/// Asks for a silent session that may have unsent changes (R40).
pub(crate) struct FindSleepingWriter(pub oneshot::Sender<Option<ClientId>>);

/// Ends a freeze, if it has this token.
pub(crate) struct Thaw(pub FreezeToken);

/// Identity of a freeze. Clones are equal.
#[derive(Clone, Default)]
pub(crate) struct FreezeToken(Arc<AtomicBool>);

impl FreezeToken {
    /// The subtree stays frozen when the guard of the freeze is dropped.
    pub fn keep_frozen(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// The subtree thaws when the guard of the freeze is dropped.
    pub fn allow_thaw(&self) {
        self.0.store(false, Ordering::Relaxed);
    }

    pub fn stays_frozen(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// True if both are tokens of the same freeze.
    pub fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// Ends the actor of a frozen subtree, and returns its cache.
pub(crate) struct Release(pub oneshot::Sender<Released>);

/// The cache of a subtree at the end of an epoch.
pub(crate) struct Released {
    pub own: Ownership,
    pub namespace: Namespace,
    pub open_files: OpenFiles,
}

/// Asks a frozen subtree for its open files (R19).
pub(crate) struct ListOpenFiles(pub oneshot::Sender<OpenFiles>);

/// Finds the directory that a path names. The actor answers also while the subtree is frozen.
pub(crate) struct ResolveDirectory {
    pub target: Target,
    /// The other directories that are split off with it. The open inodes of all are found in one pass, and only if this is set.
    pub others: Option<BTreeSet<Ino>>,
    pub reply: oneshot::Sender<Result<DirectoryLocation, Error>>,
}

/// Asks for the directories that give other ranks these parts of the load.
pub(crate) struct ChooseDeal(pub Vec<f64>, pub oneshot::Sender<Vec<pando_mds_core::Piece>>);

/// Asks which of these directories will probably be removed soon.
pub(crate) struct FindShortLived(pub Vec<Ino>, pub oneshot::Sender<Vec<Ino>>);

/// A directory that may become a subtree.
#[derive(Clone, Debug)]
pub(crate) struct SplitPoint {
    pub ino: Ino,
    pub parent_dir: Ino,
    pub name: bytes::Bytes,
    pub path_hint: bytes::Bytes,
    /// The directories between the root and this one.
    pub above: Vec<Ino>,
    /// Child subtrees below the directory, which become children of the new subtree.
    pub adopted: Vec<SubtreeId>,
    /// The open inodes whose handles go to a new subtree, each with the root of that.
    pub open_inodes: BTreeMap<Ino, Ino>,
}

/// Subtree that contains a directory.
pub(crate) enum DirectoryLocation {
    /// This subtree. The directory can be split off.
    Here(SplitPoint),
    /// Another subtree, in which the search continues.
    Elsewhere(Crossing),
}

/// Asks for the next part of the cache.
pub(crate) struct Export(pub ExportStep, pub oneshot::Sender<Part>);

/// A part of the cache.
pub(crate) struct Part {
    /// `None` at the end of the step.
    pub items: Option<Vec<CacheItem>>,
    /// Changes that the next step will send.
    pub pending_changes: usize,
}

/// A step in the copy of a cache for a move (R12). Sizes are in bytes, and approximate.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ExportStep {
    /// A slice of the whole cache. The first one begins the copy, and decides whether it has the bodies of files.
    Slice { bytes: usize, has_bodies: bool },
    /// A slice of the changes since the last round began.
    Round(usize),
    /// A slice of the last changes. The subtree is frozen.
    Delta(usize),
    /// Only the number of pending changes.
    Look,
    /// The copy is given up.
    Cancel,
}

/// The memory of the rank is over budget: the actor checks what its cache may have.
pub(crate) struct CheckBudget;

/// Asks a frozen subtree whether its counting allows a merge (R96).
pub(crate) struct CheckCounted(pub oneshot::Sender<Result<(), Error>>);

/// Asks a frozen subtree for the stamp of its root. The answer is 0 unless the root is empty (R104).
pub(crate) struct CheckKept(pub oneshot::Sender<u32>);

/// A step of a cut (R105), or a request to settle (R108). The reply has the writers after a hold.
pub(crate) struct Synchronize {
    pub step: SynchronizeStep,
    /// The number of the cut.
    pub number: u32,
    pub part: SynchronizedSubtree,
    pub reply: oneshot::Sender<Result<Vec<ClientId>, Error>>,
}

/// Work outside the actor that has ended.
pub(crate) enum Event {
    Fetched(Vec<FetchResult>),
    Committed(SentCommit, Result<CommitResponse, Error>),
    /// Held commits may leave without a larger group.
    HoldTimeOver,
    Fenced(ShardId, Result<u64, Error>),
    Inos(ShardId, Result<(Ino, u64), Error>),
    Spilled(Ino, Result<(), Error>),
    Purged(Ino),
    /// Operations have waited long enough for a place in the queue of purges (R86).
    PurgeTimer,
    Usage(Result<pando_proto::mds::StatfsResponse, Error>),
    RoutesRaised(Result<SmallVec<SubtreeId, 2>, Error>),
    Merged(SubtreeId, Result<(), Error>),
    Transaction(TransactionEvent),
    /// The probe of a job has ended, and the split if there was one (R17).
    Probed(u64, Box<Ending>, Reads),
    /// The pause before a job is tried again is over.
    RetryJob(u64),
    /// The pause after a failed removal of an orphan is over.
    RetryOrphanRemovals,
    /// A check of the inline limits of child subtrees has ended; false if it has to be repeated.
    LimitsChecked(bool),
    /// The next check for leases that have ended is due.
    LeaseTimer,
    /// The turn of the leases on this directory has ended (R67).
    TurnOver(Ino),
    /// Reports that wait for earlier appends to this file have to run again (R60).
    AppendTimer(Ino),
    /// The rank has a map in which this session is fenced (R54).
    SessionFenced(ClientId),
    Relief(ReliefEvent),
    Counting(CountingEvent),
    /// The next report about the quota may follow (R97).
    QuotaReported,
    /// The answer of a job was read from the pool.
    PoolRead(u64, Box<Result<operation_result::Result, Error>>, Reads),
    /// The cut with this number has lasted too long, unless it has ended (R105).
    CutOverdue(u32),
    Fill(Ino, FillEvent),
    /// The work that a job needs before its operation has ended.
    Prepared(u64, Result<Prepared, Error>),
}
