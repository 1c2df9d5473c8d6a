//! A transaction that has not ended (R18).

use pando_cluster_map::Decision;
use pando_mds_core::api::{BatchId, Reads};
use pando_mds_core::cross_subtree::{CrossSubtreeOp, Holders};
use pando_proto::mds::{PrepareResponse, TransactionRecord};
use pando_proto::{Epoch, Error, SubtreeId};
use smallvec::SmallVec;

use super::validated_prepare::PrepareReply;

/// A transaction that has not ended.
pub(super) struct OpenTransaction {
    pub record: TransactionRecord,
    /// Open handles of the inode that another subtree transfers to this one.
    pub holders: Holders,
    pub role: Role,
    /// Batches that the changes of the transaction depend on.
    pub reads: Reads,
    /// Batches with changes of a transferred inode that are not in all shards yet. The other subtree reads the inode
    /// from the pool, so it waits for them.
    pub unsettled: SmallVec<BatchId, 2>,
    pub decision: Option<Decision>,
    /// The error for the client, if the transaction is aborted for that reason.
    pub refusal: Option<Error>,
}

impl OpenTransaction {
    pub fn new(record: TransactionRecord, role: Role) -> Self {
        Self {
            record,
            holders: Holders::default(),
            role,
            reads: Reads::new(),
            unsettled: SmallVec::new(),
            decision: None,
            refusal: None,
        }
    }
}

// Few transactions are open at a time, and most are coordinators: a box would save nothing.
#[allow(clippy::large_enum_variant)]
pub(super) enum Role {
    /// The operation began in this subtree.
    Coordinator {
        /// Number of the job that waits for the outcome. Absent if the transaction is a step for another one.
        job: Option<u64>,
        op: Box<CrossSubtreeOp>,
        /// Epochs under which the participants have prepared.
        epochs: SmallVec<(SubtreeId, Epoch), 2>,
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
