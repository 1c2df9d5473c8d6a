//! Commits: changes become batches, batches are sent to the shards, and durable batches release replies (R2 to R7).

use pando_cluster_map::Pg;
use pando_mds_core::Namespace;
use pando_mds_core::api::{BatchId, Change, FollowUp, Reads, Write};
use pando_mds_core::pipeline::{CompletedRef, frees_space};
use pando_mds_core::records::Key;
use pando_proto::mds::{Completed, OperationResult};
use pando_proto::osd::{CommitOutcome, CommitRequest, Fullness};
use pando_proto::{Error, Reason, ShardId};
use smallvec::SmallVec;

use super::actor::Subtree;
use super::commit_groups::MAX_HOLD_TIME;
use super::commits::{Committed, OnDurable};
use super::job::{Job, ReplyTo};
use super::messages::Event;
use super::replies::Remember;
use crate::memory::discard_cache;
use crate::results::{encode_remembered, error_result, is_error, not_owner};
use crate::takeover::{also_fenced, raise_all};

impl Subtree {
    /// Adds the change of an operation to a batch. The reply waits until the batch is durable (I2).
    pub(super) fn commit_change(&mut self, job: Job, result: OperationResult, reads: Reads, change: Change) {
        let is_from_session = matches!(job.to, ReplyTo::Stream(_)) && !is_error(&result);
        let encoded = is_from_session.then(|| encode_remembered(&result));
        if change.writes.is_empty() {
            // The change concerns only open handles, which are in memory. The result is remembered in memory too, so
            // that a copy of the request does not run.
            self.namespace.commit_memory(change);
            let remember = encoded.map(|result| Remember { result, reference: None });
            return self.reply_when_durable(job, result, reads, remember);
        }
        // I9: programs lock files that they only read or delete.
        let is_lock = job.locked_inode().is_some();
        if self.lacks_space(&change) && !is_lock {
            let result = error_result(&self.with_origin(Error::no_space()));
            return self.reply_when_durable(job, result, reads, None);
        }
        let completed =
            encoded.clone().map(|result| Completed { client_id: job.client.0, request: job.request, result });
        let follow_ups = change.follow_up.clone();
        let inode_shard = change.writes.iter().find_map(|write| match write.key {
            Key::Inode(ino) => Some(ino.shard()),
            _ => None,
        });
        let batch = self.admit(change, &reads, completed);
        if is_lock {
            self.pipeline.allow_reserve(batch);
        }
        if let Some(shard) = inode_shard {
            self.refill_inos(shard);
        }
        let reference = CompletedRef { subtree: self.own.subtree, epoch: self.own.epoch, batch };
        let remember = encoded.map(|result| Remember { result, reference: Some(reference) });
        let mut after_truncate = None;
        for FollowUp::Purge(ino, record) in follow_ups {
            if record.from > 0 {
                after_truncate = Some(ino);
            }
            self.commits.when_durable(batch, OnDurable::Purge(ino, record));
        }
        self.reply_when_change_durable(job, result, batch, remember, after_truncate);
    }

    /// True if the pool would refuse the change for lack of space, as far as this rank knows (R7). The pool accepts
    /// changes that free space (I9).
    pub(super) fn lacks_space(&self, change: &Change) -> bool {
        self.targets_full_pg(change) && !frees_space(&change.writes)
    }

    /// True if the change writes to a placement group that is known to be full.
    pub(super) fn targets_full_pg(&self, change: &Change) -> bool {
        self.fullness_for(&change.writes) != Fullness::NotFull
    }

    /// True if the placement group of the home shard is known to be full.
    pub(super) fn is_home_full(&self) -> bool {
        self.full_pgs.fullness(self.map.pg_of_shard(self.own.root.shard())) != Fullness::NotFull
    }

    /// Returns the fullness of the fullest placement group that the writes concern.
    fn fullness_for(&self, writes: &[Write]) -> Fullness {
        if self.full_pgs.is_empty() {
            return Fullness::NotFull;
        }
        let of_write = |write: &Write| self.full_pgs.fullness(self.map.pg_of_shard(write.key.shard()));
        writes.iter().map(of_write).max().unwrap_or_default()
    }

    /// True if these writes of a log fit only into the reserve for deletes (R42).
    pub(super) fn log_needs_reserve(&self, writes: &[Write]) -> bool {
        self.fullness_for(writes) == Fullness::Exhausted && !frees_space(writes)
    }

    /// Finds space for a change of a log. Returns false if the change would take the last space from the deletes (R42).
    pub(super) fn claim_space_for_log(&self, change: &Change) -> bool {
        // A database has no reserve. The commit waits there until it has space.
        if !self.log_needs_reserve(&change.writes) || self.map.stores.metadata_in_database {
            return true;
        }
        let bytes = change.writes.iter().filter_map(|write| write.value.as_ref()).map(|value| value.len() as u64).sum();
        self.full_pgs.claim_reserve_for_log(bytes, &self.map)
    }

    /// Adds a change to a batch, and applies it to the state in memory.
    pub(super) fn admit(&mut self, change: Change, reads: &[BatchId], completed: Option<Completed>) -> BatchId {
        let batch = self.pipeline.admit(&change.writes, reads, completed);
        self.namespace.commit(change, batch);
        self.commits.set_due();
        batch
    }

    /// Adds a change that no client asked for. Such a change builds only on earlier changes of the same file, so it
    /// depends on no other batches. Returns `None` if the change concerns only the memory.
    pub(super) fn admit_internal(&mut self, change: Change) -> Option<BatchId> {
        if change.writes.is_empty() {
            self.namespace.commit_memory(change);
            return None;
        }
        Some(self.admit(change, &[], None))
    }

    /// Sends the commits that the pipeline allows now (R6), in groups.
    pub(super) fn send_commits(&mut self) {
        if !self.commits.take_due() {
            return;
        }
        let ready: SmallVec<[ShardId; 16]> = self.pipeline.ready_shards().collect();
        if ready.is_empty() {
            return;
        }
        if self.commits.groups.may_leave(ready.len(), self.clock.boottime()) {
            ready.into_iter().for_each(|shard| self.send_commit(shard));
        } else if !std::mem::replace(&mut self.commits.has_hold_timer, true) {
            self.spawn(async {
                tokio::time::sleep(MAX_HOLD_TIME).await;
                Event::HoldTimeOver
            });
        }
    }

    /// Sends the next commit of a shard to the primary of its placement group.
    fn send_commit(&mut self, shard: ShardId) {
        let Some(commit) = self.pipeline.next_commit(shard) else { return };
        let osd = self.map.pgs.get(&self.map.pg_of_shard(shard)).and_then(Pg::primary);
        let batch = commit.batch;
        let committing = self.backends.records.commit(CommitRequest {
            shard: shard.0.into(),
            subtree: self.own.subtree.0,
            epoch: self.own.epoch.0,
            batch: batch.0,
            puts: commit.puts,
            deletes: commit.deletes,
            map_epoch: self.map.epoch.0,
            uses_reserve: commit.uses_reserve,
        });
        self.commits.sent(osd);
        self.spawn(async move { Event::Committed(Committed { shard, batch, osd, outcome: committing.await }) });
    }

    /// Checks again whether held commits may leave.
    pub(super) fn hold_time_over(&mut self) {
        self.commits.has_hold_timer = false;
        self.commits.set_due();
    }

    /// Raises the fences that the pipeline or a fetch asked for (R3).
    pub(super) fn raise_fences(&mut self) {
        for shard in self.pipeline.take_missing_fences() {
            let raising = raise_all(&*self.backends.records, shard, self.own, &also_fenced(&self.map, self.own));
            self.spawn(async move { Event::Fenced(shard, raising.await.map(|fence| fence.fence_epoch)) });
        }
    }

    /// Handles the outcome of a request to raise the fence of a shard.
    pub(super) fn fence_raised(&mut self, shard: ShardId, fence: Result<u64, Error>) {
        match fence {
            Ok(epoch) if epoch > self.own.epoch.0 => self.stop(not_owner(epoch)),
            Ok(_) => {
                self.pipeline.fence_raised(shard);
                self.commits.set_due();
            }
            Err(error) => self.reload(error),
        }
    }

    /// Handles the outcome of a commit.
    pub(super) fn committed(&mut self, committed: Committed) {
        let Committed { shard, batch, osd, outcome } = committed;
        self.commits.ended(osd);
        let response = match outcome {
            Ok(response) => response,
            Err(error) => {
                // The clients of a batch with deletes repeat their requests. The next actor accepts only the deletes.
                if error.reason == Reason::NoSpace && !self.pipeline.frees_space(batch) {
                    self.commits.refuse(batch);
                }
                return self.reload(error);
            }
        };
        if response.outcome() != CommitOutcome::Done {
            return self.stop(not_owner(response.fence_epoch));
        }
        let progress = self.pipeline.committed(shard, batch);
        if let Some(batch) = progress.settled {
            self.namespace.durable(batch);
            self.batch_is_settled(batch);
        }
        if let Some(batch) = progress.durable {
            self.replies.batch_is_durable(batch, &mut self.dedup, &mut self.pipeline);
            for step in self.commits.take_steps(batch) {
                match step {
                    OnDurable::Purge(ino, record) => self.add_purge(ino, record),
                    OnDurable::Spill(ino) => self.write_spill(ino),
                    OnDurable::Decide(id) => self.propose_decision(id, true),
                    OnDurable::LogClosed(client, stream) => self.forget_holder(client, stream),
                    OnDurable::Prepared(id) => self.on_prepare_durable(id),
                }
            }
        }
    }

    /// Ends the actor, because the subtree has another owner or epoch, or the rank stops (R7). The actor does not wait
    /// for the commits in flight.
    pub(super) fn stop(&mut self, error: Error) {
        tracing::info!(subtree = %self.own.subtree, epoch = %self.own.epoch, %error, "stopped serving a subtree");
        self.commits.abandon();
        self.stop_reason = Some(error);
    }

    /// Ends the actor, so that the subtree is opened again under its next epoch (R7). The state in memory contains a
    /// change that the pool refused, or lacks one that it must contain. The actor waits until the commits in flight
    /// have an outcome.
    pub(super) fn reload(&mut self, error: Error) {
        if self.stop_reason.is_some() {
            return;
        }
        tracing::warn!(subtree = %self.own.subtree, %error, "the pool refused a batch; the subtree is opened again");
        let reason = match error.reason {
            Reason::NoSpace => error,
            _ => Error::new(Reason::Unavailable, format!("the subtree is opened again: {error}")),
        };
        self.stop_reason = Some(reason);
    }

    /// True if the actor has stopped serving, no commit is in flight, and the shared leases have ended (R32).
    pub(super) fn can_end(&self) -> bool {
        self.stop_reason.is_some() && !self.commits.are_in_flight() && !self.leases.outlast(self.clock.boottime())
    }

    /// Answers everything that waits with an error, frees the cache, and reports the end of the actor.
    pub(super) fn end(&mut self) {
        let Some(error) = self.stop_reason.clone() else { return };
        self.tasks.abort_all();
        self.leases = Default::default();
        self.send_replies();
        self.refuse_all(&error);
        let config = self.namespace.config().clone();
        discard_cache(std::mem::replace(&mut self.namespace, Namespace::new(config)));
        self.report_end();
    }
}
