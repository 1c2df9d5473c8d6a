//! Events and effects of the transactions, and the jobs that apply their decisions (R18).

use std::rc::Rc;
use std::time::Duration;

use pando_cluster_map::{Decision, TransactionId};
use pando_mds_core::api::{Done, Outcome, Reads};
use pando_mds_core::cross_subtree::Holders;
use pando_proto::mds::{OperationResult, RenameResponse, operation_result};
use pando_proto::{ClientId, Error, Ino, Reason};

use crate::subtree::actor::Subtree;
use crate::subtree::actor::job::{Job, Work};
use crate::subtree::actor::messages::Event;
use crate::subtree::borders::transactions::{TransactionEffect, TransactionEvent, prepare_round};
use crate::subtree::store::commits::OnDurable;

const REPORT_RETRY_DELAY: Duration = Duration::from_millis(20);

fn done_result() -> OperationResult {
    OperationResult { result: Some(operation_result::Result::Rename(RenameResponse {})) }
}

impl Subtree {
    /// Passes an event to the transactions, and carries out its effects.
    pub(in crate::subtree) fn drive_transactions(&mut self, event: TransactionEvent) {
        let effects = self.transactions.handle(event);
        self.apply_transaction_effects(effects);
    }

    pub(super) fn apply_transaction_effects(&mut self, effects: Vec<TransactionEffect>) {
        for effect in effects {
            self.apply_transaction_effect(effect);
        }
    }

    fn apply_transaction_effect(&mut self, effect: TransactionEffect) {
        let mons = Rc::clone(&self.deps.backends.mons);
        let maps = self.deps.maps.clone();
        match effect {
            TransactionEffect::Lock(record) => self.namespace.lock(&record),
            TransactionEffect::Unlock(record, is_committed) => {
                let unlocked = self.namespace.unlock(&record, is_committed);
                self.wake_inodes(unlocked);
            }
            TransactionEffect::Prepare(id) => self.send_prepare(id),
            TransactionEffect::Store(id, record, reads) => {
                let change = self.namespace.store_transaction(&record);
                let batch = self.admit(change, &reads, None);
                self.commits.when_durable(batch, OnDurable::Transaction(id));
            }
            TransactionEffect::Propose(id, request, participants) => self.tasks.spawn(async move {
                let (decision, epoch) = prepare_round::decide(&mons, request).await;
                if decision == Decision::Committed {
                    prepare_round::await_finished(maps, id, &participants, epoch).await;
                }
                Event::Transaction(TransactionEvent::Decided(id, decision))
            }),
            TransactionEffect::AwaitDecision(id, abort) => self.tasks.spawn(async move {
                let decision = prepare_round::await_decision(mons, maps, id, abort).await;
                Event::Transaction(TransactionEvent::Decided(id, decision))
            }),
            TransactionEffect::Apply(id) => self.queue_decision(id),
            TransactionEffect::FinishTransfer(record) => {
                let unlocked = self.namespace.finish_transfer(&record);
                self.wake_inodes(unlocked);
            }
            TransactionEffect::EndJob(job, ending, reads) => self.end_cross_subtree_op(job, ending, reads),
            TransactionEffect::Adopt(one, batch) => {
                self.dedup.adopt(ClientId(one.client_id), one.request, one.result, self.commits.completed_in(batch));
            }
            TransactionEffect::Report(finished) => self.report_finished(finished),
        }
    }

    fn wake_inodes(&mut self, inodes: impl IntoIterator<Item = Ino>) {
        for ino in inodes {
            self.wake_inode(ino);
        }
    }

    fn queue_decision(&mut self, id: TransactionId) {
        // R17: a commit may change the parents of subtrees. The actor uses the map that contains the change before it
        // applies the commit, because splits and merges find the subtrees below a directory by this map.
        self.use_newest_map();
        self.start_job(Work::ApplyDecision(id));
    }

    /// Returns the sessions that have an inode open, or may have, for its transfer to another subtree (R19, R33).
    pub(in crate::subtree) fn holders_of(&self, ino: Ino) -> Holders {
        Holders { silent: self.silent_sessions().collect(), ..self.namespace.holders(ino) }
    }

    /// Applies a decision to the namespace.
    pub(in crate::subtree) fn run_decision(&mut self, id: TransactionId) -> Outcome {
        let context = self.internal_context();
        let Some((record, is_committed, holders)) = self.transactions.decision(id, &self.view.map) else {
            let error = Error::new(Reason::Internal, "R18: the transaction of a decision has ended before");
            return Outcome::Done(Done::unchanged(Err(error), Reads::new()));
        };
        if is_committed {
            self.reclaims.await_silent(holders.silent.iter().copied(), &mut self.namespace);
        }
        self.namespace.apply_decision(record, is_committed, holders, &context)
    }

    /// Commits the change of an applied decision, and answers the client or tries the operation again.
    pub(in crate::subtree) fn decision_applied(&mut self, job: Job, id: TransactionId, done: Done) {
        self.end_job(&job);
        let (Ok(_), Some(change)) = (&done.result, done.change) else {
            let error =
                done.result.err().unwrap_or_else(|| Error::new(Reason::Internal, "R18: the decision changed nothing"));
            tracing::error!(subtree = %self.own.subtree, ?id, %error, "R18: a decision cannot be applied");
            return self.reload(error);
        };
        let completed = self.transactions.completed(id, &self.view.map);
        let batch = self.admit(change, &done.reads, completed.clone());
        let effects = self.transactions.applied(id, batch, completed);
        self.apply_transaction_effects(effects);
    }

    fn report_finished(&mut self, finished: Vec<TransactionId>) {
        let mons = Rc::clone(&self.deps.backends.mons);
        let own = self.own;
        self.tasks.spawn(async move {
            let Err(error) = mons.finish(own.subtree, own.epoch, finished.clone()).await else {
                return Event::Transaction(TransactionEvent::Reported(finished));
            };
            tracing::debug!(%error, "the mons did not confirm a report of finished transactions");
            tokio::time::sleep(REPORT_RETRY_DELAY).await;
            Event::Transaction(TransactionEvent::Reported(Vec::new()))
        });
    }

    /// Looks for transactions that the map still has as unfinished here. Only the current owner reports them.
    pub(in crate::subtree) fn note_unfinished(&mut self) {
        if self.view.is_owner_by(&self.view.map) {
            self.transactions.note_unfinished(&self.view.map);
        }
    }

    /// Queues a job that stores the name of the subtree's root in the root's inode, as the map has it (R15).
    pub(in crate::subtree) fn rename_root_if_due(&mut self) {
        let has_name = self.view.map.subtrees.get(&self.own.subtree).is_some_and(|own| own.parent_dir.is_some());
        // R12: a frozen subtree changes nothing. The job is queued after the freeze, or when the subtree is opened
        // again.
        if has_name && !self.freezer.is_frozen() && self.transactions.begin_root_rename() {
            self.start_job(Work::RenameRoot);
        }
    }

    /// Stores the name of the subtree's root in the root's inode, if the inode has another one.
    pub(in crate::subtree) fn run_rename_root(&mut self) -> Outcome {
        let context = self.internal_context();
        let own = self.view.map.subtrees.get(&self.own.subtree);
        let Some((dir, name)) = own.and_then(|own| Some((own.parent_dir?, bytes::Bytes::copy_from_slice(&own.name))))
        else {
            return Outcome::Done(Done::unchanged(Ok(done_result()), Reads::new()));
        };
        let outcome = self.namespace.rename_root(dir, &name, &context);
        if matches!(outcome, Outcome::Done(_)) {
            self.transactions.end_root_rename();
        }
        outcome
    }
}
