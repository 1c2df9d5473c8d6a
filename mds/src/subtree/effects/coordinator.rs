//! Jobs whose operations concern several subtrees: their probes, prepare requests and answers (R17, R18).

use pando_cluster_map::TransactionId;
use pando_mds_core::api::{self, Reads};
use pando_mds_core::cross_subtree::CrossSubtreeOp;
use pando_proto::mds::operation_result::Result as OpReply;
use pando_proto::mds::{Completed, Crossing, OperationResult};
use pando_proto::{Ino, SubtreeId};
use smallvec::SmallVec;

use crate::results::encode;
use crate::subtree::actor::Subtree;
use crate::subtree::actor::errors::overloaded;
use crate::subtree::actor::job::{Job, ReplyTo};
use crate::subtree::actor::messages::Event;
use crate::subtree::actor::replies::Remember;
use crate::subtree::borders::transactions::{
    Ending, Plan, Probe, ProbeDecision, Start, StartConditions, TransactionEvent,
};
use crate::trace::Cause;

impl Subtree {
    /// Begins the transaction for an operation that concerns several subtrees. If the operation will fail, or moves a
    /// directory that is not a subtree yet, the other subtree is only probed, and no transaction begins.
    pub(in crate::subtree) fn begin_cross_subtree_op(
        &mut self,
        mut job: Job,
        mut op: Box<CrossSubtreeOp>,
        reads: Reads,
    ) {
        self.track(&mut job);
        let conditions = StartConditions {
            map: &self.view.map,
            can_park_job: !self.jobs.is_full(&job),
            is_pool_full: self.space().is_full_for(&job.work, self.own.root.shard()),
        };
        match self.transactions.decide_start(&mut op, &conditions, &mut self.namespace) {
            Start::Overloaded(error) => self.fail_when_durable(job, error, Reads::new()),
            Start::Refuse(error) => self.fail_when_durable(job, error, reads),
            Start::Fetch(fetches) => {
                job.fetch_rounds += 1;
                self.fetch(job, fetches);
            }
            Start::Probe => self.probe(job, &op, reads),
            Start::Transaction => self.begin_transaction(Some(job), op, reads),
        }
    }

    /// Asks the other subtree whether it would refuse the operation. If not, a directory that is to be moved becomes a
    /// subtree (R17). The split ends this actor, and the client repeats the operation.
    fn probe(&mut self, job: Job, op: &CrossSubtreeOp, reads: Reads) {
        let record = self.transactions.new_record(op, self.now);
        let round = Plan { op, record: &record }.probe(&job, &self.deps, &self.view.map);
        let probe = Probe::new(op);
        let splitter = self.splitter.clone();
        let id = job.id;
        self.jobs.park(job, Cause::Other);
        self.tasks.spawn(async move {
            let ending = match probe.decide(round.run().await) {
                ProbeDecision::End(ending) => ending,
                ProbeDecision::Split(ino) => match splitter.split(ino).await {
                    Ok(()) => Ending::Retry,
                    Err(error) => Ending::Refused(error),
                },
            };
            Event::Probed(id, Box::new(ending), reads)
        });
    }

    /// Locks the names and inodes of a transaction, and asks the participants to prepare. Without a job, the
    /// transaction is a step that must be done before another operation.
    pub(super) fn begin_transaction(&mut self, job: Option<Job>, op: Box<CrossSubtreeOp>, reads: Reads) {
        let mut record = self.transactions.new_record(&op, self.now);
        let id = job.as_ref().map(|job| job.id);
        if let Some(job) = job {
            record.completed = op.reply.as_ref().and_then(|reply| completed_of(&job, reply));
            self.jobs.park(job, Cause::Commit);
        }
        let effects = self.transactions.begin(record, id, op, reads);
        self.apply_transaction_effects(effects);
    }

    /// Asks the participants of a transaction to prepare.
    pub(super) fn send_prepare(&mut self, id: TransactionId) {
        let Some((plan, job)) = self.transactions.plan(id) else { return };
        let holders = plan.transferred_inode().map(|ino| self.holders_of(ino)).unwrap_or_default();
        let job = job.and_then(|job| self.jobs.parked(job));
        let round = plan.round(job, &holders, &self.deps, &self.view.map);
        self.tasks
            .spawn(async move { Event::Transaction(TransactionEvent::Prepared(id, Box::new(round.run().await))) });
    }

    /// Answers the parked job of a transaction or a probe when `reads` are durable, or runs it again.
    pub(in crate::subtree) fn end_cross_subtree_op(&mut self, job: u64, ending: Ending, reads: Reads) {
        let Some(job) = self.jobs.resume(job) else { return };
        match ending {
            Ending::Retry => self.retry_later(job),
            Ending::Refused(error) => self.fail_when_durable(job, error, reads),
            Ending::Elsewhere(crossing) => self.redirect_to(job, &crossing, reads),
            Ending::Unchanged(result) => {
                self.release_job(&job);
                self.reply_when_durable(job, *result, reads, None);
            }
            Ending::Committed(result, batch, completed) => {
                self.release_job(&job);
                let reference = Some(self.commits.completed_in(batch));
                let remember = completed.map(|one| Remember { result: one.result, reference });
                self.reply_when_change_durable(job, *result, batch, remember, None);
            }
        }
    }

    /// Redirects the client, because the path of the new name continues in another subtree. Either the path contains a
    /// symlink before a slash, or a directory in it has got another owner.
    fn redirect_to(&mut self, job: Job, crossing: &Crossing, reads: Reads) {
        let crossing = api::Crossing {
            target: 1,
            subtree: SubtreeId(crossing.subtree),
            base: Ino(crossing.base),
            path: crossing.path.clone(),
            consumed: 0,
            path_time: 0,
        };
        self.redirect_client(job, SmallVec::from([crossing]), reads);
    }

    /// Tries an operation again after a short pause. The operation has changed nothing and holds no locks.
    fn retry_later(&mut self, job: Job) {
        let Some(pause) = self.transactions.count_try(job.id) else {
            let error = overloaded("other operations between these subtrees hold the locks all the time");
            return self.fail_when_durable(job, error, Reads::new());
        };
        self.tasks.spawn_timer(pause, Event::RetryJob(job.id));
        self.jobs.park(job, Cause::Other);
    }

    /// Runs a job again whose pause is over.
    pub(in crate::subtree) fn retry_job(&mut self, job: u64) {
        if let Some(job) = self.jobs.resume(job) {
            self.jobs.push(job);
        }
    }
}

/// The encoded result, for repetitions of the request by its session (R9).
fn completed_of(job: &Job, reply: &OpReply) -> Option<Completed> {
    let of_session = matches!(job.to, ReplyTo::Stream(_));
    let result = OperationResult { result: Some(reply.clone()) };
    of_session.then(|| Completed { client_id: job.client.0, request: job.request, result: encode(&result) })
}
