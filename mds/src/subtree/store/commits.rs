//! Commits: changes become batches, batches are sent to the shards, and later steps follow when they are durable (R2 to
//! R7).
//!
//! [`Commits`] takes changes and the answers of the pool, and returns the effects that the actor has to carry out.

mod groups;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_cluster_map::{ClusterMap, Pg, TransactionId};
use pando_mds_core::api::{BatchId, FollowUp, Write};
use pando_mds_core::pipeline::{CompletedRef, Pipeline};
use pando_proto::mds::{Completed, PurgeRecord};
use pando_proto::osd::{CommitOutcome, CommitRequest, CommitResponse};
use pando_proto::{ClientId, Error, Ino, OsdId, Reason, ShardId};
use smallvec::SmallVec;

use self::groups::{CommitGroups, MAX_HOLD_TIME};
use crate::ownership::Ownership;
use crate::results::not_owner;

/// A commit that was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SentCommit {
    shard: ShardId,
    batch: BatchId,
    /// The primary to which the commit was sent.
    osd: Option<OsdId>,
}

/// A step that follows when a batch is durable.
#[derive(Debug, PartialEq)]
pub(in crate::subtree) enum OnDurable {
    /// Purge the objects of an inode.
    Purge(Ino, PurgeRecord),
    /// Write the objects of a file whose spill was announced (R24).
    Spill(Ino),
    /// Continue a transaction whose record is stored (R18).
    Transaction(TransactionId),
    /// End the leases of a session whose stream with this number was removed (R40).
    LogClosed(ClientId, u64),
}

/// Work of the actor that follows from an event of the commits.
#[derive(Debug)]
pub(in crate::subtree) enum CommitEffect {
    /// Send a commit, and pass its outcome to [`Commits::committed`].
    Send(SentCommit, CommitRequest),
    /// Call [`Commits::hold_time_over`] after this time.
    Hold(Duration),
    /// Raise the fence of a shard, and pass the outcome to [`Commits::fence_raised`] (R3).
    RaiseFence(ShardId),
    /// The batch is in all its shards, so its records may be evicted (R8).
    Settled(BatchId),
    /// The batch cannot be lost any more. Its replies may leave, and these steps follow (I2).
    Durable(BatchId, Vec<OnDurable>),
    /// The subtree has another owner (R7).
    Stop(Error),
    /// The pool has refused a batch, so the subtree has to be opened again (R7).
    Reload(Error),
}

/// The effects of one event, in the order in which they have to be carried out.
pub(in crate::subtree) type CommitEffects = SmallVec<CommitEffect, 2>;

/// The commits of a subtree.
pub(in crate::subtree) struct Commits {
    own: Ownership,
    /// The batches and their order.
    pipeline: Pipeline,
    /// The pipeline may have commits to send.
    is_due: bool,
    in_flight: usize,
    /// The commits in flight, by OSD.
    groups: CommitGroups,
    /// A timer runs that sends the held commits.
    has_hold_timer: bool,
    /// Batches that the pool refused for lack of space.
    refused: BTreeSet<BatchId>,
    on_durable: BTreeMap<BatchId, Vec<OnDurable>>,
}

impl Commits {
    pub fn new(own: Ownership, pipeline: Pipeline) -> Self {
        Self {
            own,
            pipeline,
            is_due: false,
            in_flight: 0,
            groups: CommitGroups::default(),
            has_hold_timer: false,
            refused: BTreeSet::new(),
            on_durable: BTreeMap::new(),
        }
    }

    /// Adds writes to a batch that depends on `reads`, together with the result of their request.
    pub fn admit(&mut self, writes: &[Write], reads: &[BatchId], completed: Option<Completed>) -> BatchId {
        self.is_due = true;
        self.pipeline.admit(writes, reads, completed)
    }

    /// Adds writes to a batch that does not become durable before `previous` (R38).
    pub fn admit_after(&mut self, previous: Option<BatchId>, writes: &[Write], reads: &[BatchId]) -> BatchId {
        self.is_due = true;
        self.pipeline.admit_after(previous, writes, reads)
    }

    /// Returns the oldest and the newest batch that is not in all its shards yet.
    pub fn unsettled(&self) -> Option<(BatchId, BatchId)> {
        self.pipeline.unsettled()
    }

    /// Lets a batch use the reserve of a full disk (I9).
    pub fn allow_reserve(&mut self, batch: BatchId) {
        self.pipeline.allow_reserve(batch);
    }

    /// Returns the reference to the `q/` record of a batch.
    pub fn completed_in(&self, batch: BatchId) -> CompletedRef {
        CompletedRef { subtree: self.own.subtree, epoch: self.own.epoch, batch }
    }

    /// Notes that nobody repeats one of the requests in a `q/` record any more (R9).
    pub fn forget(&mut self, reference: CompletedRef) {
        self.pipeline.forget(reference);
    }

    /// Adds a step that follows when a batch is durable.
    pub fn when_durable(&mut self, batch: BatchId, step: OnDurable) {
        self.on_durable.entry(batch).or_default().push(step);
    }

    /// Adds the purges of a change as steps of its batch.
    pub fn purge_when_durable(&mut self, batch: BatchId, purges: impl IntoIterator<Item = FollowUp>) {
        for FollowUp::Purge(ino, record) in purges {
            self.when_durable(batch, OnDurable::Purge(ino, record));
        }
    }

    /// Returns true if a shard may be read. Otherwise its fence is raised at the end of the turn (R3).
    pub fn require_fence(&mut self, shard: ShardId) -> bool {
        let is_fenced = self.pipeline.is_fenced(shard);
        if !is_fenced {
            self.pipeline.add_shard(shard);
        }
        is_fenced
    }

    /// Ends a turn: returns the commits that may leave now (R6), and the fences that are missing.
    #[must_use]
    pub fn flush(&mut self, map: &ClusterMap, now: impl FnOnce() -> Duration) -> CommitEffects {
        let mut effects = CommitEffects::new();
        let mut ready: SmallVec<ShardId, 16> = SmallVec::new();
        if std::mem::take(&mut self.is_due) {
            ready.extend(self.pipeline.ready_shards());
        }
        if !ready.is_empty() {
            if self.groups.may_leave(ready.len(), now()) {
                effects.extend(ready.into_iter().filter_map(|shard| self.send(shard, map)));
            } else if !std::mem::replace(&mut self.has_hold_timer, true) {
                effects.push(CommitEffect::Hold(MAX_HOLD_TIME));
            }
        }
        effects.extend(self.pipeline.take_missing_fences().into_iter().map(CommitEffect::RaiseFence));
        effects
    }

    /// Takes the next commit of a shard, for the primary of its placement group.
    fn send(&mut self, shard: ShardId, map: &ClusterMap) -> Option<CommitEffect> {
        let commit = self.pipeline.next_commit(shard)?;
        let osd = map.pgs.get(&map.pg_of_shard(shard)).and_then(Pg::primary);
        self.in_flight += 1;
        self.groups.sent(osd);
        let request = CommitRequest {
            shard: shard.0.into(),
            subtree: self.own.subtree.0,
            epoch: self.own.epoch.0,
            batch: commit.batch.0,
            puts: commit.puts,
            deletes: commit.deletes,
            map_epoch: map.epoch.0,
            uses_reserve: commit.uses_reserve,
        };
        Some(CommitEffect::Send(SentCommit { shard, batch: commit.batch, osd }, request))
    }

    /// Lets the next flush check again whether held commits may leave.
    pub fn hold_time_over(&mut self) {
        self.has_hold_timer = false;
        self.is_due = true;
    }

    /// Handles the outcome of a request to raise the fence of a shard: the epoch of the fence.
    #[must_use]
    pub fn fence_raised(&mut self, shard: ShardId, fence: Result<u64, Error>) -> Option<CommitEffect> {
        match fence {
            Ok(epoch) if epoch > self.own.epoch.0 => Some(CommitEffect::Stop(not_owner(epoch))),
            Ok(_) => {
                self.pipeline.fence_raised(shard);
                self.is_due = true;
                None
            }
            Err(error) => Some(CommitEffect::Reload(error)),
        }
    }

    /// Handles the outcome of a commit.
    #[must_use]
    pub fn committed(&mut self, sent: SentCommit, outcome: Result<CommitResponse, Error>) -> CommitEffects {
        let SentCommit { shard, batch, osd } = sent;
        self.groups.ended(osd);
        self.in_flight = self.in_flight.saturating_sub(1);
        self.is_due = true;
        let mut effects = CommitEffects::new();
        match outcome {
            Err(error) => {
                // The clients of a batch with deletes repeat their requests. The next actor accepts only the deletes.
                if error.reason == Reason::NoSpace && !self.pipeline.frees_space(batch) {
                    self.refused.insert(batch);
                }
                effects.push(CommitEffect::Reload(error));
            }
            Ok(response) if response.outcome() != CommitOutcome::Done => {
                effects.push(CommitEffect::Stop(not_owner(response.fence_epoch)));
            }
            Ok(_) => {
                let progress = self.pipeline.committed(shard, batch);
                if let Some(batch) = progress.settled {
                    effects.push(CommitEffect::Settled(batch));
                }
                if let Some(batch) = progress.durable {
                    effects.push(CommitEffect::Durable(batch, self.on_durable.remove(&batch).unwrap_or_default()));
                }
            }
        }
        effects
    }

    /// Gives up the commits in flight: their outcomes are of no use any more.
    pub fn abandon(&mut self) {
        self.in_flight = 0;
    }

    /// True if commits have no outcome yet.
    pub fn are_in_flight(&self) -> bool {
        self.in_flight > 0
    }

    /// True if everything that was admitted is in all its shards.
    pub fn are_drained(&self) -> bool {
        !self.are_in_flight() && self.pipeline.is_idle()
    }

    /// Returns one of these batches that can still be lost.
    pub fn first_undurable(&self, batches: &[BatchId]) -> Option<BatchId> {
        self.pipeline.first_undurable(batches)
    }

    /// True if none of these batches can be lost any more.
    pub fn are_durable(&self, batches: &[BatchId]) -> bool {
        self.first_undurable(batches).is_none()
    }

    /// Bytes of the batches that are not in all their shards.
    pub fn pending_bytes(&self) -> usize {
        self.pipeline.pending_bytes()
    }

    /// Batches that the pool refused for lack of space.
    pub fn refused(&self) -> &BTreeSet<BatchId> {
        &self.refused
    }
}

#[cfg(test)]
mod tests;
