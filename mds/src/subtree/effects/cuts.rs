//! Events and effects of the cuts (R105).

use pando_proto::mon::change_snapshots_request::Change;

use crate::subtree::actor::Subtree;
use crate::subtree::actor::jobs::WaitFor;
use crate::subtree::actor::messages::Event;
use crate::subtree::features::cut::{CutConditions, CutEffect, CutEvent, SLACK};
use crate::subtree::leases::LeaseEvent;

impl Subtree {
    /// Passes an event to the cuts, and carries out its effects.
    pub(in crate::subtree) fn drive_cuts(&mut self, event: CutEvent) {
        if self.cuts.ignores(&event) {
            return;
        }
        let conditions = CutConditions {
            view: &self.view,
            is_stopped: self.stop_reason.is_some(),
            has_freeze: self.freezer.has_freeze(),
            has_transaction: self.transactions.is_busy(),
            has_exclusive_lease: self.leases.has_exclusive(),
            has_linked_lease: self.leases.has_exclusive_on(|dir| self.cuts.writers.covers_linked(dir)),
            unsettled: self.commits.unsettled(),
        };
        for effect in self.cuts.handle(event, &conditions) {
            match effect {
                CutEffect::RecallLeases => self.drive_leases(LeaseEvent::RecallAll),
                CutEffect::StartTimer(number, time) => self.tasks.spawn_timer(time, Event::CutOverdue(number)),
                CutEffect::Abort(number) => {
                    let aborting = self.deps.backends.mons.change_snapshots(Change::Abort(number));
                    self.tasks.spawn(async move {
                        if let Err(error) = aborting.await {
                            tracing::warn!(%error, "changes wait for the mons to finish a snapshot: check them");
                        }
                        tokio::time::sleep(SLACK).await;
                        Event::CutOverdue(number)
                    });
                }
                CutEffect::EndSpill(ino, end) => self.tasks.events.push_back(Event::Spilled(ino, end)),
                CutEffect::ResumeJobs => self.resume_jobs(WaitFor::Cut, Ok(())),
            }
        }
    }
}
