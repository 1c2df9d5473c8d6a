//! Events and effects of the fills, and the jobs that commit their slices (R106).

use std::rc::Rc;
use std::time::Duration;

use pando_mds_core::api::{Done, Outcome};
use pando_proto::mds::Origin;
use pando_proto::{Errno, Error, Ino};

use crate::snapshots::clear;
use crate::subtree::actor::Subtree;
use crate::subtree::actor::job::{Job, Work};
use crate::subtree::actor::jobs::WaitFor;
use crate::subtree::actor::messages::Event;
use crate::subtree::features::fills::{FillEffect, FillEvent, Fills};

/// The longest wait of a directory for its index, if the quota still allows a copy of its entries, and if it does not.
const INDEX_WAIT_BEFORE_COPY: Duration = Duration::from_secs(10);
const INDEX_WAIT_BEFORE_REFUSAL: Duration = Duration::from_secs(300);

impl Subtree {
    /// Parks a job until a directory has got its next slice.
    pub(super) fn wait_for_fill(&mut self, job: Job, dir: Ino) {
        // A full cluster grants no lease, and the slice would take the space of one for which a program waits.
        if matches!(&job.work, Work::Acquire(_, request) if request.is_guess) && !self.deps.full_pgs.is_empty() {
            return self.deny_lease(job);
        }
        match Fills::admit(dir, &self.namespace, self.freezer.is_running()) {
            Err(error) => self.fail(job, error),
            Ok(origin) => {
                if self.wait_for(WaitFor::Fill(dir), job) {
                    self.drive_fills(dir, FillEvent::Awaited(origin));
                }
            }
        }
    }

    /// Passes an event to the fills, and carries out its effect.
    pub(in crate::subtree) fn drive_fills(&mut self, dir: Ino, event: FillEvent) {
        match self.fills.handle(dir, event) {
            Some(FillEffect::Read(origin)) => self.read_slice(dir, *origin),
            Some(FillEffect::Commit(filling)) => self.start_job(Work::Fill(filling)),
            Some(FillEffect::ResumeJobs(end)) => self.resume_jobs(WaitFor::Fill(dir), end),
            None => {}
        }
    }

    fn read_slice(&mut self, dir: Ino, origin: Origin) {
        if let Some(clearing) = self.namespace.clearing_of(dir) {
            let clearing = clear(self.deps.backends.clone(), self.deps.maps.clone(), self.own.subtree, clearing);
            return self.tasks.spawn(async move { Event::Fill(dir, FillEvent::Read(clearing.await.map(Box::new))) });
        }
        let needs_index = self.namespace.lacks_room_for_fill(&self.view.map, dir);
        let may_copy = self.namespace.check_quotas_for_fill(&self.view.map, dir).is_ok();
        let patience = if may_copy { INDEX_WAIT_BEFORE_COPY } else { INDEX_WAIT_BEFORE_REFUSAL };
        let deps = Rc::clone(&self.deps);
        let reading = self.pool_reads.limited({
            let deps = Rc::clone(&deps);
            let origin = origin.clone();
            async move { deps.indexes.read_slice(&deps.maps.current(), dir, origin).await }
        });
        self.tasks.spawn(async move {
            if needs_index {
                let _ =
                    tokio::time::timeout(patience, deps.indexes.wait_for(&deps.maps, &deps.full_pgs, &origin)).await;
            }
            Event::Fill(dir, FillEvent::Read(reading.await.map(Box::new)))
        });
    }

    /// Commits a slice. Returns the job if it has to wait.
    pub(in crate::subtree) fn run_fill(&mut self, job: Job) -> Option<(Job, Outcome)> {
        let Work::Fill(filling) = &job.work else { return None };
        let shard = self.namespace.shard_of_fill(filling.dir);
        // A directory that only takes its range stores no entry.
        if !filling.entries.is_empty()
            && let Err(error) = self.namespace.check_quotas_for_fill(&self.view.map, filling.dir)
        {
            self.end_job(&job);
            self.drive_fills(filling.dir, FillEvent::Ended(Err(error)));
            return None;
        }
        let end = match self.namespace.fill(filling, &self.internal_context()) {
            outcome if self.cuts.holds(&outcome, false, &self.namespace) => return Some((job, outcome)),
            Outcome::Done(Done { result: Err(error), .. }) => Err(error),
            Outcome::Done(Done { change: None, .. }) => Ok(()),
            Outcome::Done(Done { change: Some(change), .. }) if !self.space().claim_for_fill(filling, &change) => {
                // With the reason `NoSpace`, a mount would repeat each read for some time (R61).
                let text = "the cluster is full, and this part of a clone needs space at its first use: remove files \
                     and the snapshots that hold them. `pando rm -r` removes a clone without that space, if no file in it is open";
                self.space().put_off(&change.writes).and(Err(Error::explained(Errno::ENOSPC, text.to_owned())))
            }
            Outcome::Done(Done { change: Some(change), reads, .. }) => {
                self.admit(change, &reads, None);
                self.fill_shard.count_inodes(filling.entries.len() as u64);
                self.refill_inos(shard);
                Ok(())
            }
            waiting => return Some((job, waiting)),
        };
        self.end_job(&job);
        self.drive_fills(filling.dir, FillEvent::Ended(end));
        None
    }
}
