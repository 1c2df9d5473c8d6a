//! Commits in flight, and the steps that follow when a batch is durable.

use std::collections::{BTreeMap, BTreeSet};

use pando_cluster_map::TransactionId;
use pando_mds_core::api::BatchId;
use pando_proto::mds::PurgeRecord;
use pando_proto::osd::CommitResponse;
use pando_proto::{ClientId, Error, Ino, OsdId, ShardId};

use super::commit_groups::CommitGroups;

/// The outcome of a commit.
pub(crate) struct Committed {
    pub shard: ShardId,
    pub batch: BatchId,
    /// The primary to which the commit was sent.
    pub osd: Option<OsdId>,
    pub outcome: Result<CommitResponse, Error>,
}

/// A step that follows when a batch is durable.
pub(super) enum OnDurable {
    /// Purge the objects of an inode.
    Purge(Ino, PurgeRecord),
    /// Write the objects of a file whose spill was announced (R24).
    Spill(Ino),
    /// Propose to the map to commit a transaction (R18).
    Decide(TransactionId),
    /// Tell the coordinator that this subtree is prepared (R18).
    Prepared(TransactionId),
    /// End the leases of a session whose stream with this number was removed (R40).
    LogClosed(ClientId, u64),
}

/// The commits of a subtree.
#[derive(Default)]
pub(super) struct Commits {
    /// The pipeline may have commits to send.
    is_due: bool,
    in_flight: usize,
    /// The commits in flight, by OSD.
    pub groups: CommitGroups,
    /// A timer runs that sends the held commits.
    pub has_hold_timer: bool,
    /// Batches that the pool refused for lack of space.
    refused: BTreeSet<BatchId>,
    on_durable: BTreeMap<BatchId, Vec<OnDurable>>,
}

impl Commits {
    /// The pipeline may have commits to send at the end of this turn.
    pub fn set_due(&mut self) {
        self.is_due = true;
    }

    /// Returns whether the pipeline may have commits to send, and resets that.
    pub fn take_due(&mut self) -> bool {
        std::mem::take(&mut self.is_due)
    }

    /// Counts a commit that was sent.
    pub fn sent(&mut self, osd: Option<OsdId>) {
        self.in_flight += 1;
        self.groups.sent(osd);
    }

    /// Counts a commit that has an outcome.
    pub fn ended(&mut self, osd: Option<OsdId>) {
        self.groups.ended(osd);
        self.in_flight = self.in_flight.saturating_sub(1);
        self.is_due = true;
    }

    /// Gives up the commits in flight: their outcomes are of no use any more.
    pub fn abandon(&mut self) {
        self.in_flight = 0;
    }

    /// True if commits have no outcome yet.
    pub fn are_in_flight(&self) -> bool {
        self.in_flight > 0
    }

    /// Notes that the pool refused a batch for lack of space.
    pub fn refuse(&mut self, batch: BatchId) {
        self.refused.insert(batch);
    }

    /// Batches that the pool refused for lack of space.
    pub fn refused(&self) -> &BTreeSet<BatchId> {
        &self.refused
    }

    /// Adds a step that follows when a batch is durable.
    pub fn when_durable(&mut self, batch: BatchId, step: OnDurable) {
        self.on_durable.entry(batch).or_default().push(step);
    }

    /// Takes the steps that follow now that a batch is durable.
    pub fn take_steps(&mut self, batch: BatchId) -> Vec<OnDurable> {
        self.on_durable.remove(&batch).unwrap_or_default()
    }
}
