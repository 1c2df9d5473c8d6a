//! Commands for transactions between subtrees.

use pando_proto::{Epoch, SubtreeId};

use crate::map::TransactionId;

/// Encoded form of a [`TransactionId`].
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct TransactionName {
    /// Subtree that coordinates the transaction.
    #[prost(uint64, tag = "1")]
    pub coordinator: u64,
    /// Epoch of the coordinator when the transaction began.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// Number that the coordinator uses once in that epoch.
    #[prost(uint64, tag = "3")]
    pub number: u64,
}

/// See [`Command::DecideTransaction`](super::Command::DecideTransaction).
#[derive(Clone, PartialEq, prost::Message)]
pub struct DecideTransaction {
    /// Transaction to decide.
    #[prost(message, optional, tag = "1")]
    pub id: Option<TransactionName>,
    /// Subtrees that take part, the coordinator included.
    #[prost(message, repeated, tag = "2")]
    pub participants: Vec<Participant>,
    /// Proposes to commit. The map does so only if all participants still have their epochs. Otherwise the command
    /// proposes to abort.
    #[prost(bool, tag = "3")]
    pub commit: bool,
    /// New name for the root directory of a subtree.
    #[prost(message, optional, tag = "4")]
    pub reparent: Option<Reparent>,
    /// Further subtrees whose root directory gets a new name: two roots can exchange their names.
    #[prost(message, repeated, tag = "5")]
    pub more: Vec<Reparent>,
}

impl DecideTransaction {
    /// All subtrees whose root directory gets a new name.
    pub fn reparents(&self) -> impl Iterator<Item = &Reparent> {
        self.reparent.iter().chain(&self.more)
    }
}

/// A subtree that takes part in a transaction.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Participant {
    /// Id of the subtree.
    #[prost(uint64, tag = "1")]
    pub subtree: u64,
    /// Epoch in which the subtree has prepared. Not used for an abort.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
}

/// A new name and parent for the root directory of a subtree.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Reparent {
    /// Subtree whose root directory gets the name.
    #[prost(uint64, tag = "1")]
    pub child: u64,
    /// Route version of the subtree. If the map has another one, the transaction is aborted.
    #[prost(uint64, tag = "2")]
    pub route: u64,
    /// Parent subtree so far. If the map has another one, the transaction is aborted.
    #[prost(uint64, tag = "3")]
    pub from: u64,
    /// New parent subtree.
    #[prost(uint64, tag = "4")]
    pub parent: u64,
    /// Directory in the new parent subtree that gets the name.
    #[prost(uint64, tag = "5")]
    pub parent_dir: u64,
    /// New name of the root directory.
    #[prost(bytes = "vec", tag = "6")]
    pub name: Vec<u8>,
}

/// See [`Command::FinishTransactions`](super::Command::FinishTransactions).
#[derive(Clone, PartialEq, prost::Message)]
pub struct FinishTransactions {
    /// Subtree that reports.
    #[prost(uint64, tag = "1")]
    pub subtree: u64,
    /// Transactions whose decisions the subtree has durably applied.
    #[prost(message, repeated, tag = "2")]
    pub transactions: Vec<TransactionName>,
    /// Epoch of the subtree; 0 if the sender does not know it.
    #[prost(uint64, tag = "3")]
    pub epoch: u64,
}

impl From<TransactionName> for TransactionId {
    fn from(name: TransactionName) -> Self {
        Self { coordinator: SubtreeId(name.coordinator), epoch: Epoch(name.epoch), number: name.number }
    }
}

impl From<TransactionId> for TransactionName {
    fn from(id: TransactionId) -> Self {
        Self { coordinator: id.coordinator.0, epoch: id.epoch.0, number: id.number }
    }
}
