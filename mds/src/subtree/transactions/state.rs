//! Transactions in which a subtree takes part (R18).

use std::collections::{BTreeMap, BTreeSet};

use pando_cluster_map::{ClusterMap, Decision, TransactionId};
use pando_mds_core::api::{BatchId, Reads};
use pando_mds_core::cross_subtree::{CrossSubtreeOp, Holders};
use pando_proto::mds::{Crossing, PrepareResponse, TransactionRecord};
use pando_proto::{Epoch, Error, SubtreeId};
use smallvec::SmallVec;

use super::finished::FinishedTransactions;
use super::prepare_round::RoundOutcome;
use super::validated_prepare::PrepareReply;

/// Transactions of one subtree at once (I8).
pub(super) const MAX_OPEN: usize = 1024;

/// A step of a transaction that has ended.
pub(crate) enum Step {
    /// The other subtrees have answered the prepare requests.
    Prepared(Box<RoundOutcome>),
    /// The map has decided, and the subtrees that apply the decision first have done so.
    Decided(Decision),
}

/// Why a directory did not become a subtree.
pub(crate) enum SplitFailure {
    /// Both names belong to one inode, so the operation succeeds without a change.
    Unchanged(Box<pando_proto::mds::OperationResult>),
    /// The operation is refused.
    Refused(Error),
    /// The new name is in another subtree.
    Elsewhere(Box<Crossing>),
}

/// A transaction that has not ended.
pub(in crate::subtree) struct OpenTransaction {
    pub record: TransactionRecord,
    /// Open handles of the inode that another subtree transfers to this one.
    pub holders: Holders,
    pub role: Role,
    /// Batches that the changes of the transaction depend on.
    pub reads: Reads,
    /// Batches with changes of a transferred inode that are not in all shards yet. The other subtree reads the inode
    /// from the pool, so it waits for them.
    pub unsettled: SmallVec<[BatchId; 2]>,
    pub decision: Option<Decision>,
    /// The error for the client, if the transaction is aborted for that reason.
    pub refusal: Option<Error>,
}

impl OpenTransaction {
    pub fn new(record: TransactionRecord, role: Role) -> Self {
        let (holders, reads, unsettled) = (Holders::default(), Reads::new(), SmallVec::new());
        Self { record, holders, role, reads, unsettled, decision: None, refusal: None }
    }
}

// Few transactions are open at a time, and most are coordinators: a box would save nothing.
#[allow(clippy::large_enum_variant)]
pub(in crate::subtree) enum Role {
    /// The operation began in this subtree.
    Coordinator {
        /// Number of the job that waits for the outcome. Absent if the transaction is a step for another one.
        job: Option<u64>,
        op: Box<CrossSubtreeOp>,
        /// Epochs under which the participants have prepared.
        epochs: SmallVec<[(SubtreeId, Epoch); 2]>,
    },
    /// Another subtree has asked this one to prepare.
    Participant {
        /// Callers that wait until this subtree is prepared.
        replies: Vec<PrepareReply>,
        response: Box<PrepareResponse>,
        is_prepared: bool,
    },
    /// The takeover found the transaction in the pool.
    Found,
}

/// All transactions of a subtree.
#[derive(Default)]
pub(in crate::subtree) struct Transactions {
    pub(super) open: BTreeMap<TransactionId, OpenTransaction>,
    /// Number of transactions that the takeover found and that have not ended. Until they have, nothing else runs.
    pub(super) recovering: usize,
    /// Transactions that end when a batch is in all shards.
    pub(super) ending: BTreeMap<BatchId, Vec<TransactionId>>,
    /// Ended transactions that the map has not heard of yet.
    pub(super) unreported: BTreeSet<TransactionId>,
    pub(super) finished: FinishedTransactions,
    /// A report to the map is in flight.
    pub(super) is_reporting: bool,
    /// Number of tries of each job that met locks of other transactions.
    pub(super) tries: BTreeMap<u64, u32>,
    /// The inode of the root may have another name than the map says.
    pub(super) is_root_name_due: bool,
}

impl Transactions {
    /// True if the subtree must not be frozen now.
    pub fn is_busy(&self) -> bool {
        !self.open.is_empty() || self.is_root_name_due
    }

    /// True if transactions from before the takeover have to end before anything else runs.
    pub fn is_recovering(&self) -> bool {
        self.recovering > 0
    }

    /// Forgets finished transactions of coordinators that no longer exist (I8).
    pub fn forget_coordinators(&mut self, map: &ClusterMap) {
        self.finished.retain_coordinators(|coordinator| map.subtrees.contains_key(&coordinator));
    }

    /// Forgets how often a job was tried.
    pub fn forget_tries(&mut self, job: u64) {
        if !self.tries.is_empty() {
            self.tries.remove(&job);
        }
    }
}
