//! Transactions that this subtree coordinates, because the operation began here (R18).

use std::time::Duration;

use pando_cluster_map::TransactionId;
use pando_mds_core::api::Reads;
use pando_mds_core::cross_subtree::{CrossSubtreeOp, Holders};
use pando_proto::mds::{
    ExchangedInode, FileKind, NameInsertion, OperationResult, Reparenting, TransactionRecord, TransactionState,
};
use pando_proto::{Error, Ino, Reason, SubtreeId};
use smallvec::SmallVec;

use super::handles::{holders_of, id_of};
use super::open::{OpenTransaction, Role};
use super::prepare_round::{MaybePrepared, Prepared, RoundOutcome};
use super::{Ending, Plan, TransactionEffect, Transactions};

/// Tries of an operation that meets locks of other transactions.
const MAX_TRIES: u32 = 64;

impl Transactions {
    /// Creates the record of a new transaction, without the result for the client.
    pub fn new_record(&self, op: &CrossSubtreeOp, now: i64) -> TransactionRecord {
        let number = self.counter.get() + 1;
        self.counter.set(number);
        let mut participants = vec![self.own.subtree.0];
        let wanted = op.remote_links.iter().map(|wanted| wanted.subtree);
        add_participants(&mut participants, op.remote_name.iter().map(|there| there.subtree).chain(wanted));
        let mut removal = op.removals.iter().cloned();
        let mut insertion = op.insertions.iter().cloned();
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
            reparenting: roots.next(),
            more_reparenting: roots.collect(),
            now,
            ..TransactionRecord::default()
        }
    }

    /// Begins a transaction for the parked job with this number. Without a job, the transaction is a step that must be
    /// done before another operation.
    #[must_use]
    pub fn begin(
        &mut self,
        record: TransactionRecord,
        job: Option<u64>,
        op: Box<CrossSubtreeOp>,
        reads: Reads,
    ) -> Vec<TransactionEffect> {
        let id = id_of(&record);
        self.effects.push(TransactionEffect::Lock(record.clone()));
        let unsettled = op.unsettled.clone();
        if unsettled.is_empty() {
            self.effects.push(TransactionEffect::Prepare(id));
        }
        let role = Role::Coordinator { job, op, epochs: SmallVec::new() };
        self.open.insert(id, OpenTransaction { reads, unsettled, ..OpenTransaction::new(record, role) });
        self.take_effects()
    }

    /// Returns a transaction that this subtree coordinates, and the number of its job.
    pub fn plan(&self, id: TransactionId) -> Option<(Plan<'_>, Option<u64>)> {
        let open = self.open.get(&id)?;
        let Role::Coordinator { job, op, .. } = &open.role else { return None };
        Some((Plan { op, record: &open.record }, *job))
    }

    /// Handles the outcome of the prepare requests.
    pub(super) fn end_prepare_round(&mut self, id: TransactionId, outcome: RoundOutcome) {
        match outcome {
            RoundOutcome::Prepared(prepared) => self.store_prepared(id, prepared),
            RoundOutcome::Unchanged(maybe_prepared) if maybe_prepared.is_empty() => {
                self.cancel(id, |op| Ending::Unchanged(Box::new(OperationResult { result: op.reply })));
            }
            RoundOutcome::Busy(maybe_prepared) if maybe_prepared.is_empty() => self.cancel(id, |_| Ending::Retry),
            RoundOutcome::Refused(error, maybe_prepared) if maybe_prepared.is_empty() => {
                self.cancel(id, |_| Ending::Refused(error));
            }
            RoundOutcome::Elsewhere(crossing, maybe_prepared) if maybe_prepared.is_empty() => {
                self.cancel(id, |_| Ending::Elsewhere(crossing));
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
                if let Some((_, Some(job))) = self.plan(id) {
                    self.tries.insert(job, MAX_TRIES);
                }
                self.abort(id, maybe_prepared, None);
            }
        }
    }

    /// Proposes to abort a transaction. The client gets the error `refusal`; without one, the operation is tried again.
    fn abort(&mut self, id: TransactionId, maybe_prepared: MaybePrepared, refusal: Option<Error>) {
        let Some(open) = self.open.get_mut(&id) else { return };
        add_participants(&mut open.record.participants, maybe_prepared.into_iter());
        open.refusal = refusal;
        self.propose(id, false);
    }

    /// Stores the transaction after all participants have prepared. The map decides when the record is durable.
    fn store_prepared(&mut self, id: TransactionId, prepared: Prepared) {
        let Prepared { epochs, routes, exchanged, .. } = prepared;
        let own = self.own.subtree;
        let maybe_prepared: MaybePrepared = epochs.iter().map(|(subtree, _)| *subtree).collect();
        let Some(open) = self.open.get_mut(&id) else { return };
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
        self.effects.push(TransactionEffect::Lock(open.record.clone()));
        self.effects.push(TransactionEffect::Store(id, open.record.clone(), open.reads.clone()));
    }

    /// Ends a transaction that no participant knows of.
    fn cancel(&mut self, id: TransactionId, ending: impl FnOnce(CrossSubtreeOp) -> Ending) {
        let Some(open) = self.open.remove(&id) else { return };
        self.effects.push(TransactionEffect::Unlock(open.record, false));
        if let Role::Coordinator { job: Some(job), op, .. } = open.role {
            self.effects.push(TransactionEffect::EndJob(job, ending(*op), open.reads));
        }
    }

    /// Counts a try of a job that has met locks. Returns the pause before the next try, or `None` after the last one.
    /// The pause differs between subtrees and tries, so that two operations do not block each other again and again.
    pub fn count_try(&mut self, job: u64) -> Option<Duration> {
        let tries = self.tries.entry(job).or_default();
        *tries += 1;
        let subtree = self.own.subtree.0;
        let spread = (subtree * 7 + u64::from(*tries) * (3 + subtree % 5)) % 23;
        (*tries <= MAX_TRIES).then_some(Duration::from_millis(1 + spread))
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
    Ok(holders_of(exchanged.handles, (exchanged.append_end, exchanged.appends_known), &exchanged.silent_sessions))
}
