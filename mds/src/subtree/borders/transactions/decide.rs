//! Decisions of the map about transactions, and the end of transactions in this subtree (R18).

use pando_cluster_map::{ClusterMap, Decision, TransactionId};
use pando_mds_core::api::{BatchId, Reads};
use pando_mds_core::cross_subtree::Holders;
use pando_proto::mds::{Completed, OperationResult, TransactionRecord};
use pando_proto::{ClientId, Errno, Error, SubtreeId};

use super::open::Role;
use super::prepare_round::proposal;
use super::{Ending, TransactionEffect, Transactions};

/// Finished transactions that one call reports.
const MAX_REPORTED_PER_CALL: usize = 256;

impl Transactions {
    /// Proposes to abort the transactions that the takeover found. If the map has decided before, that decision stands.
    /// A late proposal to commit fails, because the epoch of the subtree has risen.
    pub(super) fn abort_found(&mut self) {
        for id in self.open.keys().copied().collect::<Vec<_>>() {
            self.propose(id, false);
        }
    }

    /// Continues a transaction whose record is durable.
    pub(super) fn continue_stored(&mut self, id: TransactionId) {
        let Some(open) = self.open.get_mut(&id) else { return };
        let Role::Participant { is_prepared, .. } = &mut open.role else { return self.propose(id, true) };
        *is_prepared = true;
        self.effects.push(TransactionEffect::AwaitDecision(id, proposal(&open.record, false, |_| 0)));
        if open.unsettled.is_empty() {
            open.answer_if_prepared();
        }
    }

    /// Proposes to the map to commit or abort a transaction.
    pub(super) fn propose(&mut self, id: TransactionId, commit: bool) {
        let Some(open) = self.open.get(&id) else { return };
        let own = self.own;
        let epochs = |subtree: SubtreeId| match &open.role {
            Role::Coordinator { epochs, .. } if subtree != own.subtree => {
                epochs.iter().find(|(known, _)| *known == subtree).map_or(0, |(_, epoch)| epoch.0)
            }
            _ => own.epoch.0,
        };
        // Only the coordinator waits for the others.
        let others = open.record.participants.iter().map(|id| SubtreeId(*id)).filter(|it| *it != own.subtree);
        let awaited = others.filter(|_| id.coordinator == own.subtree).collect();
        self.effects.push(TransactionEffect::Propose(id, proposal(&open.record, commit, epochs), awaited));
    }

    pub(super) fn note_decision(&mut self, id: TransactionId, decision: Decision) {
        if let Some(open) = self.open.get_mut(&id).filter(|open| open.decision.is_none()) {
            open.decision = Some(decision);
            self.effects.push(TransactionEffect::Apply(id));
        }
    }

    /// Returns the record of a decided transaction, whether it is committed, and the handles that come with its inode.
    pub fn decision(&mut self, id: TransactionId, map: &ClusterMap) -> Option<(&TransactionRecord, bool, &Holders)> {
        let open = self.open.get_mut(&id)?;
        // Nobody would close the handles of a session that has ended.
        open.holders.handles.retain(|one| map.session_is_live(one.client));
        open.holders.silent.retain(|client| map.session_is_live(*client));
        Some((&open.record, open.decision == Some(Decision::Committed), &open.holders))
    }

    /// Returns the result that has to be stored with the decision, for repetitions of the request (R9).
    pub fn completed(&self, id: TransactionId, map: &ClusterMap) -> Option<Completed> {
        let open = self.open.get(&id).filter(|open| open.decision == Some(Decision::Committed))?;
        let is_coordinator = id.coordinator == self.own.subtree;
        open.record.completed.clone().filter(|one| is_coordinator && map.session_is_live(ClientId(one.client_id)))
    }

    /// Notes that a batch has the decision of a transaction, together with the result `completed`.
    #[must_use]
    pub fn applied(
        &mut self,
        id: TransactionId,
        batch: BatchId,
        completed: Option<Completed>,
    ) -> Vec<TransactionEffect> {
        let Some(open) = self.open.get_mut(&id) else { return Vec::new() };
        let is_committed = open.decision == Some(Decision::Committed);
        self.ending.entry(batch).or_default().push(id);
        self.effects.push(TransactionEffect::Unlock(open.record.clone(), is_committed));
        let (job, reply) = match &mut open.role {
            Role::Coordinator { job, op, .. } => (job.take(), op.reply.take()),
            Role::Participant { .. } => (None, None),
            Role::Found => {
                self.recovering -= 1;
                (None, None)
            }
        };
        if let Some(job) = job {
            let ending = match (open.refusal.take(), open.decision) {
                _ if is_committed && reply.is_some() => {
                    Ending::Committed(Box::new(OperationResult { result: reply }), batch, completed)
                }
                (Some(error), _) if !is_committed => Ending::Refused(error),
                (_, Some(Decision::Cycle)) => Ending::Refused(Error::posix(Errno::EINVAL)),
                _ => Ending::Retry,
            };
            self.effects.push(TransactionEffect::EndJob(job, ending, Reads::from(&[batch])));
        } else if let Some(completed) = completed {
            // No repetition of the request has run since the takeover, because nothing else runs before this.
            self.effects.push(TransactionEffect::Adopt(completed, batch));
        }
        self.take_effects()
    }

    /// Ends the transactions whose changes were in a batch that is now in all its shards, and continues those that
    /// waited for the batch. The other subtree reads a transferred inode from the pool, so all its changes must be there.
    pub(super) fn settle(&mut self, batch: BatchId) {
        for id in self.ending.remove(&batch).unwrap_or_default() {
            if let Some(open) = self.open.remove(&id)
                && open.decision == Some(Decision::Committed)
            {
                self.effects.push(TransactionEffect::FinishTransfer(open.record));
            }
            self.unreported.insert(id);
            self.finished.add(id);
        }
        for (id, open) in self.open.iter_mut().filter(|(_, open)| open.unsettled.contains(&batch)) {
            open.unsettled.retain(|one| *one != batch);
            match open.role {
                _ if !open.unsettled.is_empty() => {}
                Role::Coordinator { .. } => self.effects.push(TransactionEffect::Prepare(*id)),
                Role::Participant { .. } | Role::Found => open.answer_if_prepared(),
            }
        }
    }

    /// Reports finished transactions to the map.
    pub(super) fn report_finished(&mut self) {
        if !self.is_reporting && !self.unreported.is_empty() {
            self.is_reporting = true;
            let reported = self.unreported.iter().copied().take(MAX_REPORTED_PER_CALL).collect();
            self.effects.push(TransactionEffect::Report(reported));
        }
    }

    /// Forgets the transactions that the map has as finished in this subtree.
    pub(super) fn forget_reported(&mut self, reported: Vec<TransactionId>) {
        self.is_reporting = false;
        for id in reported {
            self.unreported.remove(&id);
        }
    }

    /// Reports the transactions that are not open here, but that the map still has as unfinished. They ended before the
    /// map was informed, or never began. They must not begin later, when the map has forgotten them.
    pub fn note_unfinished(&mut self, map: &ClusterMap) {
        for id in map.transactions.keys().filter(|id| map.is_unfinished(**id, self.own.subtree)) {
            if !self.open.contains_key(id) {
                self.unreported.insert(*id);
                self.finished.add(*id);
            }
        }
    }
}
