//! Events of the transactions, and their effects.

use pando_cluster_map::{Decision, TransactionId};
use pando_mds_core::api::{BatchId, Reads};
use pando_proto::mds::{Completed, Crossing, OperationResult, TransactionRecord};
use pando_proto::mon::DecideTransactionRequest;
use pando_proto::{Error, SubtreeId};
use smallvec::SmallVec;

use super::prepare_round::RoundOutcome;

/// An event that continues transactions.
pub enum TransactionEvent {
    /// The actor has started after a takeover.
    Resume,
    /// The other subtrees have answered the prepare requests.
    Prepared(TransactionId, Box<RoundOutcome>),
    /// The `x/` record of the transaction is durable.
    Stored(TransactionId),
    /// The map has decided, and the subtrees that apply the decision first have done so.
    Decided(TransactionId, Decision),
    /// The batch is in all its shards.
    Settled(BatchId),
    /// A turn of the actor has ended.
    TurnEnded,
    /// The map knows that these transactions have ended here.
    Reported(Vec<TransactionId>),
}

/// The end of the operation for which a transaction or a probe has begun.
#[derive(Debug, PartialEq)]
pub enum Ending {
    /// The operation has changed nothing, and is tried again after a pause.
    Retry,
    /// Both names belong to one inode, so the operation succeeds without a change.
    Unchanged(Box<OperationResult>),
    /// The operation is refused.
    Refused(Error),
    /// The path of the new name continues in another subtree.
    Elsewhere(Box<Crossing>),
    /// The batch has the last part of the operation, with the `q/` record of the request if it has one.
    Committed(Box<OperationResult>, BatchId, Option<Completed>),
}

/// Work of the actor that follows from an event.
#[derive(Debug)]
pub enum TransactionEffect {
    /// Lock the names and inodes of a record, which may have grown.
    Lock(TransactionRecord),
    /// Unlock them, and wake the operations that wait. The flag says whether the transaction was committed.
    Unlock(TransactionRecord, bool),
    /// Ask the participants to prepare, and report [`TransactionEvent::Prepared`].
    Prepare(TransactionId),
    /// Commit the record after these batches, and report [`TransactionEvent::Stored`].
    Store(TransactionId, TransactionRecord, Reads),
    /// Propose a decision, and report [`TransactionEvent::Decided`]. After a commit, these participants have to apply it
    /// first.
    Propose(TransactionId, DecideTransactionRequest, SmallVec<SubtreeId, 2>),
    /// Wait for the decision, and report [`TransactionEvent::Decided`]. The request aborts the transaction if none comes.
    AwaitDecision(TransactionId, DecideTransactionRequest),
    /// Queue a job that applies the decision.
    Apply(TransactionId),
    /// Forget the inodes that a committed transaction has given to another subtree.
    FinishTransfer(TransactionRecord),
    /// Answer the parked job with this number, when the batches are durable.
    EndJob(u64, Ending, Reads),
    /// Remember the result of a request that an earlier owner has begun. The batch has its `q/` record (R9).
    Adopt(Completed, BatchId),
    /// Tell the map that these transactions have ended here, and report [`TransactionEvent::Reported`].
    Report(Vec<TransactionId>),
}
