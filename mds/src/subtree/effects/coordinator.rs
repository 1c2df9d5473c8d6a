//! Jobs whose operations concern several subtrees: their probes, prepare requests and answers (R17, R18).

use std::time::Duration;

use pando_cluster_map::TransactionId;
use pando_mds_core::api::{self, Fetch, Reads};
use pando_mds_core::cross_subtree::{CheckStage, CrossSubtreeOp, Directory, Refusal};
use pando_mon_client::MapWatch;
use pando_proto::mds::operation_result::Result as OpReply;
use pando_proto::mds::{Completed, Crossing, OperationResult, Target};
use pando_proto::{Errno, Error, Ino, Reason, SubtreeId};
use smallvec::{SmallVec, smallvec};
use tokio::sync::mpsc;

use crate::command::{SubtreeCommand, run_command};
use crate::results::{encode, error_result};
use crate::subtree::actor::Subtree;
use crate::subtree::errors::overloaded;
use crate::subtree::job::{Job, ReplyTo};
use crate::subtree::messages::Event;
use crate::subtree::replies::Remember;
use crate::subtree::transactions::prepare_round::RoundOutcome;
use crate::subtree::transactions::{Ending, Plan, TransactionEvent};
use crate::trace::Cause;

/// Delay before a client repeats a request that failed because of a split.
const SPLIT_RETRY_DELAY: Duration = Duration::from_millis(20);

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
        if self.transactions.is_full() || self.jobs.is_full(&job) {
            let error = overloaded("too many operations between subtrees are under way");
            return self.fail_when_durable(job, error, Reads::new());
        }
        // I9: the records of a transaction may use the reserve. So a new link has to be refused before it begins.
        if matches!(op.reply, Some(OpReply::Link(_)))
            && op.refusal.is_none()
            && self.space().is_full(self.own.root.shard())
        {
            return self.fail_when_durable(job, Error::no_space(), reads);
        }
        let to = op.remote_name.as_ref().map_or(self.own.subtree, |there| there.subtree);
        match self.is_descendant(op.directory, to) {
            Ok(true) if op.refusal.is_none() => {
                op.refusal = Some(Refusal { errno: Errno::EINVAL, after: CheckStage::Permission });
            }
            Ok(_) => {}
            Err(fetches) => {
                job.fetch_rounds += 1;
                return self.fetch(job, fetches);
            }
        }
        if op.refusal.is_some() || matches!(op.directory, Directory::Plain(_)) {
            return self.probe(job, &op, reads);
        }
        self.begin_transaction(Some(job), op, reads);
    }

    /// True if the subtree `to` lies below a directory that is to be moved there, by the map of this actor (R17). The
    /// error contains the records that are missing for the answer.
    pub(super) fn is_descendant(&mut self, directory: Directory, to: SubtreeId) -> Result<bool, SmallVec<[Fetch; 2]>> {
        let map = &self.map;
        match directory {
            Directory::None => Ok(false),
            Directory::Root(root) => Ok(map.with_descendants([root]).contains(&to)),
            Directory::Plain(ino) => {
                // Find the child of this subtree that is `to`, or lies above it.
                let mut ancestor = to;
                for _ in 0..=map.subtrees.len() {
                    match map.subtrees.get(&ancestor).and_then(|subtree| subtree.parent) {
                        Some(parent) if parent == self.own.subtree => break,
                        Some(parent) => ancestor = parent,
                        None => return Ok(false),
                    }
                }
                Ok(self.namespace.children_below(ino)?.contains(&ancestor))
            }
        }
    }

    /// Asks the other subtree whether it would refuse the operation. If not, a directory that is to be moved becomes a
    /// subtree (R17). The split ends this actor, and the client repeats the operation.
    fn probe(&mut self, job: Job, op: &CrossSubtreeOp, reads: Reads) {
        let record = self.transactions.new_record(op, self.now);
        let round = Plan { op, record: &record }.probe(&job, &self.backends, &self.maps);
        let CrossSubtreeOp { refusal, directory, .. } = *op;
        let reply = op.reply.clone();
        let control = self.control.clone();
        let maps = self.maps.clone();
        let id = job.id;
        self.jobs.park(job, Cause::Other);
        self.spawn(async move {
            let ending = match (round.run().await, refusal) {
                (RoundOutcome::Refused(error, _) | RoundOutcome::TimedOut(error, _), _) => Ending::Refused(error),
                (RoundOutcome::Elsewhere(crossing, _), _) => Ending::Elsewhere(crossing),
                (RoundOutcome::Unchanged(_), Some(_)) => Ending::Unchanged(Box::new(OperationResult { result: reply })),
                (RoundOutcome::Busy(_) | RoundOutcome::Unchanged(_), _) => Ending::Retry,
                (RoundOutcome::Prepared(_), Some(refusal)) => Ending::Refused(Error::posix(refusal.errno)),
                (RoundOutcome::Prepared(_), None) => match directory {
                    Directory::Plain(ino) => {
                        split_directory(control, &maps, ino).await.map_or_else(Ending::Refused, |()| Ending::Retry)
                    }
                    Directory::None | Directory::Root(_) => Ending::Retry,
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
        let holders = plan.transferred_inode().map(|ino| self.namespace.holders(ino)).unwrap_or_default();
        let job = job.and_then(|job| self.jobs.parked(job));
        let round = plan.round(job, &holders, &self.backends, &self.maps);
        self.spawn(async move { Event::Transaction(TransactionEvent::Prepared(id, Box::new(round.run().await))) });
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
        };
        self.redirect_client(job, smallvec![crossing], reads);
    }

    /// Ends a job with an error, when the batches that the error reveals are durable.
    pub(super) fn fail_when_durable(&mut self, job: Job, error: Error, reads: Reads) {
        self.release_job(&job);
        let result = error_result(&self.with_origin(error));
        self.reply_when_durable(job, result, reads, None);
    }

    /// Tries an operation again after a short pause. The operation has changed nothing and holds no locks.
    fn retry_later(&mut self, job: Job) {
        let Some(pause) = self.transactions.count_try(job.id) else {
            let error = overloaded("other operations between these subtrees hold the locks all the time");
            return self.fail_when_durable(job, error, Reads::new());
        };
        self.spawn_timer(pause, Event::RetryJob(job.id));
        self.jobs.park(job, Cause::Other);
    }

    /// Runs a job again whose pause is over.
    pub(in crate::subtree) fn retry_job(&mut self, job: u64) {
        if let Some(job) = self.jobs.resume(job) {
            self.jobs.push(job);
        }
    }
}

/// Makes a directory a subtree. The split ends this actor.
pub(super) async fn split_directory(
    control: mpsc::Sender<SubtreeCommand>,
    maps: &MapWatch,
    ino: Ino,
) -> Result<(), Error> {
    // Checked first, because a split freezes the subtree before the map can refuse it, and the client would repeat the
    // request again and again.
    if maps.current().is_full() {
        let message = "the directory cannot move to another subtree: it would have to become a subtree itself, and the \
                       cluster has no room for more. Merge some subtrees first (pando subtree merge)";
        return Err(Error { message: message.to_owned(), ..Error::posix(Errno::EXDEV) });
    }
    let target = Target { base: ino.0, ..Target::default() };
    let split = run_command(&control, |reply| SubtreeCommand::Split { target, automatic: true, reply });
    split.await.map(|_| ()).map_err(split_refused)
}

/// Makes the error of a failed split retryable, because its cause may be gone at the next try.
fn split_refused(error: Error) -> Error {
    Error::new(Reason::Unavailable, error.message).retry_after(SPLIT_RETRY_DELAY)
}

/// The encoded result, for repetitions of the request by its session (R9).
fn completed_of(job: &Job, reply: &OpReply) -> Option<Completed> {
    let of_session = matches!(job.to, ReplyTo::Stream(_));
    let result = OperationResult { result: Some(reply.clone()) };
    of_session.then(|| Completed { client_id: job.client.0, request: job.request, result: encode(&result) })
}
