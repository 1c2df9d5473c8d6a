//! Changes on their way into the commits, and the effects of the commits (R2 to R7).

use pando_mds_core::api::{BatchId, Change, FollowUp, Reads};
use pando_proto::Error;
use pando_proto::generation::vintage_of;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{Completed, Operation, OperationResult};

use crate::results::{encode_remembered, error_result, is_error};
use crate::subtree::actor::Subtree;
use crate::subtree::commits::{CommitEffect, OnDurable};
use crate::subtree::job::{Job, ReplyTo, Work};
use crate::subtree::leases::LeaseEvent;
use crate::subtree::messages::Event;
use crate::subtree::purges::PurgeEvent;
use crate::subtree::replies::Remember;
use crate::subtree::space::{Space, stores_version};
use crate::subtree::spills::SpillEvent;
use crate::subtree::transactions::TransactionEvent;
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
        // I9: programs lock files that they only read or delete. A body leaves a full disk for one with space (R83).
        let may_use_reserve = self.only_keeps(&job, &change)
            || self.only_marks(&job, &change)
            || self.only_discards(&job, &change)
            || job.locked_inode().is_some()
            || matches!(job.work, Work::MoveBody(_));
        if (self.space().is_lacking_for(&change.writes) || self.copies_without_space(&change)) && !may_use_reserve {
            let text =
                "the cluster is full, and snapshots or clones keep this file: remove some, as with `pando snapshot rm`";
            let is_kept = stores_version(&change.writes);
            let error = if is_kept { Error::new(pando_proto::Reason::NoSpace, text) } else { Error::no_space() };
            return self.reply_when_durable(job, error_result(&self.with_origin(error)), reads, None);
        }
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
            self.fill_shard.count_inode();
            self.refill_inos(ino.shard());
        }
        let reference = Some(self.commits.completed_in(batch));
        let remember = encoded.map(|result| Remember { result, reference });
        self.reply_when_change_durable(job, result, batch, remember, after_truncate);
    }

    /// Returns true if an operation stores a version only because a handle may write the file (R105). Programs also open a
    /// file in order to empty it, so that works until the reserve runs low.
    fn only_keeps(&self, job: &Job, change: &Change) -> bool {
        let Work::Operation(operation) = &job.work else { return false };
        let is_open = || operation.opens_handles() && change.new_ino().is_none() && change.follow_up.is_empty();
        stores_version(&change.writes)
            && (operation.is_read() || is_open() && !self.space().log_needs_reserve(&change.writes))
    }

    /// Returns true if a change only sets or removes the mark of a file with a writer (R110). That takes no space.
    fn only_marks(&self, job: &Job, change: &Change) -> bool {
        match job.work {
            Work::Operation(_) => self.namespace.last_run().only_marks && change.writes.len() == 1,
            Work::SettleWrites(_) => !self.space().log_needs_reserve(&change.writes) || !stores_version(&change.writes),
            _ => false,
        }
    }

    /// Returns true if a cloned directory gives up its origin. That is a part of its removal (R106).
    fn only_discards(&self, job: &Job, change: &Change) -> bool {
        matches!(&job.work, Work::Operation(Operation { op: Some(Op::Unshare(request)) }) if request.discards)
            && !(stores_version(&change.writes) && self.space().log_needs_reserve(&change.writes))
    }

    /// Returns true if a truncation on a full pool may copy an object, and free nothing (R102).
    fn copies_without_space(&self, change: &Change) -> bool {
        let copies = |FollowUp::Purge(_, record): &FollowUp| record.from > 0 && vintage_of(record.generation) > 0;
        !self.full_pgs.is_empty() && self.namespace.coverage().newest > 0 && change.follow_up.iter().any(copies)
    }

    pub(in crate::subtree) fn space(&self) -> Space<'_> {
        Space { full_pgs: &self.full_pgs, map: &self.map }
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
        self.writers.note_change(&change, self.map.epoch);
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
                    self.add_usage_changes(&mut request);
                    let committing = self.backends.records.commit(request);
                    self.spawn(async move { Event::Committed(sent, committing.await) });
                }
                CommitEffect::Hold(time) => self.spawn_timer(time, Event::HoldTimeOver),
                CommitEffect::RaiseFence(shard) => {
                    let others = also_fenced(&self.map, self.own);
                    let raising = raise_all(&*self.backends.records, shard, self.own, &others);
                    self.spawn(async move { Event::Fenced(shard, raising.await.map(|fence| fence.fence_epoch)) });
                }
                CommitEffect::Settled(batch) => {
                    self.namespace.durable(batch);
                    self.usage_batch_settled(batch);
                    self.resume_pool_reads();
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
