//! Events and effects of the purges (I7, R23).

use std::rc::Rc;

use pando_mds_core::api::{BatchId, Change, Done, FollowUp, Outcome};
use pando_proto::mds::PurgeRecord;
use pando_proto::{Error, Ino};

use crate::purge::purge;
use crate::subtree::actor::Subtree;
use crate::subtree::actor::job::{Job, Work};
use crate::subtree::actor::jobs::WaitFor;
use crate::subtree::actor::messages::Event;
use crate::subtree::files::purges::{HOLD_PERIOD, PurgeEffect, PurgeEvent};

impl Subtree {
    /// Queues the purges that the takeover found. Interrupted spills are undone in this way too (R24).
    pub(in crate::subtree) fn resume_purges(&mut self, found: Vec<(Ino, PurgeRecord)>) {
        for (ino, record) in found {
            if let Some(change) = self.namespace.claim_purge(ino, &record) {
                self.admit_internal(change);
            }
            let FollowUp::Purge(ino, record) = self.namespace.recover_purge(ino, &record);
            self.purges.queue(ino, record);
        }
    }

    /// Takes the purges out of a change. They are queued when its batch is durable.
    pub(super) fn purge_when_durable(&mut self, batch: BatchId, change: &mut Change) {
        self.purges.expect(change.follow_up.len());
        self.commits.purge_when_durable(batch, std::mem::take(&mut change.follow_up));
    }

    /// Passes an event to the purges, and carries out its effects.
    pub(in crate::subtree) fn drive_purges(&mut self, event: PurgeEvent) {
        for effect in self.purges.handle(event) {
            match effect {
                PurgeEffect::Start(ino, record) => {
                    let objects = Rc::clone(&self.deps.backends.objects);
                    self.tasks.spawn(async move {
                        purge(objects, ino, record).await;
                        Event::Purged(ino)
                    });
                }
                PurgeEffect::DeleteRecord(ino) => {
                    let change = self.namespace.purge_done(ino);
                    self.admit_internal(change);
                }
                PurgeEffect::ReleaseReplies(ino) => {
                    self.replies.objects_are_truncated(ino, &mut self.dedup, &mut self.commits);
                }
                PurgeEffect::WakeInode(ino) => self.wake_inode(ino),
                PurgeEffect::Admit(count) => {
                    for mut job in self.jobs.resume_first(WaitFor::Purges, count) {
                        job.has_place_for_purge = true;
                        self.requeue(job);
                    }
                }
                PurgeEffect::StartTimer => self.tasks.spawn_timer(HOLD_PERIOD, Event::PurgeTimer),
            }
        }
    }

    /// Returns whether a job has to wait, because its outcome would add a purge to a long queue (R86).
    pub(in crate::subtree) fn lacks_place_for_purge(&self, job: &Job, outcome: &Outcome) -> bool {
        let Outcome::Done(Done { change: Some(change), .. }) = outcome else { return false };
        if change.follow_up.is_empty() || job.has_place_for_purge || !self.purges.is_crowded() {
            return false;
        }
        match job.work {
            Work::Operation(_) | Work::RemoveOrphan(_) => true,
            // A recall waits for all entries of a log.
            Work::RunLog => !self.leases.is_needed_back(job.client),
            _ => false,
        }
    }

    /// Parks a job until the queue of purges has a place for it.
    pub(in crate::subtree) fn wait_for_purges(&mut self, job: Job) {
        if self.wait_without_routes(WaitFor::Purges, job) {
            self.drive_purges(PurgeEvent::Held);
        }
    }

    /// Deletes what a client may have written above the size of the file, before the file grows. Then the operation
    /// runs again (R23).
    pub(in crate::subtree) fn truncate_first(&mut self, job: Job, ino: Ino, change: Change) {
        if self.space().is_lacking_for(&change.writes) {
            return self.fail(job, Error::no_space());
        }
        self.admit_internal(change);
        self.wait_for_inode(job, ino);
        // R125: without a grant beyond the size, the change only voids reports, and no purge ends the wait.
        if !self.namespace.is_blocked(ino) {
            self.wake_inode(ino);
        }
    }
}
