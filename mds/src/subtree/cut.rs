//! The part of one subtree in the cut of a snapshot (R105).
//!
//! 1. The subtree ends its exclusive leases, and serves ordinary requests meanwhile.
//! 2. It holds changes. When its transactions have ended, and its batches are in the pool, it names its writers.
//! 3. The map ends the cut, with or without a snapshot. The held changes run, and store versions if there is one.
//!
//! A subtree outside the snapshot does all this only for its files with several names, and for transactions.

use std::rc::Rc;
use std::time::Duration;

use pando_cluster_map::Feature;
use pando_mds_core::api::{BatchId, Done, Outcome};
use pando_mds_core::snapshots::{Coverage, is_linked};
use pando_proto::mds::SynchronizeStep;
use pando_proto::mon::change_snapshots_request::Change as SnapshotChange;
use pando_proto::{ClientId, Errno, Error, Ino, Reason};
use tokio::sync::Mutex;

use super::actor::Subtree;
use super::job::Job;
use super::jobs::WaitFor;
use super::leases::LeaseEvent;
use super::messages::{CheckKept, Event, Synchronize};
use super::spills::SpillEvent;
use crate::snapshots::{DOWNGRADE_TIME, HOLD_TIME};

/// A subtree ends a cut itself so long after the coordinator would have done it.
const SLACK: Duration = Duration::from_millis(500);

/// The cut that is under way.
#[derive(Debug, Default)]
struct Cut {
    number: u32,
    /// The snapshot covers the subtree.
    is_inside: bool,
    bars_exclusive: bool,
    is_holding: bool,
    /// The coordinator relies on the hold.
    has_answered: bool,
    /// The spills whose objects were written during the hold.
    written_spills: Vec<(Ino, Result<(), Error>)>,
}

/// A request that is not answered yet.
struct Waiter {
    message: Synchronize,
    /// The batch that has to be settled, once that is known.
    last_batch: Option<BatchId>,
}

/// See the [module](self). Coordinators that work at the same time share one cut, and the first one gets the snapshot.
#[derive(Default)]
pub(super) struct Cuts {
    running: Option<Cut>,
    waiters: Vec<Waiter>,
    /// The changes of the root's own snapshots take turns.
    pub turn: Rc<Mutex<()>>,
}

impl Cuts {
    pub fn bars_exclusive(&self) -> bool {
        self.running.as_ref().is_some_and(|cut| cut.bars_exclusive)
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub fn is_holding(&self) -> bool {
        self.running.as_ref().is_some_and(|cut| cut.is_holding)
    }
}

fn retry(message: &str) -> Error {
    Error::new(Reason::Unavailable, message)
}

impl Subtree {
    /// Passes the snapshots of the map to the namespace, and ends the cut if the map has.
    pub(super) fn update_coverage(&mut self) {
        self.namespace.set_coverage(Coverage::of(&self.map, self.own.subtree));
        self.writers.forget_ended(&self.map, || self.leases.has_exclusive());
        let Some(cut) = self.cuts.running.take_if(|cut| cut.number <= self.map.last_cut()) else { return };
        for (ino, outcome) in cut.written_spills {
            self.events.push_back(Event::Spilled(ino, outcome));
        }
        for job in self.jobs.resume_all(WaitFor::Cut) {
            self.requeue(job);
        }
    }

    pub(super) fn check_kept(&mut self, CheckKept(reply): CheckKept) {
        let _ = reply.send(self.namespace.stamp_of_empty_root().unwrap_or(0));
    }

    pub(super) fn synchronize(&mut self, message: Synchronize) {
        let is_cut = message.step != SynchronizeStep::Settle;
        let is_meant = (message.part.subtree, message.part.epoch) == (self.own.subtree.0, self.own.epoch.0);
        if !is_meant || self.stop_reason.is_some() || is_cut && self.freezer.has_freeze() {
            let _ = message.reply.send(Err(retry("a subtree is being split, merged or moved")));
            return;
        }
        if is_cut && message.number == self.map.last_cut() + 1 {
            self.join_cut(&message);
        }
        self.cuts.waiters.push(Waiter { message, last_batch: None });
    }

    fn join_cut(&mut self, message: &Synchronize) {
        let number = message.number;
        let may_change_linked = self.may_change_linked();
        let is_new = self.cuts.running.is_none();
        let cut = self.cuts.running.get_or_insert_with(|| Cut { number, ..Cut::default() });
        cut.is_inside |= message.part.is_inside;
        let begins_downgrade = !cut.bars_exclusive && (cut.is_inside || may_change_linked);
        if begins_downgrade {
            cut.bars_exclusive = true;
            self.drive_leases(LeaseEvent::RecallAll);
        }
        if message.step == SynchronizeStep::Hold {
            self.spawn_timer(HOLD_TIME + SLACK, Event::CutOverdue(number));
        } else if is_new {
            self.spawn_timer(DOWNGRADE_TIME + HOLD_TIME + SLACK, Event::CutOverdue(number));
        }
    }

    /// Ends a cut whose coordinator has gone away.
    pub(super) fn abort_cut(&mut self, number: u32) {
        if number > self.map.last_cut() {
            let aborting = self.backends.mons.change_snapshots(SnapshotChange::Abort(number));
            self.spawn(async move {
                if let Err(error) = aborting.await {
                    tracing::warn!(%error, "changes wait for a snapshot that the mons do not end: check the mons");
                }
                tokio::time::sleep(SLACK).await;
                Event::CutOverdue(number)
            });
        }
    }

    /// Answers the requests whose steps are done. Called at the end of each turn.
    pub(super) fn answer_synchronized(&mut self) {
        for mut waiter in std::mem::take(&mut self.cuts.waiters) {
            match self.progress_of(&mut waiter) {
                Some(answer) => drop(waiter.message.reply.send(answer)),
                None if waiter.message.reply.is_closed() => {}
                None => self.cuts.waiters.push(waiter),
            }
        }
    }

    fn progress_of(&mut self, waiter: &mut Waiter) -> Option<Result<Vec<ClientId>, Error>> {
        let Synchronize { step, number, .. } = waiter.message;
        if self.stop_reason.is_some() {
            return Some(Err(retry("a subtree is getting another owner")));
        }
        if step == SynchronizeStep::Settle {
            return self.has_settled(waiter).then(|| Ok(Vec::new()));
        }
        // A log may have begun to write a file with several names since the last step.
        if step == SynchronizeStep::Hold
            && !self.cuts.bars_exclusive()
            && !self.cuts.is_holding()
            && self.may_change_linked()
        {
            self.join_cut(&waiter.message);
        }
        let Some(cut) = self.cuts.running.as_mut().filter(|cut| cut.number == number) else {
            return Some(Err(retry("another snapshot was made at the same time")));
        };
        if cut.bars_exclusive && self.leases.has_exclusive() {
            return None;
        }
        if step == SynchronizeStep::Downgrade {
            return Some(Ok(Vec::new()));
        }
        cut.is_holding = true;
        let is_inside = cut.is_inside;
        if self.transactions.is_busy() || !self.has_settled(waiter) {
            return None;
        }
        self.cuts.running.as_mut()?.has_answered = true;
        Some(self.check_no_unfenced_writer(is_inside).map(|()| self.writers.sessions(&self.map, is_inside)))
    }

    /// Returns true when the batches from before the first call are in all their shards.
    fn has_settled(&self, waiter: &mut Waiter) -> bool {
        let Some((oldest, newest)) = self.commits.unsettled() else { return true };
        *waiter.last_batch.get_or_insert(newest) < oldest
    }

    /// Refuses the cut while a session may write that sends no tokens, and so passes a fence (R54).
    pub(super) fn check_no_unfenced_writer(&self, is_inside: bool) -> Result<(), Error> {
        let old = self.map.sessions.iter().filter(|(_, it)| !it.is_of_rank() && !it.supports(Feature::TokenExpiry));
        for (client, session) in old {
            if self.reclaims.contains(*client) {
                return Err(retry("a client of release 0.2 or older has not named its open files"));
            }
            if self.namespace.has_writing_handle(*client, is_inside) {
                let name = &session.description;
                let text =
                    format!("{client} ({name}) has a file open for writing, and is too old for snapshots: update it");
                return Err(Error::explained(Errno::EBUSY, text));
            }
        }
        Ok(())
    }

    /// Returns true if the outcome of a job has to wait for the end of the cut.
    pub(super) fn is_held(&self, job: &Job, outcome: &Outcome) -> bool {
        let Some(cut) = self.cuts.running.as_ref().filter(|cut| cut.is_holding) else { return false };
        let holds = |ino: Ino| cut.is_inside || self.namespace.cached_inode(ino).is_some_and(is_linked);
        match outcome {
            // The hold waits for the transactions, and so for this work.
            _ if job.must_complete() && !cut.has_answered => false,
            Outcome::Done(Done { change, .. }) => {
                let changes = change.as_ref().is_some_and(|change| {
                    cut.is_inside && change.inodes().next().is_some() || self.namespace.changes_linked(change)
                });
                changes || self.namespace.last_run().written_file.is_some_and(holds)
            }
            Outcome::NeedSpill(ino) | Outcome::TruncateFirst(ino, _) => holds(*ino),
            Outcome::CrossSubtree(..) => true,
            _ => false,
        }
    }

    /// Ends a spill, which changes its inode. During a hold, that waits too.
    pub(super) fn spill_written(&mut self, ino: Ino, outcome: Result<(), Error>) {
        let is_linked = self.namespace.cached_inode(ino).is_some_and(is_linked);
        match self.cuts.running.as_mut().filter(|cut| cut.is_holding && (cut.is_inside || is_linked)) {
            Some(cut) => cut.written_spills.push((ino, outcome)),
            None => self.drive_spills(SpillEvent::Written(ino, outcome)),
        }
    }
}
