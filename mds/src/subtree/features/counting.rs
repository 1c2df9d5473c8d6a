//! The times at which a subtree counts its usage (R96). `pando_mds_core::usage` makes the steps.
//!
//! - A step follows the last one after a second, or at once if that one has left work.
//! - The totals of the child subtrees are read from the pool once a second.
//! - Before a freeze, these are read once more, and all changes are applied. So no record `c/` outlives a split or merge.
//!
//! [`Counting`] takes events, and returns the effects that the actor has to carry out.

use std::collections::BTreeMap;
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_mds_core::api::BatchId;
use pando_mds_core::usage::{Border, Ledger};
use pando_mds_core::{Namespace, Pacer};
use pando_proto::{Error, Ino, Reason};

use crate::background::JobStatus;

/// The pause between two steps, and between two reads of the child subtrees.
pub(in crate::subtree) const INTERVAL: Duration = Duration::from_secs(1);
/// The pause of a walk that has met a lock.
const LOCK_PAUSE: Duration = Duration::from_millis(10);

/// An event that lets the counting go on.
pub(crate) enum CountingEvent {
    /// A turn has ended, after which work may be due. The subtree is neither frozen nor stopped.
    TurnEnded {
        is_draining: bool,
    },
    /// The map has voided all that was counted.
    Restarted,
    /// A step was made. With `has_more`, it has left work that was due.
    StepDone {
        batch: Option<BatchId>,
        has_more: bool,
        may_walk: bool,
    },
    StepFailed(Error),
    /// The totals of the child subtrees were read.
    BordersRead(Result<BTreeMap<Ino, Border>, Error>),
    /// The time of [`CountingEffect::WakeAt`] has come.
    Timer(Duration),
}

/// Work of the actor that follows from an event of the counting.
#[derive(Debug, PartialEq)]
pub(in crate::subtree) enum CountingEffect {
    /// Read the totals of the child subtrees, and report [`CountingEvent::BordersRead`].
    ReadBorders,
    /// Queue the job of a step.
    Step,
    /// Report [`CountingEvent::Timer`] at this time.
    WakeAt(Duration),
    /// Pass the usage of the root on to the mons.
    ReportUsage,
}

/// The state of the present step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// The next step may begin at `Times::next_step`.
    #[default]
    Idle,
    /// The job of a step is queued, or waits for records.
    Running,
    /// The batch of a step is not settled. The step `ends_pass` if it has left no work.
    Committing { batch: BatchId, ends_pass: bool },
    /// The last step has failed. Not even a freeze shortens the pause.
    Failed,
}

/// The times of the counting, by the clock of the rank.
#[derive(Debug, Default)]
struct Times {
    next_step: Duration,
    next_read: Duration,
    next_walk: Duration,
    /// The time at which the running walk began.
    walk_began: Option<Duration>,
    /// The time at which the earliest running timer ends.
    timer: Option<Duration>,
}

/// See the [module](self).
pub(in crate::subtree) struct Counting {
    status: JobStatus,
    stage: Stage,
    times: Times,
    /// The totals of the child subtrees are being read.
    is_reading: bool,
    /// The last of these reads has begun while the subtree drains, and has not failed.
    has_final_read: bool,
}

fn has_counted_children(namespace: &Namespace) -> bool {
    namespace.ledger().is_counting() && namespace.has_child_subtrees()
}

/// Returns true if a walk has yet to count some directories.
fn has_uncounted(ledger: &Ledger) -> bool {
    ledger.totals().is_some_and(|totals| totals.uncounted != 0)
}

impl Counting {
    pub fn new(status: JobStatus) -> Self {
        Self { status, stage: Stage::Idle, times: Times::default(), is_reading: false, has_final_read: false }
    }

    /// Returns true if a subtree that drains has to go on counting before it is frozen.
    pub fn delays_freeze(&self, namespace: &Namespace) -> bool {
        let lacks_read = has_counted_children(namespace) && (self.is_reading || !self.has_final_read);
        namespace.ledger().has_work() || lacks_read || matches!(self.stage, Stage::Running | Stage::Committing { .. })
    }

    /// Lets the next step follow, and returns true, if this was the batch of the last one.
    pub fn batch_settled(&mut self, batch: BatchId) -> bool {
        let Stage::Committing { batch: own, ends_pass } = self.stage else { return false };
        if own == batch {
            self.end_step(ends_pass);
        }
        own == batch
    }

    fn end_step(&mut self, ends_pass: bool) {
        self.stage = Stage::Idle;
        if ends_pass {
            self.status.note_whole_pass();
        }
    }

    /// Handles an event. The caller carries out the effects in their order, before the next event.
    #[must_use]
    pub fn handle(&mut self, event: CountingEvent, namespace: &mut Namespace, now: Duration) -> Vec<CountingEffect> {
        let mut effects = Vec::new();
        match event {
            CountingEvent::TurnEnded { is_draining } => {
                self.read_if_due(is_draining, namespace, now, &mut effects);
                if matches!(self.stage, Stage::Idle | Stage::Failed) {
                    self.walk_if_due(namespace, now, &mut effects);
                    self.step_if_due(is_draining, namespace.ledger(), now, &mut effects);
                }
            }
            CountingEvent::Restarted => {
                self.times = Times::default();
                self.has_final_read = false;
                self.status.note_idle();
                effects.push(CountingEffect::ReportUsage);
            }
            CountingEvent::StepDone { batch, has_more, may_walk } => {
                let ledger = namespace.ledger();
                let ends_pass = !ledger.has_work() && !ledger.is_walking();
                match batch {
                    Some(batch) => self.stage = Stage::Committing { batch, ends_pass },
                    None => self.end_step(ends_pass),
                }
                self.times.next_step = match has_more {
                    true => now,
                    false if may_walk && ledger.is_walking() => now + LOCK_PAUSE,
                    false => now + INTERVAL,
                };
                effects.push(CountingEffect::ReportUsage);
            }
            CountingEvent::StepFailed(error) => {
                self.status.note_failure(&error);
                self.stage = Stage::Failed;
                self.times.next_step = now + INTERVAL;
            }
            CountingEvent::BordersRead(borders) => self.take_borders(borders, namespace.ledger_mut(), now),
            CountingEvent::Timer(time) => drop(self.times.timer.take_if(|timer| *timer == time)),
        }
        effects
    }

    /// Starts a timer, unless an earlier one runs.
    fn wake_at(&mut self, time: Duration, effects: &mut Vec<CountingEffect>) {
        if self.times.timer.is_none_or(|timer| time < timer) {
            self.times.timer = Some(time);
            effects.push(CountingEffect::WakeAt(time));
        }
    }

    fn read_if_due(
        &mut self,
        is_draining: bool,
        namespace: &Namespace,
        now: Duration,
        effects: &mut Vec<CountingEffect>,
    ) {
        // After a thaw, the next freeze needs a read of its own.
        self.has_final_read &= is_draining;
        if !has_counted_children(namespace) || self.is_reading || self.has_final_read {
            return;
        }
        if now < self.times.next_read && !is_draining {
            return self.wake_at(self.times.next_read, effects);
        }
        self.is_reading = true;
        self.has_final_read = is_draining;
        effects.push(CountingEffect::ReadBorders);
    }

    fn take_borders(&mut self, borders: Result<BTreeMap<Ino, Border>, Error>, ledger: &mut Ledger, now: Duration) {
        self.is_reading = false;
        self.has_final_read &= borders.is_ok();
        self.times.next_read = now + INTERVAL;
        match borders {
            _ if !ledger.is_counting() => {}
            Ok(borders) => {
                ledger.set_borders(borders);
                if self.stage == Stage::Idle && !ledger.has_work() && !ledger.is_walking() {
                    self.status.note_whole_pass();
                }
            }
            Err(error) => self.status.note_failure(&error),
        }
    }

    /// Begins a walk if directories are not counted. A walk that leaves some is repeated after a rest.
    fn walk_if_due(&mut self, namespace: &mut Namespace, now: Duration, effects: &mut Vec<CountingEffect>) {
        if namespace.ledger().is_walking() {
            return;
        }
        if let Some(began) = self.times.walk_began.take() {
            self.times.next_walk = now + Pacer::COUNTING.rest_after(now.saturating_sub(began));
        }
        if !namespace.ledger().totals().is_some_and(|totals| totals.needs_walk()) {
            return;
        }
        if now < self.times.next_walk {
            return self.wake_at(self.times.next_walk, effects);
        }
        self.times.walk_began = Some(now);
        if self.stage == Stage::Idle {
            self.times.next_step = now;
        }
        let root = namespace.config().root;
        namespace.ledger_mut().begin_walk(root);
    }

    fn step_if_due(&mut self, is_draining: bool, ledger: &Ledger, now: Duration, effects: &mut Vec<CountingEffect>) {
        // A freeze waits for the changes, but not for the walk.
        if !ledger.has_work() && (is_draining || !ledger.is_walking()) {
            return;
        }
        if now < self.times.next_step && !(is_draining && self.stage == Stage::Idle) {
            return self.wake_at(self.times.next_step, effects);
        }
        self.stage = Stage::Running;
        self.status.note_progress();
        effects.push(CountingEffect::Step);
    }
}

/// Refuses the merge of a frozen subtree that may have void records which would count as valid in the parent.
pub(in crate::subtree) fn check_merge(namespace: &Namespace, map: &ClusterMap) -> Result<(), Error> {
    let own = map.subtrees.get(&namespace.config().subtree);
    let since_of_parent = own.and_then(|own| map.subtrees.get(&own.parent?)).map(|parent| parent.counted_since);
    let is_empty = namespace.cached_inode(namespace.config().root).is_some_and(|root| root.entries == 0);
    if since_of_parent != own.map(|own| own.counted_since) && has_uncounted(namespace.ledger()) && !is_empty {
        return Err(Error::new(Reason::InUse, "the usage of the subtree is being counted: try again afterwards"));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
