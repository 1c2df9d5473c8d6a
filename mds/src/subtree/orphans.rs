//! Removal of orphans: unlinked inodes that nobody has open any more (I7, R19).

use std::time::Duration;

use pando_proto::{ClientId, Ino};

use super::actor::Subtree;
use super::job::{ReplyTo, Work};
use super::messages::Event;

/// Pause after a removal has failed, because the pool had no space or did not answer.
const ORPHAN_RETRY_DELAY: Duration = Duration::from_secs(1);

impl Subtree {
    /// Removes the orphans without handles, if no session is awaited that may have them open (R19, R33).
    pub(super) fn remove_orphans_after_grace(&mut self) {
        if !self.reclaims.is_empty() {
            return;
        }
        if self.leases.silent_holders().next().is_some() {
            return self.namespace.end_reclaims();
        }
        let deferred = self.namespace.end_grace();
        self.orphans.end_grace(deferred);
        self.start_orphan_removals();
    }

    /// Queues the removal of an orphan that nobody has open any more.
    pub(super) fn orphan_is_unused(&mut self, ino: Ino) {
        self.orphans.add(ino);
        self.start_orphan_removals();
    }

    fn start_orphan_removals(&mut self) {
        while let Some(ino) = self.orphans.start_next() {
            let job = self.new_job(Work::RemoveOrphan(ino), ClientId(0), 0, ReplyTo::Nobody);
            self.jobs.push(job);
        }
    }

    /// An orphan was removed, or is open again.
    pub(super) fn orphan_removed(&mut self) {
        self.orphans.removed();
        self.start_orphan_removals();
    }

    /// An orphan could not be removed. It is tried again, because nobody else would find it before the next takeover.
    pub(super) fn orphan_removal_failed(&mut self, ino: Ino) {
        if self.orphans.failed(ino) {
            self.spawn_timer(ORPHAN_RETRY_DELAY, Event::RetryOrphanRemovals);
        }
    }

    pub(super) fn retry_orphan_removals(&mut self) {
        self.orphans.end_pause();
        self.start_orphan_removals();
    }
}
