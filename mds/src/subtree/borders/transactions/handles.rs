//! Ids of transactions, and open handles, as messages and records contain them.

use pando_cluster_map::TransactionId;
use pando_mds_core::cross_subtree::{HandleState, Holders};
use pando_proto::mds::{self, TransactionRecord};
use pando_proto::{ClientId, Epoch, SubtreeId};

/// The id of the transaction that a record belongs to.
pub(crate) fn id_of(record: &TransactionRecord) -> TransactionId {
    TransactionId { coordinator: SubtreeId(record.coordinator), epoch: Epoch(record.epoch), number: record.number }
}

/// Reads the open handles of an inode that another subtree transfers.
pub(super) fn holders_of(handles: Vec<mds::HandleState>, append: (u64, bool), silent: &[u64]) -> Holders {
    let handles = handles.into_iter().map(|handle| HandleState {
        client: ClientId(handle.client_id),
        handle: handle.handle,
        flags: handle.flags,
        granted: handle.granted,
        privileged: handle.privileged,
    });
    Holders { handles: handles.collect(), append, silent: silent.iter().copied().map(ClientId).collect() }
}

/// An open handle for the message to another subtree.
pub(super) fn handle_to_proto(handle: &HandleState) -> mds::HandleState {
    mds::HandleState {
        client_id: handle.client.0,
        handle: handle.handle,
        flags: handle.flags,
        granted: handle.granted,
        privileged: handle.privileged,
    }
}
