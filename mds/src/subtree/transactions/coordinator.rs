//! Transactions that this subtree coordinates, because the operation began here (R18).

use std::rc::Rc;
use std::time::Duration;

use pando_cluster_map::TransactionId;
use pando_mds_core::api::{self, BatchId, Fetch, Reads};
use pando_mds_core::cross_subtree::{CheckStage, CrossSubtreeOp, Directory, Holders, InsertMode, Refusal};
use pando_mon_client::MapWatch;
use pando_proto::mds::operation_result::Result as OpReply;
use pando_proto::mds::{
    self, Completed, Crossing, ExchangedInode, FileKind, NameInsertion, OperationResult, PrepareRequest, Reparenting,
    Target, TransactionRecord, TransactionState,
};
use pando_proto::{Errno, Error, Ino, Reason, SubtreeId};
use smallvec::{SmallVec, smallvec};
use tokio::sync::mpsc;

use super::decide::MAX_TRIES;
use super::handles::{handle_to_proto, holders_of, id_of};
use super::prepare_round::{MaybePrepared, PrepareRound, Prepared, RoundOutcome};
use super::state::{MAX_OPEN, OpenTransaction, Role, SplitFailure, Step};
use crate::command::{SubtreeCommand, run_command};
use crate::results::encode;
use crate::subtree::actor::Subtree;
use crate::subtree::commits::OnDurable;
use crate::subtree::errors::overloaded;
use crate::subtree::job::{Job, ReplyTo};
use crate::subtree::messages::Event;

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
        if self.transactions.open.len() >= MAX_OPEN || self.jobs.is_full(&job) {
            let error = overloaded("too many operations between subtrees are under way");
            return self.fail_when_durable(job, error, Reads::new());
        }
        // I9: the records of a transaction may use the reserve. So a new link has to be refused before it begins.
        if matches!(op.reply, Some(OpReply::Link(_))) && op.refusal.is_none() && self.is_home_full() {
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
    pub(in crate::subtree) fn is_descendant(
        &mut self,
        directory: Directory,
        to: SubtreeId,
    ) -> Result<bool, SmallVec<[Fetch; 2]>> {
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
        let record = self.new_record(Some(&job), op);
        let mut round = self.new_round(Some(&job), op, &record, &Holders::default());
        round.roots.clear();
        round.wanted.clear();
        if let Some(request) = &mut round.request {
            request.probe = true;
        }
        let (refusal, directory, reply) = (op.refusal, op.directory, op.reply.clone());
        let (control, maps) = (self.control.clone(), self.maps.clone());
        let id = job.id;
        self.jobs.park(job);
        self.spawn(async move {
            let outcome = match (round.run().await, refusal) {
                (RoundOutcome::Refused(error, _) | RoundOutcome::TimedOut(error, _), _) => {
                    Err(SplitFailure::Refused(error))
                }
                (RoundOutcome::Elsewhere(crossing, _), _) => Err(SplitFailure::Elsewhere(crossing)),
                (RoundOutcome::Unchanged(_), Some(_)) => {
                    Err(SplitFailure::Unchanged(Box::new(OperationResult { result: reply })))
                }
                // The operation is tried again.
                (RoundOutcome::Busy(_) | RoundOutcome::Unchanged(_), _) => Ok(()),
                (RoundOutcome::Prepared(_), Some(refusal)) => Err(SplitFailure::Refused(Error::posix(refusal.errno))),
                (RoundOutcome::Prepared(_), None) => match directory {
                    Directory::Plain(ino) => split_directory(control, &maps, ino).await.map_err(SplitFailure::Refused),
                    Directory::None | Directory::Root(_) => Ok(()),
                },
            };
            Event::SplitFinished(id, outcome, reads)
        });
    }

    /// Continues an operation after its probe, and after the split if there was one.
    pub(in crate::subtree) fn split_finished(&mut self, job: u64, outcome: Result<(), SplitFailure>, reads: Reads) {
        let Some(job) = self.jobs.resume(job) else { return };
        match outcome {
            Ok(()) => self.retry_later(job),
            Err(SplitFailure::Refused(error)) => self.fail_when_durable(job, error, reads),
            Err(SplitFailure::Elsewhere(crossing)) => self.redirect_to(job, &crossing, reads),
            Err(SplitFailure::Unchanged(result)) => {
                self.release_job(&job);
                self.reply_when_durable(job, *result, reads, None);
            }
        }
    }

    /// Creates the record of a new transaction.
    fn new_record(&self, job: Option<&Job>, op: &CrossSubtreeOp) -> TransactionRecord {
        let number = self.transaction_counter.get() + 1;
        self.transaction_counter.set(number);
        let mut participants = vec![self.own.subtree.0];
        let wanted = op.remote_links.iter().map(|wanted| wanted.subtree);
        for subtree in op.remote_name.iter().map(|there| there.subtree).chain(wanted) {
            if !participants.contains(&subtree.0) {
                participants.push(subtree.0);
            }
        }
        let (mut removal, mut insertion) = (op.removals.iter().cloned(), op.insertions.iter().cloned());
        let mut roots = op.reparenting.iter().cloned();
        TransactionRecord {
            coordinator: self.own.subtree.0,
            epoch: self.own.epoch.0,
            number,
            participants,
            state: TransactionState::Prepared.into(),
            removal: removal.next(),
            more_removals: removal.collect(),
            insertion: insertion.next(),
            more_insertions: insertion.collect(),
            links: op.links.to_vec(),
            completed: job.zip(op.reply.as_ref()).and_then(|(job, reply)| completed_of(job, reply)),
            reparenting: roots.next(),
            more_reparenting: roots.collect(),
            now: self.now,
            ..TransactionRecord::default()
        }
    }

    /// Creates the prepare requests for the other subtrees. The requests do not contain the changes of this subtree.
    fn new_round(
        &self,
        job: Option<&Job>,
        op: &CrossSubtreeOp,
        record: &TransactionRecord,
        holders: &Holders,
    ) -> PrepareRound {
        let template = TransactionRecord {
            coordinator: record.coordinator,
            participants: record.participants.clone(),
            state: record.state,
            epoch: record.epoch,
            number: record.number,
            now: record.now,
            ..TransactionRecord::default()
        };
        let template = PrepareRequest { record: Some(template), ..PrepareRequest::default() };
        PrepareRound {
            mons: Rc::clone(&self.backends.mons),
            peers: Rc::clone(&self.backends.peers),
            maps: self.maps.clone(),
            roots: op.reparenting.iter().map(|root| SubtreeId(root.child)).collect(),
            request: insertion_request(op, &template, holders).map(|request| with_route(job, op, request)),
            wanted: op.remote_links.iter().map(|wanted| (wanted.subtree, wanted.change.clone())).collect(),
            template,
        }
    }

    /// Locks the names and inodes of a transaction, and asks the participants to prepare. Without a job, the
    /// transaction is a step that must be done before another operation.
    pub(in crate::subtree) fn begin_transaction(&mut self, job: Option<Job>, op: Box<CrossSubtreeOp>, reads: Reads) {
        let record = self.new_record(job.as_ref(), &op);
        let id = id_of(&record);
        self.namespace.lock(&record);
        let unsettled = op.unsettled.clone();
        let is_settled = unsettled.is_empty();
        let job_id = job.as_ref().map(|job| job.id);
        job.into_iter().for_each(|job| self.jobs.park(job));
        let role = Role::Coordinator { job: job_id, op, epochs: SmallVec::new() };
        self.transactions.open.insert(id, OpenTransaction { reads, unsettled, ..OpenTransaction::new(record, role) });
        if is_settled {
            self.send_prepare(id);
        }
    }

    /// Continues the transactions that waited until a batch is in all its shards. The other subtree reads a transferred
    /// inode from the pool, so all changes of the inode must be there.
    pub(in crate::subtree) fn note_settled_batch(&mut self, batch: BatchId) {
        let mut settled = Vec::new();
        for (id, open) in &mut self.transactions.open {
            if open.unsettled.contains(&batch) {
                open.unsettled.retain(|one| *one != batch);
                if open.unsettled.is_empty() {
                    settled.push((*id, matches!(open.role, Role::Coordinator { .. })));
                }
            }
        }
        for (id, is_coordinator) in settled {
            if is_coordinator { self.send_prepare(id) } else { self.answer_prepared(id) }
        }
    }

    /// Asks the participants of a transaction to prepare.
    fn send_prepare(&mut self, id: TransactionId) {
        let Some(open) = self.transactions.open.get(&id) else { return };
        let Role::Coordinator { job, op, .. } = &open.role else { return };
        let transferred = op.removals.iter().find(|removal| removal.moves_inode);
        let holders = transferred.map(|removal| self.namespace.holders(Ino(removal.ino))).unwrap_or_default();
        let job = job.and_then(|job| self.jobs.parked(job));
        let round = self.new_round(job, op, &open.record, &holders);
        self.spawn(async move { Event::Transaction(id, Step::Prepared(Box::new(round.run().await))) });
    }

    /// Handles the outcome of the prepare requests.
    pub(in crate::subtree) fn on_prepare_outcome(&mut self, id: TransactionId, outcome: RoundOutcome) {
        match outcome {
            RoundOutcome::Prepared(prepared) => self.store_prepared(id, prepared),
            RoundOutcome::Unchanged(maybe_prepared) if maybe_prepared.is_empty() => {
                if let Some((job, op, reads)) = self.cancel_transaction(id) {
                    self.release_job(&job);
                    self.reply_when_durable(job, OperationResult { result: op.reply }, reads, None);
                }
            }
            RoundOutcome::Busy(maybe_prepared) if maybe_prepared.is_empty() => {
                if let Some((job, ..)) = self.cancel_transaction(id) {
                    self.retry_later(job);
                }
            }
            RoundOutcome::Refused(error, maybe_prepared) if maybe_prepared.is_empty() => {
                if let Some((job, _, reads)) = self.cancel_transaction(id) {
                    self.fail_when_durable(job, error, reads);
                }
            }
            RoundOutcome::Elsewhere(crossing, maybe_prepared) if maybe_prepared.is_empty() => {
                if let Some((job, _, reads)) = self.cancel_transaction(id) {
                    self.redirect_to(job, &crossing, reads);
                }
            }
            // These participants may hold locks, or may take them when a late copy of the request arrives. They release
            // the locks when the map has aborted the transaction. Then the operation is tried again.
            RoundOutcome::Busy(maybe_prepared)
            | RoundOutcome::Unchanged(maybe_prepared)
            | RoundOutcome::Elsewhere(_, maybe_prepared) => {
                self.abort(id, maybe_prepared, None);
            }
            RoundOutcome::Refused(error, maybe_prepared) => self.abort(id, maybe_prepared, Some(error)),
            RoundOutcome::TimedOut(error, maybe_prepared) => {
                let subtree = self.own.subtree;
                tracing::info!(%subtree, ?id, %error, "aborting a transaction: a participant does not answer");
                // This was the last try: after the abort, the client gets an error and repeats the request.
                if let Some(OpenTransaction { role: Role::Coordinator { job: Some(job), .. }, .. }) =
                    self.transactions.open.get(&id)
                {
                    self.transactions.tries.insert(*job, MAX_TRIES);
                }
                self.abort(id, maybe_prepared, None);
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

    /// Proposes to abort a transaction. The client gets the error `refusal`; without one, the operation is tried again.
    fn abort(&mut self, id: TransactionId, maybe_prepared: MaybePrepared, refusal: Option<Error>) {
        let Some(open) = self.transactions.open.get_mut(&id) else { return };
        add_participants(&mut open.record.participants, maybe_prepared.into_iter());
        open.refusal = refusal;
        self.propose_decision(id, false);
    }

    /// Stores the transaction after all participants have prepared. The map decides when the record is durable.
    fn store_prepared(&mut self, id: TransactionId, prepared: Prepared) {
        let Prepared { epochs, routes, exchanged, .. } = prepared;
        let own = self.own.subtree;
        let maybe_prepared: MaybePrepared = epochs.iter().map(|(subtree, _)| *subtree).collect();
        let Some(open) = self.transactions.open.get_mut(&id) else { return };
        add_participants(&mut open.record.participants, maybe_prepared.iter().copied());
        if let Some(exchanged) = exchanged {
            let from = maybe_prepared.first().copied().unwrap_or(own);
            match accept_exchanged(&mut open.record, from, exchanged) {
                Ok(holders) => open.holders = holders,
                Err(error) => return self.abort(id, maybe_prepared, Some(error)),
            }
        }
        let record = &mut open.record;
        for reparenting in record.reparenting.iter_mut().chain(&mut record.more_reparenting) {
            let route = routes.iter().find(|(child, _)| child.0 == reparenting.child);
            reparenting.route = route.map_or(0, |(_, route)| *route);
        }
        if let Role::Coordinator { epochs: known, .. } = &mut open.role {
            *known = epochs;
        }
        // The record has grown, and so the locks do too.
        self.namespace.lock(&open.record);
        let change = self.namespace.store_transaction(&open.record);
        let reads = open.reads.clone();
        let batch = self.admit(change, &reads, None);
        self.commits.when_durable(batch, OnDurable::Decide(id));
    }

    /// Ends a transaction that no participant knows of, and returns its job.
    fn cancel_transaction(&mut self, id: TransactionId) -> Option<(Job, Box<CrossSubtreeOp>, Reads)> {
        let open = self.transactions.open.remove(&id)?;
        for ino in self.namespace.unlock(&open.record, false) {
            self.wake_inode(ino);
        }
        match open.role {
            Role::Coordinator { job: Some(job), op, .. } => Some((self.jobs.resume(job)?, op, open.reads)),
            _ => None,
        }
    }
}

/// Adds subtrees to the participants of a transaction.
fn add_participants(participants: &mut Vec<u64>, more: impl Iterator<Item = SubtreeId>) {
    for subtree in more {
        if !participants.contains(&subtree.0) {
            participants.push(subtree.0);
        }
    }
}

/// Adds the route that the client used for the other name, so that the participant can check it (R16). If the client
/// did not name that path, there is no route.
fn with_route(job: Option<&Job>, op: &CrossSubtreeOp, request: PrepareRequest) -> PrepareRequest {
    let chosen = op.remote_name.as_ref().is_some_and(|there| there.mode != InsertMode::Adopt);
    let (route, subtree) = job.filter(|_| chosen).map_or((0, 0), |job| (job.route_versions[1], job.second_subtree.0));
    PrepareRequest { route, route_subtree: subtree, ..request }
}

/// Creates the request to the subtree of the other name.
fn insertion_request(op: &CrossSubtreeOp, template: &PrepareRequest, holders: &Holders) -> Option<PrepareRequest> {
    let there = op.remote_name.as_ref()?;
    let handles = holders.handles.iter().map(handle_to_proto);
    let mode = match there.mode {
        InsertMode::Exchange => mds::InsertMode::Exchange,
        InsertMode::Link => mds::InsertMode::Link,
        InsertMode::Replace | InsertMode::NoReplace | InsertMode::Adopt => mds::InsertMode::Replace,
    };
    let mut record = template.record.clone().unwrap_or_default();
    record.insertion = Some(there.insertion.clone());
    record.links = there.links.to_vec();
    let from = op.removals.first();
    Some(PrepareRequest {
        subtree: there.subtree.0,
        record: Some(record),
        no_replace: there.mode == InsertMode::NoReplace,
        caller: op.caller.clone(),
        slash: there.slash,
        refused_errno: op.refusal.map_or(0, |refusal| refusal.errno.0),
        refused_after: op.refusal.map_or(0, |refusal| refusal.after as u32),
        handles: handles.collect(),
        append_end: holders.append.0,
        appends_known: holders.append.1,
        mode: mode.into(),
        from_dir: from.map_or(0, |removal| removal.dir),
        from_name: from.map(|removal| removal.name.clone()).unwrap_or_default(),
        ..PrepareRequest::default()
    })
}

/// Adds the inode that comes in exchange to the record, under the name that leaves this subtree. Returns the open
/// handles of the inode.
fn accept_exchanged(
    record: &mut TransactionRecord,
    from: SubtreeId,
    exchanged: ExchangedInode,
) -> Result<Holders, Error> {
    let invalid = || Error::new(Reason::Internal, "the other subtree sent no valid inode for the exchange");
    let (Some(removal), Some(insertion)) = (&record.removal, exchanged.insertion) else { return Err(invalid()) };
    let kind = FileKind::try_from(insertion.kind).unwrap_or(FileKind::Unspecified);
    if !Ino(insertion.ino).is_valid() || kind == FileKind::Unspecified {
        return Err(invalid());
    }
    let (dir, name) = (removal.dir, removal.name.clone());
    if exchanged.root != 0 {
        record.more_reparenting.push(Reparenting {
            child: exchanged.root,
            // Set by `store_prepared`, from the routes that were raised.
            route: 0,
            from: from.0,
            parent: record.coordinator,
            parent_dir: dir,
            name: name.clone(),
        });
    }
    let NameInsertion { ino, kind, inode, .. } = insertion;
    record.more_insertions.push(NameInsertion { dir, name, ino, kind, inode, ..NameInsertion::default() });
    Ok(holders_of(exchanged.handles, (exchanged.append_end, exchanged.appends_known)))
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
