//! Fills of cloned directories (R106).
//!
//! 1. A job misses the entries of a directory. A task reads the next slice from the snapshot.
//! 2. A job of its own commits the slice.
//! 3. The waiting jobs run again. If the directory has more entries, the first one asks for the next slice.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use pando_mds_core::api::{Done, Outcome};
use pando_mds_core::snapshots::Filling;
use pando_proto::{ClientId, Errno, Error, Ino, Reason};

use super::actor::Subtree;
use super::job::{Job, ReplyTo, Work};
use super::jobs::WaitFor;
use super::messages::Event;
use crate::snapshots::read_slice;

/// The directories whose next slice is on its way.
#[derive(Debug, Default)]
pub(super) struct Fills(BTreeSet<Ino>);

impl Subtree {
    /// Parks a job until a directory has got its next slice.
    pub(super) fn wait_for_fill(&mut self, job: Job, dir: Ino) {
        // A search for a directory also runs while the subtree is frozen, but a fill does not.
        let Some(origin) = self.namespace.origin_of(dir).filter(|_| self.freezer.is_running()).cloned() else {
            return self.fail(job, Error::new(Reason::Unavailable, "a cloned directory cannot get its entries now"));
        };
        // A full cluster grants no lease, and the slice would take the space of one for which a program waits.
        if matches!(&job.work, Work::Acquire(_, request) if request.is_guess) && !self.full_pgs.is_empty() {
            return self.deny_lease(job);
        }
        if let Err(error) = self.namespace.check_quotas_for_fill(&self.map) {
            return self.fail(job, error);
        }
        if !self.wait_for(WaitFor::Fill(dir), job) || !self.fills.0.insert(dir) {
            return;
        }
        let records = Rc::clone(&self.backends.records);
        let maps = self.maps.clone();
        let permits = Arc::clone(&self.pool_reads.permits);
        self.spawn(async move {
            let _permit = permits.acquire().await;
            Event::FillRead(dir, read_slice(&*records, &maps.current(), dir, origin).await.map(Box::new))
        });
    }

    pub(super) fn fill_read(&mut self, dir: Ino, filling: Result<Box<Filling>, Error>) {
        match filling {
            Ok(filling) => {
                let job = self.new_job(Work::Fill(filling), ClientId(0), 0, ReplyTo::Nobody);
                self.jobs.push(job);
            }
            Err(error) => self.resume_after_fill(dir, Err(error)),
        }
    }

    /// Commits a slice. Returns the job if it has to wait.
    pub(super) fn run_fill(&mut self, job: Job) -> Option<(Job, Outcome)> {
        let Work::Fill(filling) = &job.work else { return None };
        let shard = self.namespace.shard_of_fill(filling.dir);
        let count = filling.entries.len();
        let ended = match self.namespace.fill(filling, &self.internal_context()) {
            outcome if self.is_held(&job, &outcome) => return Some((job, outcome)),
            Outcome::Done(Done { result: Err(error), .. }) => Err(error),
            Outcome::Done(Done { change: None, .. }) => Ok(()),
            Outcome::Done(Done { change: Some(change), .. }) if !self.space().claim_for_fill(filling, &change) => {
                // With the reason `NoSpace`, a mount would repeat each read for some time (R61).
                let text = "the cluster is full, and this part of a clone needs space at its first use: remove files \
                     and the snapshots that hold them. `pando rm -r` removes a clone without that space";
                Err(Error::explained(Errno::ENOSPC, text.to_owned()))
            }
            Outcome::Done(Done { change: Some(change), reads, .. }) => {
                self.admit(change, &reads, None);
                (0..count).for_each(|_| self.fill_shard.count_inode());
                self.refill_inos(shard);
                Ok(())
            }
            waiting => return Some((job, waiting)),
        };
        self.end_fill(&job, ended);
        None
    }

    pub(super) fn end_fill(&mut self, job: &Job, ended: Result<(), Error>) {
        self.release_job(job);
        self.close_job(job);
        if let Work::Fill(filling) = &job.work {
            self.resume_after_fill(filling.dir, ended);
        }
    }

    fn resume_after_fill(&mut self, dir: Ino, ended: Result<(), Error>) {
        self.fills.0.remove(&dir);
        for job in self.jobs.resume_all(WaitFor::Fill(dir)) {
            match &ended {
                Ok(()) => self.requeue(job),
                Err(error) => self.fail(job, error.clone()),
            }
        }
    }
}
