//! Commands for transactions between subtrees.

use super::{Participant, TransactionName};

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
