//! Transactions that another subtree coordinates, and in which this one is a participant (R18).

use pando_cluster_map::ClusterMap;
use pando_mds_core::cross_subtree::{Directory, Holders, PreparedChange};
use pando_proto::mds::prepare_response::Answer;
use pando_proto::mds::{ExchangedInode, NameInsertion, PrepareResponse, TransactionRecord, WantedLinks};
use pando_proto::{Epoch, Error, Ino, Reason};

use super::handles::{handle_to_proto, id_of};
use super::open::{OpenTransaction, Role};
use super::validated_prepare::{PrepareReply, ValidatedPrepare};
use super::{TransactionEffect, Transactions};
use crate::subtree::actor::errors::overloaded;

/// The way in which the subtree takes prepare requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// The subtree serves.
    Open,
    /// The subtree is about to be frozen.
    Draining,
    /// The subtree is frozen, or has stopped serving.
    Closed,
}

/// Returns a response that has nothing but this answer.
pub fn answer_of(answer: Answer) -> PrepareResponse {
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

    /// Answers the coordinator, if this subtree is prepared. All changes of a transferred inode are in the pool by now.
    pub(super) fn answer_if_prepared(&mut self) {
        if let Role::Participant { replies, response, is_prepared: true } = &mut self.role {
            for reply in std::mem::take(replies) {
                let _ = reply.send(Ok((**response).clone()));
            }
        }
    }
}

impl Transactions {
    /// Answers a prepare request that need not run, or must not run. Otherwise the caller gets `reply` back.
    pub fn admit_prepare(
        &mut self,
        prepare: &ValidatedPrepare,
        reply: PrepareReply,
        admission: Admission,
        map: &ClusterMap,
    ) -> Option<PrepareReply> {
        let id = id_of(&prepare.record);
        match self.open.get_mut(&id) {
            Some(OpenTransaction { role: Role::Coordinator { .. }, decision: None, .. }) if prepare.is_own => {
                return Some(reply);
            }
            Some(open) => {
                open.add_repetition(reply);
                return None;
            }
            None => {}
        }
        let is_refused = admission == Admission::Closed || self.is_recovering() || prepare.is_own;
        let answer = if is_refused || map.transactions.contains_key(&id) {
            Err(unavailable())
        } else if self.finished.contains(id) || admission == Admission::Draining {
            // A draining subtree waits for its own transactions. If it also waited for those of others, two draining
            // subtrees could block each other until both time out.
            Ok(answer_of(Answer::Busy(true)))
        } else if self.is_full() {
            Err(overloaded("too many operations between subtrees are under way"))
        } else {
            return Some(reply);
        };
        let _ = reply.send(answer);
        None
    }

    /// True if another copy of a request has run while this one waited. If it ran too, it would meet the locks of its own
    /// transaction.
    pub fn is_duplicate(&self, prepare: &ValidatedPrepare) -> bool {
        let id = id_of(&prepare.record);
        !prepare.is_own && (self.open.contains_key(&id) || self.finished.contains(id))
    }

    /// Answers such a request.
    pub fn answer_duplicate(&mut self, prepare: &ValidatedPrepare, reply: PrepareReply) {
        match self.open.get_mut(&id_of(&prepare.record)) {
            Some(open) => open.add_repetition(reply),
            None => drop(reply.send(Ok(answer_of(Answer::Busy(true))))),
        }
    }

    /// Adds a change to a transaction that this subtree coordinates: the subtree also owns one of the inodes.
    #[must_use]
    pub fn prepare_own(
        &mut self,
        prepare: &ValidatedPrepare,
        ready: PreparedChange,
        reply: PrepareReply,
    ) -> Vec<TransactionEffect> {
        let mut answer = Answer::Busy(true);
        if let Some(open) = self.open.get_mut(&id_of(&prepare.record)).filter(|open| open.decision.is_none()) {
            open.record.links.extend(ready.links);
            open.reads.extend(ready.reads);
            self.effects.push(TransactionEffect::Lock(open.record.clone()));
            answer = Answer::PreparedEpoch(self.own.epoch.0);
        }
        let _ = reply.send(Ok(answer_of(answer)));
        self.take_effects()
    }

    /// Begins the part of this subtree in the transaction of another one. The coordinator gets `response` when the
    /// record is durable.
    #[must_use]
    pub fn prepare_participant(
        &mut self,
        prepare: ValidatedPrepare,
        ready: PreparedChange,
        response: PrepareResponse,
        reply: PrepareReply,
    ) -> Vec<TransactionEffect> {
        let ValidatedPrepare { record, holders, .. } = prepare;
        let id = id_of(&record);
        let PreparedChange { insertion, removal, links, unsettled, reads, .. } = ready;
        let record = TransactionRecord { insertion, removal, links, ..record };
        self.effects.push(TransactionEffect::Lock(record.clone()));
        self.effects.push(TransactionEffect::Store(id, record.clone(), reads));
        let role = Role::Participant { replies: vec![reply], response: Box::new(response), is_prepared: false };
        self.open.insert(id, OpenTransaction { holders, unsettled, ..OpenTransaction::new(record, role) });
        self.take_effects()
    }
}

/// Creates the answer that this subtree is prepared under `epoch`. `holders_of` returns the open handles of an inode.
pub fn prepared_response(ready: &PreparedChange, epoch: Epoch, holders_of: impl Fn(Ino) -> Holders) -> PrepareResponse {
    let wanted = ready
        .remote_links
        .iter()
        .map(|wanted| WantedLinks { subtree: wanted.subtree.0, change: Some(wanted.change.clone()) });
    let exchanged = ready.removal.as_ref().map(|removal| {
        let inode = ready.inode.clone();
        let is_transferred = !inode.is_empty();
        let holders = if is_transferred { holders_of(Ino(removal.ino)) } else { Holders::default() };
        let root = match ready.directory {
            Directory::Root(root) => root.0,
            Directory::None | Directory::Plain(_) => 0,
        };
        ExchangedInode {
            insertion: Some(NameInsertion { ino: removal.ino, kind: removal.kind, inode, ..NameInsertion::default() }),
            root,
            handles: holders.handles.iter().map(handle_to_proto).collect(),
            append_end: holders.append.0,
            appends_known: holders.append.1,
            silent_sessions: holders.silent.iter().map(|client| client.0).collect(),
        }
    });
    let epoch = Answer::PreparedEpoch(epoch.0);
    PrepareResponse { wanted: wanted.collect(), exchanged, ..answer_of(epoch) }
}

fn unavailable() -> Error {
    Error::new(Reason::Unavailable, "the subtree is being opened, split, merged or moved: try again")
}
