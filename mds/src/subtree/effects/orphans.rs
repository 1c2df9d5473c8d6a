//! Events and effects of the orphans (I7, R19).

use pando_proto::ClientId;

use crate::subtree::actor::Subtree;
use crate::subtree::actor::job::Work;
use crate::subtree::actor::messages::Event;
use crate::subtree::files::orphans::{OrphanEffect, OrphanEvent};

impl Subtree {
    /// Passes an event to the orphans, and carries out its effects.
    pub(in crate::subtree) fn drive_orphans(&mut self, event: OrphanEvent) {
        for effect in self.orphans.handle(event) {
            match effect {
                OrphanEffect::EndReclaims => self.namespace.end_reclaims(),
                OrphanEffect::EndGrace => {
                    let deferred = self.namespace.end_grace();
                    self.drive_orphans(OrphanEvent::GraceEnded(deferred));
                }
                OrphanEffect::Remove(ino) => self.start_job(Work::RemoveOrphan(ino)),
                OrphanEffect::Pause(time) => self.tasks.spawn_timer(time, Event::RetryOrphanRemovals),
            }
        }
    }

    /// Closes the handles that the sessions have not named in the reclaims which have just ended (R19).
    pub(in crate::subtree) fn finish_reclaims(&mut self) {
        while let Some(client) = self.reclaims.take_finished() {
            for ino in self.namespace.close_unconfirmed(client) {
                self.drive_orphans(OrphanEvent::Unused(ino));
            }
            self.remove_orphans_after_grace();
        }
    }

    /// Returns the sessions whose leases have ended by time, here or where a file was before (R33).
    pub(in crate::subtree) fn silent_sessions(&self) -> impl Iterator<Item = ClientId> {
        self.leases.silent_holders().chain(self.reclaims.silent())
    }

    /// Removes the orphans without handles, if no session is awaited that may have them open (R19, R33).
    pub(in crate::subtree) fn remove_orphans_after_grace(&mut self) {
        let awaits_reclaims = !self.reclaims.unknown().is_empty();
        let has_silent_holders = self.silent_sessions().next().is_some();
        self.drive_orphans(OrphanEvent::CheckGrace { awaits_reclaims, has_silent_holders });
    }
}
