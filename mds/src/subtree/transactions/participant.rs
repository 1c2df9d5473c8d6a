//! Transactions that another subtree coordinates, and in which this one is a participant (R18).

use std::rc::Rc;

use pando_cluster_map::TransactionId;
use pando_mds_core::api::Outcome;
use pando_mds_core::cross_subtree::{Directory, Holders, InsertMode, PrepareOutcome, PreparedChange};
use pando_proto::mds::{
    ExchangedInode, NameInsertion, PrepareResponse, TransactionRecord, WantedLinks, prepare_response,
};
use pando_proto::{ClientId, Errno, Error, Ino, Reason, SubtreeId};

use super::coordinator::split_directory;
use super::handles::{handle_to_proto, id_of};
use super::prepare_round;
use super::state::{MAX_OPEN, OpenTransaction, Role, Step};
use super::validated_prepare::{Prepare, PrepareReply, ValidatedPrepare};
use crate::results::crossings_to_proto;
use crate::subtree::actor::Subtree;
use crate::subtree::commits::OnDurable;
use crate::subtree::errors::{overloaded, stale_route};
use crate::subtree::job::{Job, ReplyTo, Work};
use crate::subtree::messages::Event;

fn response_of(answer: prepare_response::Answer) -> PrepareResponse {
    PrepareResponse { answer: Some(answer), ..PrepareResponse::default() }
}

impl OpenTransaction {
    /// Answers a repeated prepare request, or keeps it until this subtree is prepared.
    fn add_repetition(&mut self, reply: PrepareReply) {
        let decided = self.decision.is_some();
        match &mut self.role {
            Role::Participant { replies, is_prepared, .. } if !*is_prepared || !self.unsettled.is_empty() => {
                replies.push(reply);
            }
            Role::Participant { response, .. } if !decided => drop(reply.send(Ok((**response).clone()))),
            _ => drop(reply.send(Err(unavailable()))),
        }
    }
}

impl Subtree {
    /// Checks a prepare request, and queues it as a job.
    pub(in crate::subtree) fn receive_prepare(&mut self, Prepare { request, reply }: Prepare) {
        let prepare = match ValidatedPrepare::validate(request, self.own.subtree) {
            Ok(prepare) => prepare,
            Err(error) => return drop(reply.send(Err(self.with_origin(error)))),
        };
        let id = id_of(&prepare.record);
        match self.transactions.open.get_mut(&id) {
            Some(OpenTransaction { role: Role::Coordinator { .. }, decision: None, .. }) if prepare.is_own => {
                // A freeze waits for this transaction, so the job runs also while the subtree drains.
                let job = self.new_job(Work::Prepare(Box::new(prepare)), ClientId(0), 0, ReplyTo::Preparer(reply));
                return self.jobs.push_priority(job);
            }
            Some(open) => return open.add_repetition(reply),
            None => {}
        }
        let refused =
            self.stop_reason.is_some() || self.is_frozen() || self.transactions.is_recovering() || prepare.is_own;
        if refused || self.map.transactions.contains_key(&id) {
            return drop(reply.send(Err(unavailable())));
        }
        // A draining subtree waits for its own transactions. If it also waited for those of others, two draining
        // subtrees could block each other until both time out.
        if self.transactions.finished.contains(id) || !self.is_running() {
            return drop(reply.send(Ok(response_of(prepare_response::Answer::Busy(true)))));
        }
        if self.transactions.open.len() >= MAX_OPEN {
            return drop(reply.send(Err(overloaded("too many operations between subtrees are under way"))));
        }
        let job = self.new_job(Work::Prepare(Box::new(prepare)), ClientId(0), 0, ReplyTo::Preparer(reply));
        self.enqueue(job);
    }

    /// Answers "busy" to the prepare requests that have not begun, because the subtree is about to be frozen.
    pub(in crate::subtree) fn refuse_queued_prepares(&mut self) {
        let refused = self.jobs.remove_runnable(|job| matches!(&job.work, Work::Prepare(prepare) if !prepare.is_own()));
        refused.into_iter().for_each(|job| self.reply_busy(job));
    }

    /// Answers "busy" to the coordinator, which then tries again.
    pub(in crate::subtree) fn reply_busy(&mut self, job: Job) {
        self.reply_prepare(job, response_of(prepare_response::Answer::Busy(true)));
    }

    /// Runs a prepare request. Returns the job if it has to wait; otherwise the job was answered.
    pub(in crate::subtree) fn run_prepare(&mut self, job: Job) -> Option<(Job, Outcome)> {
        let Work::Prepare(prepare) = &job.work else { return None };
        let id = id_of(&prepare.record);
        if !prepare.is_own && (self.transactions.open.contains_key(&id) || self.transactions.finished.contains(id)) {
            self.answer_duplicate(job, id);
            return None;
        }
        if self.has_stale_route(prepare) {
            // Sent as an answer, because the coordinator repeats a request that fails with a retryable error.
            let status = self.with_origin(stale_route()).to_rpc_status();
            self.reply_prepare(job, response_of(prepare_response::Answer::Refused(status)));
            return None;
        }
        let context = self.internal_context();
        match self.namespace.prepare(&prepare.op, &context) {
            PrepareOutcome::Missing(fetches) => return Some((job, Outcome::Missing(fetches))),
            _ if self.recall_for_prepare() => self.reply_busy(job),
            PrepareOutcome::NeedMerge(child) => return Some((job, Outcome::NeedMerge(child))),
            PrepareOutcome::Busy => self.reply_prepare(job, response_of(prepare_response::Answer::Busy(true))),
            PrepareOutcome::Cross(crossings) => {
                let crossing = crossings_to_proto(&self.map, &crossings).into_iter().next();
                let elsewhere = crossing.as_ref().map_or(0, |crossing| crossing.subtree);
                // Only a path that the client named leads to a redirect. The coordinator finds the owner of an inode by
                // itself.
                let crossing =
                    crossing.filter(|_| prepare.op.insertion.is_some() && prepare.op.mode != InsertMode::Adopt);
                let response = response_of(prepare_response::Answer::Elsewhere(elsewhere));
                self.reply_prepare(job, PrepareResponse { crossing, ..response });
            }
            PrepareOutcome::Refused(error, reads) => self.fail_when_durable(job, error, reads),
            PrepareOutcome::Unchanged(reads) => {
                let first = self.pipeline.first_undurable(&reads);
                match first {
                    // The state is not durable yet, so the answer must not reveal it (I2).
                    Some(_) => self.reply_prepare(job, response_of(prepare_response::Answer::Busy(true))),
                    None => self.reply_prepare(job, response_of(prepare_response::Answer::Unchanged(true))),
                }
            }
            PrepareOutcome::RunFirst(op) => {
                if !prepare.is_probe {
                    self.begin_transaction(None, op, Default::default());
                }
                self.reply_prepare(job, response_of(prepare_response::Answer::Busy(true)));
            }
            PrepareOutcome::Ready(ready) => return self.accept_prepare(job, *ready),
        }
        None
    }

    /// True if the client used an old route to this subtree (R16). The coordinator cannot check that: a change of
    /// routes waits only for the ranks that serve the affected subtrees, so the map of the coordinator may be older. A
    /// route to a subtree that was merged into this one is not valid either.
    fn has_stale_route(&self, prepare: &ValidatedPrepare) -> bool {
        let (version, to) = prepare.route;
        let route = self.map.subtrees.get(&self.own.subtree).map_or(0, |subtree| subtree.route);
        version != 0 && (to, version) != (self.own.subtree, route)
    }

    /// Answers a request of which another copy ran while this one waited. If it ran too, it would meet the locks of its
    /// own transaction.
    fn answer_duplicate(&mut self, job: Job, id: TransactionId) {
        self.release_job(&job);
        self.close_job(&job);
        let ReplyTo::Preparer(reply) = job.to else { return };
        match self.transactions.open.get_mut(&id) {
            Some(open) => open.add_repetition(reply),
            None => drop(reply.send(Ok(response_of(prepare_response::Answer::Busy(true))))),
        }
    }

    /// Continues a prepare request that the namespace accepts.
    fn accept_prepare(&mut self, job: Job, ready: PreparedChange) -> Option<(Job, Outcome)> {
        let Work::Prepare(prepare) = &job.work else { return None };
        let coordinator = SubtreeId(prepare.record.coordinator);
        match self.is_descendant(ready.directory, coordinator) {
            Ok(false) => {}
            Ok(true) => {
                self.fail_when_durable(job, Error::posix(Errno::EINVAL), ready.reads);
                return None;
            }
            Err(fetches) => return Some((job, Outcome::Missing(fetches))),
        }
        let Work::Prepare(prepare) = &job.work else { return None };
        match ready.directory {
            _ if prepare.is_probe => {
                let epoch = self.own.epoch.0;
                self.reply_prepare(job, response_of(prepare_response::Answer::PreparedEpoch(epoch)));
            }
            _ if prepare.is_own => self.prepare_own(job, ready),
            Directory::Plain(ino) => self.split_for_coordinator(job, ino),
            Directory::None | Directory::Root(_) => self.prepare_participant(job, ready),
        }
        None
    }

    /// Makes a directory a subtree, because it is to leave this subtree in an exchange (R17). After a split, the
    /// coordinator asks the new owner.
    fn split_for_coordinator(&mut self, job: Job, ino: Ino) {
        self.release_job(&job);
        self.close_job(&job);
        let ReplyTo::Preparer(reply) = job.to else { return };
        let (control, maps) = (self.control.clone(), self.maps.clone());
        self.tasks.spawn_local(async move {
            if let Err(error) = split_directory(control, &maps, ino).await {
                let _ = reply.send(Err(error));
            }
        });
    }

    /// Ends the job of a prepare request with an answer.
    fn reply_prepare(&mut self, job: Job, response: PrepareResponse) {
        self.release_job(&job);
        self.close_job(&job);
        if let ReplyTo::Preparer(reply) = job.to {
            let _ = reply.send(Ok(response));
        }
    }

    /// Adds a change to a transaction that this subtree coordinates: the subtree also owns one of the inodes.
    fn prepare_own(&mut self, job: Job, ready: PreparedChange) {
        let Work::Prepare(prepare) = &job.work else { return };
        let id = id_of(&prepare.record);
        let epoch = self.own.epoch.0;
        let Some(open) = self.transactions.open.get_mut(&id).filter(|open| open.decision.is_none()) else {
            return self.reply_prepare(job, response_of(prepare_response::Answer::Busy(true)));
        };
        open.record.links.extend(ready.links);
        open.reads.extend(ready.reads);
        self.namespace.lock(&open.record);
        self.reply_prepare(job, response_of(prepare_response::Answer::PreparedEpoch(epoch)));
    }

    /// Locks the names and inodes of a transaction until the map has decided, and stores the transaction.
    fn prepare_participant(&mut self, job: Job, ready: PreparedChange) {
        self.release_job(&job);
        self.close_job(&job);
        let (Work::Prepare(prepare), ReplyTo::Preparer(reply)) = (job.work, job.to) else { return };
        let ValidatedPrepare { record, holders, .. } = *prepare;
        let id = id_of(&record);
        let response = self.prepared_response(&ready);
        let PreparedChange { insertion, removal, links, unsettled, reads, .. } = ready;
        let record = TransactionRecord { insertion, removal, links, ..record };
        self.namespace.lock(&record);
        let change = self.namespace.store_transaction(&record);
        let role = Role::Participant { replies: vec![reply], response: Box::new(response), is_prepared: false };
        self.transactions.open.insert(id, OpenTransaction { holders, unsettled, ..OpenTransaction::new(record, role) });
        let batch = self.admit(change, &reads, None);
        self.commits.when_durable(batch, OnDurable::Prepared(id));
    }

    /// Creates the answer that this subtree is prepared.
    fn prepared_response(&self, ready: &PreparedChange) -> PrepareResponse {
        let wanted = ready
            .remote_links
            .iter()
            .map(|wanted| WantedLinks { subtree: wanted.subtree.0, change: Some(wanted.change.clone()) });
        let exchanged = ready.removal.as_ref().map(|removal| {
            let inode = ready.inode.clone();
            let is_transferred = !inode.is_empty();
            let holders = if is_transferred { self.namespace.holders(Ino(removal.ino)) } else { Holders::default() };
            let root = match ready.directory {
                Directory::Root(root) => root.0,
                Directory::None | Directory::Plain(_) => 0,
            };
            ExchangedInode {
                insertion: Some(NameInsertion {
                    ino: removal.ino,
                    kind: removal.kind,
                    inode,
                    ..NameInsertion::default()
                }),
                root,
                handles: holders.handles.iter().map(handle_to_proto).collect(),
                append_end: holders.append.0,
                appends_known: holders.append.1,
            }
        });
        let epoch = prepare_response::Answer::PreparedEpoch(self.own.epoch.0);
        PrepareResponse { wanted: wanted.collect(), exchanged, ..response_of(epoch) }
    }

    /// Waits for the decision of the map, now that the record of the transaction is durable.
    pub(in crate::subtree) fn on_prepare_durable(&mut self, id: TransactionId) {
        let Some(open) = self.transactions.open.get_mut(&id) else { return };
        let Role::Participant { is_prepared, .. } = &mut open.role else { return };
        *is_prepared = true;
        let is_settled = open.unsettled.is_empty();
        let abort = prepare_round::proposal(&open.record, false, |_| 0);
        let (mons, maps) = (Rc::clone(&self.backends.mons), self.maps.clone());
        self.spawn(async move {
            let decision = prepare_round::await_decision(mons, maps, id, abort).await;
            Event::Transaction(id, Step::Decided(decision))
        });
        if is_settled {
            self.answer_prepared(id);
        }
    }

    /// Answers the coordinator, if this subtree is prepared. All changes of a transferred inode are in the pool by now.
    pub(in crate::subtree) fn answer_prepared(&mut self, id: TransactionId) {
        let Some(open) = self.transactions.open.get_mut(&id) else { return };
        if let Role::Participant { replies, response, is_prepared: true } = &mut open.role {
            for reply in std::mem::take(replies) {
                let _ = reply.send(Ok((**response).clone()));
            }
        }
    }
}

fn unavailable() -> Error {
    Error::new(Reason::Unavailable, "the subtree is being opened, split, merged or moved: try again")
}
