//! Index of the `q/` records, with the number of their requests that may still be repeated (R9).

use pando_proto::{Epoch, ShardId, SubtreeId};
use rustc_hash::FxHashMap;

use crate::api::BatchId;

/// Key of a `q/` record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CompletedRef {
    /// The subtree of the batch: this one, or one that was merged into it.
    pub subtree: SubtreeId,
    /// The epoch of the batch.
    pub epoch: Epoch,
    /// The number of the batch.
    pub batch: BatchId,
}

#[derive(Debug)]
struct State {
    /// The shard in which the record is durable; `None` until then.
    shard: Option<ShardId>,
    live: u32,
}

/// Looked up only, never iterated.
#[derive(Debug, Default)]
pub(super) struct CompletedIndex(FxHashMap<CompletedRef, State>);

impl CompletedIndex {
    /// Adds a request to a record that is not durable yet.
    pub fn add(&mut self, reference: CompletedRef) {
        self.0.entry(reference).or_insert(State { shard: None, live: 0 }).live += 1;
    }

    /// Adds a durable record of an earlier owner.
    pub fn adopt(&mut self, reference: CompletedRef, shard: ShardId, live: u32) {
        self.0.insert(reference, State { shard: Some(shard), live });
    }

    /// Marks a record as durable in a shard. Returns its shard if the record can be deleted at once.
    pub fn durable(&mut self, reference: CompletedRef, shard: ShardId) -> Option<ShardId> {
        self.0.get_mut(&reference)?.shard = Some(shard);
        self.take_if_unused(reference)
    }

    /// Removes one request. Returns the shard of the record if the record can be deleted now. That is never the case
    /// before the record is durable, because the delete would come before the write.
    pub fn forget(&mut self, reference: CompletedRef) -> Option<ShardId> {
        let state = self.0.get_mut(&reference)?;
        state.live = state.live.saturating_sub(1);
        self.take_if_unused(reference)
    }

    fn take_if_unused(&mut self, reference: CompletedRef) -> Option<ShardId> {
        let state = self.0.get(&reference)?;
        let shard = state.shard.filter(|_| state.live == 0)?;
        self.0.remove(&reference);
        Some(shard)
    }
}
