//! Jobs for the prepare requests of coordinators (R18).

use pando_mds_core::api::Outcome;
use pando_mds_core::cross_subtree::{Directory, InsertMode, PrepareOutcome, PreparedChange};
use pando_proto::mds::PrepareResponse;
use pando_proto::mds::prepare_response::Answer;
use pando_proto::{ClientId, Errno, Error};

use crate::results::crossings_to_proto;
use crate::subtree::actor::Subtree;
use crate::subtree::actor::errors::stale_route;
use crate::subtree::actor::job::{Job, ReplyTo, Work};
use crate::subtree::borders::transactions::{
    Admission, Prepare, PrepareReply, ValidatedPrepare, answer_of, prepared_response,
};

impl Subtree {
    /// Checks a prepare request, and queues it as a job.
    pub(in crate::subtree) fn receive_prepare(&mut self, Prepare { request, reply }: Prepare) {
        let prepare = match ValidatedPrepare::validate(request, self.own.subtree) {
            Ok(prepare) => prepare,
            Err(error) => return drop(reply.send(Err(self.view.with_origin(error)))),
        };
        let admission = if self.stop_reason.is_some() || self.freezer.is_frozen() {
            Admission::Closed
        } else if self.freezer.is_running() {
            Admission::Open
        } else {
            Admission::Draining
        };
        let Some(reply) = self.transactions.admit_prepare(&prepare, reply, admission, &self.view.map) else { return };
        let is_own = prepare.is_own();
        let job = self.new_job(Work::Prepare(Box::new(prepare)), ClientId(0), 0, ReplyTo::Preparer(reply));
        // A freeze waits for the subtree's own transactions, so their jobs run also while the subtree drains.
        if is_own { self.jobs.push_priority(job) } else { self.enqueue(job) }
    }

    /// Answers "busy" to the prepare requests that have not begun, because the subtree is about to be frozen.
    pub(in crate::subtree) fn refuse_queued_prepares(&mut self) {
        let refused = self.jobs.remove_runnable(|job| matches!(&job.work, Work::Prepare(prepare) if !prepare.is_own()));
        refused.into_iter().for_each(|job| self.reply_busy(job));
    }

    /// Answers "busy" to the coordinator, which then tries again.
    pub(in crate::subtree) fn reply_busy(&mut self, job: Job) {
        self.reply_prepare(job, answer_of(Answer::Busy(true)));
    }

    /// Runs a prepare request. Returns the job if it has to wait; otherwise the job was answered.
    pub(in crate::subtree) fn run_prepare(&mut self, job: Job) -> Option<(Job, Outcome)> {
        let Work::Prepare(prepare) = &job.work else { return None };
        if self.transactions.is_duplicate(prepare) {
            let (prepare, reply) = self.end_prepare_job(job)?;
            self.transactions.answer_duplicate(&prepare, reply);
            return None;
        }
        // R16: the coordinator cannot check the route. A change of routes waits only for the ranks that serve the affected
        // subtrees, so the map of the coordinator may be older.
        let (version, to) = prepare.route;
        if version != 0 && to != self.own.subtree || self.view.is_route_stale(version, to) {
            // Sent as an answer, because the coordinator repeats a request that fails with a retryable error.
            let status = self.view.with_origin(stale_route()).to_rpc_status();
            self.reply_prepare(job, answer_of(Answer::Refused(status)));
            return None;
        }
        let context = self.internal_context();
        match self.namespace.prepare(&prepare.op, &context) {
            PrepareOutcome::Missing(fetches) => return Some((job, Outcome::Missing(fetches))),
            _ if self.recall_for_prepare() => self.reply_busy(job),
            PrepareOutcome::NeedMerge(child) => return Some((job, Outcome::NeedMerge(child))),
            PrepareOutcome::Busy => self.reply_busy(job),
            PrepareOutcome::Cross(crossings) => {
                let crossing = crossings_to_proto(&self.view.map, &crossings).into_iter().next();
                let elsewhere = crossing.as_ref().map_or(0, |crossing| crossing.subtree);
                // Only a path that the client named leads to a redirect. The coordinator finds the owner of an inode by
                // itself.
                let crossing =
                    crossing.filter(|_| prepare.op.insertion.is_some() && prepare.op.mode != InsertMode::Adopt);
                let response = answer_of(Answer::Elsewhere(elsewhere));
                self.reply_prepare(job, PrepareResponse { crossing, ..response });
            }
            PrepareOutcome::Refused(error, reads) => self.fail_when_durable(job, error, reads),
            // The answer must not reveal a state that is not durable yet (I2).
            PrepareOutcome::Unchanged(reads) if !self.commits.are_durable(&reads) => self.reply_busy(job),
            PrepareOutcome::Unchanged(_) => self.reply_prepare(job, answer_of(Answer::Unchanged(true))),
            PrepareOutcome::RunFirst(op) => {
                if !prepare.is_probe {
                    self.begin_transaction(None, op, Default::default());
                }
                self.reply_busy(job);
            }
            PrepareOutcome::Ready(ready) => return self.accept_prepare(job, *ready),
        }
        None
    }

    /// Recalls the leases that conflict with the prepare request that was checked last. Returns true if there are any.
    fn recall_for_prepare(&mut self) -> bool {
        self.leases.recall_for(ClientId(0), &self.namespace.transaction_access(), self.deps.clock.boottime()).is_some()
    }

    /// Continues a prepare request that the namespace accepts.
    fn accept_prepare(&mut self, job: Job, ready: PreparedChange) -> Option<(Job, Outcome)> {
        let Work::Prepare(prepare) = &job.work else { return None };
        match self.transactions.is_descendant(
            ready.directory,
            prepare.coordinator(),
            &self.view.map,
            &mut self.namespace,
        ) {
            Ok(false) => {}
            Ok(true) => {
                self.fail_when_durable(job, Error::posix(Errno::EINVAL), ready.reads);
                return None;
            }
            Err(fetches) => return Some((job, Outcome::Missing(fetches))),
        }
        let (prepare, reply) = self.end_prepare_job(job)?;
        match ready.directory {
            _ if prepare.is_probe => drop(reply.send(Ok(answer_of(Answer::PreparedEpoch(self.own.epoch.0))))),
            _ if prepare.is_own() => {
                let effects = self.transactions.prepare_own(&prepare, ready, reply);
                self.apply_transaction_effects(effects);
            }
            // R17: the directory is to leave this subtree in an exchange, so it becomes a subtree first. After the
            // split, the coordinator asks the new owner.
            Directory::Plain(ino) => {
                let splitter = self.splitter.clone();
                self.tasks.running.spawn_local(async move {
                    if let Err(error) = splitter.split(ino).await {
                        let _ = reply.send(Err(error));
                    }
                });
            }
            Directory::None | Directory::Root(_) => {
                let response = prepared_response(&ready, self.own.epoch, |ino| self.holders_of(ino));
                let effects = self.transactions.prepare_participant(prepare, ready, response, reply);
                self.apply_transaction_effects(effects);
            }
        }
        None
    }

    /// Ends the job of a prepare request with an answer.
    fn reply_prepare(&mut self, job: Job, response: PrepareResponse) {
        if let Some((_, reply)) = self.end_prepare_job(job) {
            let _ = reply.send(Ok(response));
        }
    }

    /// Ends the job of a prepare request. Returns the request, which still needs an answer.
    fn end_prepare_job(&mut self, job: Job) -> Option<(ValidatedPrepare, PrepareReply)> {
        self.end_job(&job);
        let (Work::Prepare(prepare), ReplyTo::Preparer(reply)) = (job.work, job.to) else { return None };
        Some((*prepare, reply))
    }
}
