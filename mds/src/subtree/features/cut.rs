//! The part of one subtree in the cut of a snapshot (R105).
//!
//! 1. The subtree ends its exclusive leases, and serves ordinary requests meanwhile.
//! 2. It holds changes. When its transactions have ended, and its batches are in the pool, it names its writers.
//! 3. The map ends the cut, with or without a snapshot. The held changes run, and store versions if there is one.
//!
//! A subtree outside the snapshot does all this only for its files with several names, and for transactions.
//!
//! [`Cuts`] takes events, answers the coordinators, and returns the effects that the actor has to carry out.

use std::rc::Rc;
use std::time::Duration;

use pando_mds_core::Namespace;
use pando_mds_core::api::{BatchId, Done, Outcome};
use pando_mds_core::snapshots::is_linked;
use pando_proto::mds::{LeasedInode, SynchronizeStep};
use pando_proto::{ClientId, Error, Ino, Reason};
use tokio::sync::Mutex;

use super::replacements::Replacements;
use super::writers::Writers;
use crate::snapshots::{DOWNGRADE_TIME, HOLD_TIME};
use crate::subtree::actor::map_view::MapView;
use crate::subtree::actor::messages::Synchronize;

/// A subtree ends a cut itself so long after the coordinator would have done it.
pub(in crate::subtree) const SLACK: Duration = Duration::from_millis(500);

/// An event that begins, continues or ends a cut.
pub(in crate::subtree) enum CutEvent {
    /// A coordinator asks for a step.
    Request(Synchronize),
    /// A turn has ended, in which a step may have become complete.
    TurnEnded,
    /// The actor has a new map, which may have ended the cut.
    MapChanged,
    /// The time of [`CutEffect::StartTimer`] is over.
    Overdue(u32),
}

/// The state of the subtree at the time of an event.
pub(in crate::subtree) struct CutConditions<'a> {
    pub view: &'a MapView,
    /// The actor serves no longer, and is about to end.
    pub is_stopped: bool,
    pub has_freeze: bool,
    pub has_transaction: bool,
    pub has_exclusive_lease: bool,
    /// An exclusive lease may cover a file with several names.
    pub has_linked_lease: bool,
    /// The oldest and the newest batch that are not in all their shards.
    pub unsettled: Option<(BatchId, BatchId)>,
}

/// Work of the actor that follows from an event of the cuts.
#[derive(Debug, PartialEq)]
pub(in crate::subtree) enum CutEffect {
    RecallLeases,
    /// Report [`CutEvent::Overdue`] for this cut after the time.
    StartTimer(u32, Duration),
    /// Ask the mons to end this cut, because its coordinator has gone away. Then report [`CutEvent::Overdue`] again.
    Abort(u32),
    /// Handle the end of a spill that was held.
    EndSpill(Ino, Result<(), Error>),
    /// Run the held jobs again.
    ResumeJobs,
}

/// The stages of a cut, in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// The exclusive leases end, and ordinary requests run.
    #[default]
    Downgrading,
    /// Changes are held, except those that end a transaction.
    Holding,
    /// A coordinator relies on the hold, so all changes are held.
    Answered,
}

/// The files of the subtree that a cut concerns. The scope only grows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    /// The files with several names, which only requests can change. Exclusive leases go on.
    #[default]
    LinkedByRequests,
    /// The files with several names, which a client may change without a request.
    Linked,
    /// All files, because the snapshot covers the subtree.
    All,
}

/// The cut that is under way.
#[derive(Debug, Default)]
struct Cut {
    number: u32,
    stage: Stage,
    scope: Scope,
    /// The spills whose objects were written during the hold.
    written_spills: Vec<(Ino, Result<(), Error>)>,
}

impl Cut {
    fn holds_file(&self, ino: Ino, namespace: &Namespace) -> bool {
        self.stage >= Stage::Holding && (self.scope == Scope::All || namespace.cached_inode(ino).is_some_and(is_linked))
    }

    /// Returns true if an outcome changes something in the scope.
    fn concerns(&self, outcome: &Outcome, namespace: &Namespace) -> bool {
        match outcome {
            Outcome::Done(Done { change, written_file, .. }) => {
                let changes = change.as_ref().is_some_and(|change| {
                    self.scope == Scope::All && change.inodes().next().is_some() || namespace.changes_linked(change)
                });
                changes || written_file.is_some_and(|ino| self.holds_file(ino, namespace))
            }
            Outcome::NeedSpill(ino) | Outcome::TruncateFirst(ino, _) => self.holds_file(*ino, namespace),
            Outcome::CrossSubtree(..) => true,
            _ => false,
        }
    }
}

/// A request that is not answered yet.
struct Waiter {
    message: Synchronize,
    /// The batch that has to be settled, once that is known.
    last_batch: Option<BatchId>,
    /// A flush waits for the end of the exclusive leases (R129).
    awaits_leases: bool,
}

impl Waiter {
    /// Returns true when the batches from before the first call are in all their shards.
    fn has_settled(&mut self, unsettled: Option<(BatchId, BatchId)>) -> bool {
        unsettled.is_none_or(|(oldest, newest)| *self.last_batch.get_or_insert(newest) < oldest)
    }
}

/// See the [module](self). Coordinators that work at the same time share one cut, and the first one gets the snapshot.
#[derive(Default)]
pub(in crate::subtree) struct Cuts {
    running: Option<Cut>,
    waiters: Vec<Waiter>,
    /// The sessions that may write objects.
    pub writers: Writers,
    /// The changes of the root's own snapshots take turns.
    pub turn: Rc<Mutex<()>>,
    /// A replacement of the tree holds changes as a cut does.
    pub replacements: Replacements,
}

fn retry(message: &str) -> Error {
    Error::new(Reason::Unavailable, message)
}

impl Cuts {
    pub fn new(writers: Writers) -> Self {
        Self { writers, ..Self::default() }
    }

    /// Returns true if an event cannot have an effect, so that the caller need not find its conditions.
    pub fn ignores(&self, event: &CutEvent) -> bool {
        match event {
            CutEvent::TurnEnded => self.waiters.is_empty(),
            CutEvent::MapChanged => self.running.is_none(),
            CutEvent::Request(_) | CutEvent::Overdue(_) => false,
        }
    }

    pub fn bars_exclusive(&self) -> bool {
        self.cut_bars_exclusive()
            || self.replacements.is_running()
            || self.waiters.iter().any(|waiter| waiter.awaits_leases)
    }

    fn cut_bars_exclusive(&self) -> bool {
        self.running.as_ref().is_some_and(|cut| cut.scope >= Scope::Linked)
    }

    pub fn is_holding(&self) -> bool {
        self.running.as_ref().is_some_and(|cut| cut.stage >= Stage::Holding)
    }

    /// Handles an event. The caller carries out the effects in their order, before the next event.
    #[must_use]
    pub fn handle(&mut self, event: CutEvent, conditions: &CutConditions<'_>) -> Vec<CutEffect> {
        let mut effects = Vec::new();
        let last_cut = conditions.view.map.last_cut();
        match event {
            CutEvent::Request(message) => self.accept(message, conditions, &mut effects),
            CutEvent::TurnEnded => {
                for mut waiter in std::mem::take(&mut self.waiters) {
                    match self.advance(&mut waiter, conditions, &mut effects) {
                        Some(answer) => drop(waiter.message.reply.send(answer)),
                        None if waiter.message.reply.is_closed() => {}
                        None => self.waiters.push(waiter),
                    }
                }
            }
            CutEvent::MapChanged => {
                if let Some(cut) = self.running.take_if(|cut| cut.number <= last_cut) {
                    effects.extend(cut.written_spills.into_iter().map(|(ino, end)| CutEffect::EndSpill(ino, end)));
                    effects.push(CutEffect::ResumeJobs);
                }
            }
            CutEvent::Overdue(number) if number > last_cut => effects.push(CutEffect::Abort(number)),
            CutEvent::Overdue(_) => {}
        }
        effects
    }

    /// Refuses a request, or keeps it until its step is complete.
    fn accept(&mut self, message: Synchronize, conditions: &CutConditions<'_>, effects: &mut Vec<CutEffect>) {
        let MapView { own, map, .. } = conditions.view;
        let is_cut = message.step != SynchronizeStep::Settle;
        let is_meant = (message.part.subtree, message.part.epoch) == (own.subtree.0, own.epoch.0);
        if !is_meant || conditions.is_stopped || is_cut && conditions.has_freeze {
            return drop(message.reply.send(Err(retry("a subtree is being split, merged or moved"))));
        }
        let is_flush = message.step == SynchronizeStep::Flush;
        let has_lease =
            if message.part.is_inside { conditions.has_exclusive_lease } else { conditions.has_linked_lease };
        if is_flush && has_lease {
            effects.push(CutEffect::RecallLeases);
        } else if is_cut && !is_flush && message.number == map.last_cut() + 1 {
            self.join(&message, conditions, effects);
        }
        self.waiters.push(Waiter { message, last_batch: None, awaits_leases: is_flush && has_lease });
    }

    /// Returns the scope that a request needs now.
    fn scope_for(&self, message: &Synchronize, conditions: &CutConditions<'_>) -> Scope {
        match message.part.is_inside {
            true => Scope::All,
            false if self.writers.has_linked() || conditions.has_linked_lease => Scope::Linked,
            false => Scope::LinkedByRequests,
        }
    }

    /// Begins the cut of a request, or widens the running one.
    fn join(&mut self, message: &Synchronize, conditions: &CutConditions<'_>, effects: &mut Vec<CutEffect>) {
        let number = message.number;
        let scope = self.scope_for(message, conditions);
        if scope >= Scope::Linked && !self.cut_bars_exclusive() {
            effects.push(CutEffect::RecallLeases);
        }
        if message.step == SynchronizeStep::Hold {
            effects.push(CutEffect::StartTimer(number, HOLD_TIME + SLACK));
        } else if self.running.is_none() {
            effects.push(CutEffect::StartTimer(number, DOWNGRADE_TIME + HOLD_TIME + SLACK));
        }
        let cut = self.running.get_or_insert_with(|| Cut { number, ..Cut::default() });
        cut.scope = cut.scope.max(scope);
    }

    /// Continues the step of a request. Returns the answer if the step has ended.
    fn advance(
        &mut self,
        waiter: &mut Waiter,
        conditions: &CutConditions<'_>,
        effects: &mut Vec<CutEffect>,
    ) -> Option<Result<Vec<ClientId>, Error>> {
        let Synchronize { step, number, .. } = waiter.message;
        if conditions.is_stopped {
            return Some(Err(retry("a subtree is getting another owner")));
        }
        if step == SynchronizeStep::Flush {
            waiter.awaits_leases &= conditions.has_exclusive_lease;
            // R18: a transaction may be answered before this subtree has applied it.
            let awaits_transaction = waiter.message.part.is_inside && conditions.has_transaction;
            if waiter.awaits_leases || awaits_transaction && waiter.last_batch.is_none() {
                return None;
            }
        }
        if matches!(step, SynchronizeStep::Settle | SynchronizeStep::Flush) {
            return waiter.has_settled(conditions.unsettled).then(|| Ok(Vec::new()));
        }
        if self.running.as_ref().is_none_or(|cut| cut.number != number) {
            return Some(Err(retry("another snapshot was made at the same time")));
        }
        // A log may have begun to write a file with several names since the last step.
        let may_widen = step == SynchronizeStep::Hold && !self.cut_bars_exclusive() && !self.is_holding();
        if may_widen && self.scope_for(&waiter.message, conditions) == Scope::Linked {
            self.join(&waiter.message, conditions, effects);
        }
        if self.cut_bars_exclusive() && conditions.has_exclusive_lease {
            return None;
        }
        if step == SynchronizeStep::Downgrade {
            return Some(Ok(Vec::new()));
        }
        let cut = self.running.as_mut()?;
        cut.stage = cut.stage.max(Stage::Holding);
        if conditions.has_transaction || !waiter.has_settled(conditions.unsettled) {
            return None;
        }
        cut.stage = Stage::Answered;
        Some(Ok(self.writers.sessions(&conditions.view.map, cut.scope == Scope::All)))
    }

    /// Returns true if an outcome has to wait for the end of the cut. With `must_complete`, it applies a decision.
    pub fn holds(&self, outcome: &Outcome, must_complete: bool, namespace: &Namespace) -> bool {
        // The hold waits for the transactions, and so for the work that must complete.
        let held_from = if must_complete { Stage::Answered } else { Stage::Holding };
        self.running.as_ref().is_some_and(|cut| cut.stage >= held_from && cut.concerns(outcome, namespace))
    }

    /// Returns true if the cut of a snapshot of this subtree would hold an outcome.
    pub fn is_change(outcome: &Outcome, namespace: &Namespace) -> bool {
        Cut { stage: Stage::Answered, scope: Scope::All, ..Cut::default() }.concerns(outcome, namespace)
    }

    /// Keeps the end of a spill during a hold, because it changes the inode. Returns an end that is not held.
    pub fn hold_spill(&mut self, ino: Ino, end: Result<(), Error>, namespace: &Namespace) -> Option<Result<(), Error>> {
        match &mut self.running {
            Some(cut) if cut.holds_file(ino, namespace) => cut.written_spills.push((ino, end)),
            _ => return Some(end),
        }
        None
    }

    /// Notes the files with several names in a grant. Returns true if the cut forbids the grant.
    pub fn holds_grant(&mut self, dir: Ino, inodes: &[LeasedInode], namespace: &Namespace) -> bool {
        if inodes.iter().any(|inode| namespace.cached_inode(Ino(inode.ino)).is_some_and(is_linked)) {
            self.writers.note_linked_dir(dir);
        }
        self.running.is_some() && !self.cut_bars_exclusive() && self.writers.covers_linked(dir)
    }
}

#[cfg(test)]
mod tests;
