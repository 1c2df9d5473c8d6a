//! Events and effects of the spills, and their writes to the OSDs (R24).

use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt as _;
use pando_mds_core::SpillContent;
use pando_mds_core::api::{Change, Write};
use pando_mds_core::object_history::losses_before;
use pando_proto::{Epoch, Error, Ino};
use pando_rpc::Backoff;

use crate::backends::Objects;
use crate::ownership::Ownership;
use crate::snapshots::{Owner, unshare};
use crate::subtree::actor::Subtree;
use crate::subtree::actor::job::Job;
use crate::subtree::actor::jobs::WaitFor;
use crate::subtree::actor::messages::Event;
use crate::subtree::inline::spills::{Spill, SpillDecision, SpillEffect, SpillEvent, is_write_repeated};
use crate::subtree::store::commits::OnDurable;
use crate::subtree::store::space::Space;

const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

impl Subtree {
    /// Parks a job until the inline body of a file is in objects.
    pub(in crate::subtree) fn need_spill(&mut self, mut job: Job, ino: Ino) {
        let context = self.internal_context();
        let space = Space { full_pgs: &self.deps.full_pgs, map: &self.view.map };
        let is_any_full = |writes: &[Write]| space.is_any_full(writes);
        match self.spills.decide(ino, &mut self.namespace, &context, is_any_full) {
            SpillDecision::Join => {
                self.wait_for(WaitFor::Spill(ino), job);
            }
            SpillDecision::AwaitInode => self.wait_for_inode(job, ino),
            SpillDecision::Fetch(records) => {
                job.fetch_rounds += 1;
                self.fetch(job, records);
            }
            SpillDecision::Refuse(error) => self.fail(job, error),
            SpillDecision::Begin(spill, intent) => {
                // If too many jobs wait, this one is refused, and nobody needs the spill.
                if !self.wait_for(WaitFor::Spill(ino), job) {
                    return;
                }
                self.spills.begin(ino, spill);
                if let Some(batch) = self.admit_internal(*intent) {
                    self.commits.when_durable(batch, OnDurable::Spill(ino));
                }
            }
        }
    }

    /// Passes an event to the spills, and carries out its effects.
    pub(in crate::subtree) fn drive_spills(&mut self, event: SpillEvent) {
        for effect in self.spills.handle(event) {
            match effect {
                SpillEffect::Write(ino, spill) => {
                    let objects = Rc::clone(&self.deps.backends.objects);
                    let writing = match spill.content {
                        SpillContent::Body(_) => write_body(objects, ino, spill, self.view.token()).boxed_local(),
                        SpillContent::Objects(shared) => {
                            let Ownership { subtree, epoch, .. } = self.own;
                            let owner = Owner { maps: self.deps.maps.clone(), subtree, epoch };
                            let spared = self.view.spared_until(&self.namespace, ino);
                            let known = self.namespace.cached_inode(ino).map_or(0, losses_before).max(spared);
                            unshare(objects, owner, (shared, known), ino, spill.layout).boxed_local()
                        }
                    };
                    self.tasks.spawn(async move { Event::Spilled(ino, writing.await) });
                }
                SpillEffect::Finish(ino) => {
                    let change = self.namespace.finish_spill(ino);
                    self.admit_end_of_spill(ino, change);
                }
                SpillEffect::Abort(ino) => {
                    let change = self.namespace.abort_spill(ino);
                    self.admit_end_of_spill(ino, change);
                }
                SpillEffect::ResumeJobs(ino) => self.resume_jobs(WaitFor::Spill(ino), Ok(())),
                SpillEffect::FailJobs(ino, error) => self.resume_jobs(WaitFor::Spill(ino), Err(error)),
                SpillEffect::WakeInode(ino) => self.wake_inode(ino),
            }
        }
    }

    fn admit_end_of_spill(&mut self, ino: Ino, change: Result<Change, Error>) {
        match change {
            Ok(change) => drop(self.admit_internal(change)),
            Err(error) => tracing::error!(%ino, %error, "R24: no spill of this file is under way"),
        }
    }
}

/// Writes an inline body to objects, one after the other.
async fn write_body(objects: Rc<dyn Objects>, ino: Ino, spill: Spill, token: Epoch) -> Result<(), Error> {
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    for (object, data) in spill.objects(ino) {
        while let Err(error) = objects.write(object, spill.generation(), token, 0, data.clone()).await {
            if !is_write_repeated(&error) {
                return Err(error);
            }
            tracing::debug!(%ino, %error, "repeating a write of a spill");
            tokio::time::sleep(backoff.next_pause()).await;
        }
    }
    Ok(())
}
