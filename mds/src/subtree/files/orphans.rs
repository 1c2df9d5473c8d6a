//! Removal of orphans: unlinked inodes that nobody has open any more (I7, R19).
//!
//! 1. A takeover finds the orphans of the previous epoch. After a failover, nobody knows who has them open, so a grace
//!    period begins.
//! 2. The grace period ends when all sessions have registered their handles, and no silent holder of leases is left.
//! 3. A job removes each orphan. The job leaves an orphan alone that is open again.
//! 4. If a removal fails, all removals pause. The failed orphan is tried again after the others.
//!
//! [`Orphans`] takes events, and returns the effects that the actor has to carry out.

use std::collections::BTreeSet;
use std::time::Duration;

use pando_proto::Ino;

/// Orphans that are removed at once. The limit leaves room for other operations that wait for records.
const MAX_ORPHAN_REMOVALS: usize = 64;
/// Pause after a removal has failed, because the pool had no space or did not answer.
const ORPHAN_RETRY_DELAY: Duration = Duration::from_secs(1);

/// An event that concerns the removal of orphans.
pub(in crate::subtree) enum OrphanEvent {
    /// The actor has started, or waits for one session less.
    CheckGrace {
        /// A session has not registered its handles since the takeover (R19).
        awaits_reclaims: bool,
        /// A session whose leases have ended by time may have files open without handles (R33).
        has_silent_holders: bool,
    },
    /// The grace period has ended. These orphans have lost their last handle during it.
    GraceEnded(Vec<Ino>),
    /// The last session that had this orphan open has ended.
    Unused(Ino),
    /// An orphan was removed, or is open again.
    Removed,
    /// This orphan could not be removed.
    Failed(Ino),
    /// The pause after a failure is over.
    PauseOver,
}

/// Work of the actor that follows from an event of the orphans.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::subtree) enum OrphanEffect {
    /// Stop waiting for reclaims in the namespace, which still keeps removed files for the silent holders.
    EndReclaims,
    /// End the grace period in the namespace, and report [`OrphanEvent::GraceEnded`].
    EndGrace,
    /// Queue a job that removes this orphan, and report [`OrphanEvent::Removed`] or [`OrphanEvent::Failed`].
    Remove(Ino),
    /// Report [`OrphanEvent::PauseOver`] after this time.
    Pause(Duration),
}

/// The orphans of a subtree that are to be removed.
#[derive(Default)]
pub(in crate::subtree) struct Orphans {
    /// Orphans from before the takeover. Sessions may have them open.
    from_previous_epoch: BTreeSet<Ino>,
    /// Orphans to be removed now.
    due: BTreeSet<Ino>,
    /// Orphans whose removal failed. They are tried again after all others.
    failed: BTreeSet<Ino>,
    /// Number of removals that have no outcome yet.
    running: usize,
    /// No removal begins before the pause after a failure is over.
    is_paused: bool,
}

impl Orphans {
    /// Creates the state after a takeover, from the `o/` records.
    pub fn restore(orphans: BTreeSet<Ino>) -> Self {
        Self { from_previous_epoch: orphans, ..Self::default() }
    }

    /// Handles an event. The caller carries out the effects in their order, before the next event.
    #[must_use]
    pub fn handle(&mut self, event: OrphanEvent) -> Vec<OrphanEffect> {
        match event {
            OrphanEvent::CheckGrace { awaits_reclaims: true, .. } => return Vec::new(),
            OrphanEvent::CheckGrace { has_silent_holders: true, .. } => return vec![OrphanEffect::EndReclaims],
            OrphanEvent::CheckGrace { .. } => return vec![OrphanEffect::EndGrace],
            OrphanEvent::Failed(ino) => return self.pause_after_failure(ino),
            OrphanEvent::GraceEnded(deferred) => {
                self.due.append(&mut self.from_previous_epoch);
                self.due.extend(deferred);
            }
            OrphanEvent::Unused(ino) => {
                self.due.insert(ino);
            }
            OrphanEvent::Removed => self.running -= 1,
            OrphanEvent::PauseOver => self.is_paused = false,
        }
        self.start_removals()
    }

    /// Keeps an orphan for another try, because nobody else would find it before the next takeover.
    fn pause_after_failure(&mut self, ino: Ino) -> Vec<OrphanEffect> {
        self.running -= 1;
        self.failed.insert(ino);
        // The removals that run usually fail for the same reason. They share one timer.
        if self.is_paused {
            return Vec::new();
        }
        self.is_paused = true;
        vec![OrphanEffect::Pause(ORPHAN_RETRY_DELAY)]
    }

    /// Starts removals, up to the limit of those that run at once.
    fn start_removals(&mut self) -> Vec<OrphanEffect> {
        let mut effects = Vec::new();
        while self.running < MAX_ORPHAN_REMOVALS && !self.is_paused {
            // Failed orphans come last, so that an orphan that always fails does not keep the others waiting.
            if self.due.is_empty() {
                std::mem::swap(&mut self.due, &mut self.failed);
            }
            let Some(ino) = self.due.pop_first() else { break };
            self.running += 1;
            effects.push(OrphanEffect::Remove(ino));
        }
        effects
    }
}

#[cfg(test)]
mod tests;
