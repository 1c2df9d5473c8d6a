//! Operations on names and inodes of several subtrees (R15, R17, R18).
//!
//! 1. The coordinator is the subtree where the operation began. It locks the names and inodes, and asks the other
//!    subtrees to prepare. The subtree of the other name is asked first, because it may know further participants: the
//!    subtrees that own the inodes.
//! 2. The coordinator stores the transaction in its own `x/` record, and proposes to commit. One command of the map
//!    decides.
//! 3. The participants learn the decision from the map, apply it, and report that to the map.
//! 4. The coordinator applies the decision last, and answers the client. Until then it keeps a transferred inode
//!    locked, so that nobody reads the old copy.
//!
//! Operations that meet a lock wait. A new owner that finds an `x/` record ends the transaction before it serves.
//!
//! [`Transactions`] takes events, and returns the effects that the actor has to carry out.

mod coordinator;
mod decide;
mod events;
mod finished;
mod handles;
mod open;
mod participant;
pub(in crate::subtree) mod prepare_round;
mod requests;
mod start;
mod validated_prepare;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use pando_cluster_map::{ClusterMap, TransactionId};
use pando_mds_core::api::BatchId;
use pando_proto::mds::TransactionRecord;

pub(in crate::subtree) use self::events::TransactionEffect;
pub(crate) use self::events::{Ending, TransactionEvent};
use self::finished::FinishedTransactions;
use self::handles::id_of;
use self::open::{OpenTransaction, Role};
pub(in crate::subtree) use self::participant::{Admission, answer_of, prepared_response};
pub(in crate::subtree) use self::requests::Plan;
pub(in crate::subtree) use self::start::{Probe, ProbeDecision, Start, StartConditions};
pub(crate) use self::validated_prepare::{Prepare, PrepareReply, ValidatedPrepare};
use crate::ownership::Ownership;

/// Transactions of one subtree at once (I8).
const MAX_OPEN: usize = 1024;

/// All transactions of a subtree.
pub(in crate::subtree) struct Transactions {
    own: Ownership,
    /// Number of the last transaction of this process.
    counter: Rc<Cell<u64>>,
    open: BTreeMap<TransactionId, OpenTransaction>,
    /// Number of transactions that the takeover found and that have not ended. Until they have, nothing else runs.
    recovering: usize,
    /// Transactions that end when a batch is in all shards.
    ending: BTreeMap<BatchId, Vec<TransactionId>>,
    /// Ended transactions that the map has not heard of yet.
    unreported: BTreeSet<TransactionId>,
    finished: FinishedTransactions,
    /// A report to the map is in flight.
    is_reporting: bool,
    /// Number of tries of each job that met locks of other transactions.
    tries: BTreeMap<u64, u32>,
    /// The inode of the root may have another name than the map says.
    is_root_name_due: bool,
    /// The effects of the event that is being handled.
    effects: Vec<TransactionEffect>,
}

impl Transactions {
    /// Creates the state after a takeover, from the `x/` records. Nothing else runs before these have ended.
    pub fn restore(own: Ownership, counter: Rc<Cell<u64>>, records: Vec<TransactionRecord>) -> Self {
        let found = |record: TransactionRecord| (id_of(&record), OpenTransaction::new(record, Role::Found));
        let open: BTreeMap<_, _> = records.into_iter().map(found).collect();
        Self {
            own,
            counter,
            recovering: open.len(),
            open,
            ending: BTreeMap::new(),
            unreported: BTreeSet::new(),
            finished: FinishedTransactions::default(),
            is_reporting: false,
            tries: BTreeMap::new(),
            is_root_name_due: false,
            effects: Vec::new(),
        }
    }

    /// Handles an event. The caller carries out the effects in their order, before the next event.
    #[must_use]
    pub fn handle(&mut self, event: TransactionEvent) -> Vec<TransactionEffect> {
        match event {
            TransactionEvent::Resume => self.abort_found(),
            TransactionEvent::Prepared(id, outcome) => self.end_prepare_round(id, *outcome),
            TransactionEvent::Stored(id) => self.continue_stored(id),
            TransactionEvent::Decided(id, decision) => self.note_decision(id, decision),
            TransactionEvent::Settled(batch) => self.settle(batch),
            TransactionEvent::TurnEnded => self.report_finished(),
            TransactionEvent::Reported(reported) => self.forget_reported(reported),
        }
        self.take_effects()
    }

    fn take_effects(&mut self) -> Vec<TransactionEffect> {
        std::mem::take(&mut self.effects)
    }

    /// True if no further transaction may begin.
    fn is_full(&self) -> bool {
        self.open.len() >= MAX_OPEN
    }

    /// Counts a job that stores the name of the root in its inode (R15). Returns false if such a job exists.
    pub fn begin_root_rename(&mut self) -> bool {
        !std::mem::replace(&mut self.is_root_name_due, true)
    }

    /// Notes that the inode of the root has the name that the map has.
    pub fn end_root_rename(&mut self) {
        self.is_root_name_due = false;
    }

    /// True if the subtree must not be frozen now.
    pub fn is_busy(&self) -> bool {
        !self.open.is_empty() || self.is_root_name_due
    }

    /// True if transactions from before the takeover have to end before anything else runs.
    pub fn is_recovering(&self) -> bool {
        self.recovering > 0
    }

    /// Forgets finished transactions of coordinators that no longer exist (I8).
    pub fn forget_coordinators(&mut self, map: &ClusterMap) {
        self.finished.retain_coordinators(|coordinator| map.subtrees.contains_key(&coordinator));
    }

    /// Forgets how often a job was tried.
    pub fn forget_tries(&mut self, job: u64) {
        if !self.tries.is_empty() {
            self.tries.remove(&job);
        }
    }
}

#[cfg(test)]
mod tests;
