//! Changes on their way into the commits, and the effects of the commits (R2 to R7).

use pando_mds_core::api::{BatchId, Change, FollowUp, Reads};
use pando_mds_core::records::Key;
use pando_proto::ShardId;
use pando_proto::mds::{Completed, OperationResult};

use crate::ownership::Ownership;
use crate::results::{encode_remembered, error_result, is_error};
use crate::subtree::actor::Subtree;
use crate::subtree::actor::job::{Job, ReplyTo};
use crate::subtree::actor::messages::Event;
use crate::subtree::actor::replies::Remember;
use crate::subtree::borders::transactions::TransactionEvent;
use crate::subtree::files::purges::PurgeEvent;
use crate::subtree::inline::spills::SpillEvent;
use crate::subtree::leases::LeaseEvent;
use crate::subtree::store::commits::{CommitEffect, OnDurable};
use crate::subtree::store::space::Space;
use crate::takeover::{also_fenced, raise_all};

impl Subtree {
    /// Adds the change of an operation to a batch. The reply waits until the batch is durable (I2).
    pub(in crate::subtree) fn commit_change(
        &mut self,
        job: Job,
        result: OperationResult,
        reads: Reads,
        change: Change,
    ) {
        let is_from_session = matches!(job.to, ReplyTo::Stream(_)) && !is_error(&result);
        let encoded = is_from_session.then(|| encode_remembered(&result));
        if change.writes.is_empty() {
            // The change concerns only open handles, which are in memory. The result is remembered in memory too, so
            // that a copy of the request does not run.
            self.namespace.commit_memory(change);
            let remember = encoded.map(|result| Remember { result, reference: None });
            return self.reply_when_durable(job, result, reads, remember);
        }
        let may_use_reserve = match self.space().admit(&job.work, &change, &self.namespace) {
            Ok(may_use_reserve) => may_use_reserve,
            Err(error) => {
                return self.reply_when_durable(job, error_result(&self.view.with_origin(error)), reads, None);
            }
        };
        let completed =
            encoded.clone().map(|result| Completed { client_id: job.client.0, request: job.request, result });
        let after_truncate =
            change.follow_up.iter().rev().find_map(|FollowUp::Purge(ino, record)| (record.from > 0).then_some(*ino));
        let new_ino = change.new_ino();
        let batch = self.admit(change, &reads, completed);
        if may_use_reserve {
            self.commits.allow_reserve(batch);
        }
        if let Some(ino) = new_ino {
            self.fill_shard.count_inodes(1);
            self.refill_inos(ino.shard());
        }
        let reference = Some(self.commits.completed_in(batch));
        let remember = encoded.map(|result| Remember { result, reference });
        self.reply_when_change_durable(job, result, batch, remember, after_truncate);
    }

    pub(in crate::subtree) fn space(&self) -> Space<'_> {
        Space { full_pgs: &self.deps.full_pgs, map: &self.view.map }
    }

    /// Adds a change to a batch, and applies it to the state in memory. Its purges follow when the batch is durable.
    pub(in crate::subtree) fn admit(
        &mut self,
        mut change: Change,
        reads: &[BatchId],
        completed: Option<Completed>,
    ) -> BatchId {
        let batch = self.commits.admit(&change.writes, reads, completed);
        self.purge_when_durable(batch, &mut change);
        self.space().note_deletes(&change);
        self.cuts.writers.note_change(&change, self.view.map.epoch);
        self.namespace.commit(change, batch);
        batch
    }

    /// Adds a change that no client asked for. Such a change builds only on earlier changes of the same file.
    /// Returns `None` if the change concerns only the memory.
    pub(in crate::subtree) fn admit_internal(&mut self, change: Change) -> Option<BatchId> {
        if change.writes.is_empty() {
            self.namespace.commit_memory(change);
            return None;
        }
        let reads = self.namespace.batches_before(&change);
        Some(self.admit(change, &reads, None))
    }

    /// Carries out the effects of an event of the commits.
    pub(in crate::subtree) fn apply_commit_effects(&mut self, effects: impl IntoIterator<Item = CommitEffect>) {
        for effect in effects {
            match effect {
                CommitEffect::Send(sent, mut request) => {
                    // R96: the first commit of a batch stores its changes of the usage.
                    let Ownership { subtree, epoch, .. } = self.own;
                    let key = || Key::UsageChanges(ShardId(request.shard as u16), subtree, epoch, request.batch);
                    let changes = self.namespace.ledger_mut().seal(BatchId(request.batch), key);
                    request.puts.extend(changes);
                    let committing = self.deps.backends.records.commit(request);
                    self.tasks.spawn(async move { Event::Committed(sent, committing.await) });
                }
                CommitEffect::Hold(time) => self.tasks.spawn_timer(time, Event::HoldTimeOver),
                CommitEffect::RaiseFence(shard) => {
                    let others = also_fenced(&self.view.map, self.own);
                    let raising = raise_all(&*self.deps.backends.records, shard, self.own, &others);
                    self.tasks.spawn(async move { Event::Fenced(shard, raising.await.map(|fence| fence.fence_epoch)) });
                }
                CommitEffect::Settled(batch) => {
                    self.namespace.durable(batch);
                    // R8: a fetch of a step that has failed may have read a record from before this batch.
                    if self.counting.batch_settled(batch) && !self.fetches.has_usage_records() {
                        self.namespace.ledger_mut().trim();
                    }
                    self.pool_reads.resume(self.commits.unsettled().map(|(oldest, _)| oldest));
                    self.drive_transactions(TransactionEvent::Settled(batch));
                }
                CommitEffect::Durable(batch, steps) => {
                    self.replies.batch_is_durable(batch, &mut self.dedup, &mut self.commits);
                    for step in steps {
                        self.continue_after_commit(step);
                    }
                }
                CommitEffect::Stop(error) => self.stop(error),
                CommitEffect::Reload(error) => self.reload(error),
            }
        }
    }

    fn continue_after_commit(&mut self, step: OnDurable) {
        match step {
            OnDurable::Purge(ino, record) => {
                let is_blocked = self.namespace.is_blocked(ino);
                self.drive_purges(PurgeEvent::Durable { ino, record, is_blocked });
            }
            OnDurable::Spill(ino) => self.drive_spills(SpillEvent::IntentDurable(ino)),
            OnDurable::Transaction(id) => self.drive_transactions(TransactionEvent::Stored(id)),
            OnDurable::LogClosed(client, stream) => self.drive_leases(LeaseEvent::LogClosed(client, stream)),
        }
    }
}
