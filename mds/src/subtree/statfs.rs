//! Space of the cluster for `statfs`, as the mons reported it at most a second ago.

use std::time::Duration;

use pando_proto::{Error, PgId};

use super::actor::Subtree;
use super::job::Job;
use super::jobs::WaitFor;
use super::messages::Event;

/// Time for which a report of the mons is used.
const STATFS_TTL: Duration = Duration::from_secs(1);

impl Subtree {
    /// True if the last report of the mons can still be used.
    pub(super) fn is_usage_fresh(&self) -> bool {
        let now = self.deps.clock.boottime();
        self.usage_known_at.is_some_and(|at| now.saturating_sub(at) < STATFS_TTL)
    }

    /// Parks a request until the mons have reported the space of the cluster.
    pub(super) fn wait_for_usage(&mut self, job: Job) {
        let is_first = !self.jobs.is_awaited(WaitFor::Usage);
        if self.wait_for(WaitFor::Usage, job) && is_first {
            let asking = self.deps.backends.mons.usage();
            self.tasks.spawn(async move { Event::Usage(asking.await) });
        }
    }

    pub(super) fn usage_arrived(&mut self, usage: Result<(u64, u64), Error>) {
        if let Ok((held, writable)) = usage {
            self.usage_known_at = Some(self.deps.clock.boottime());
            // With n replicas, one byte of a file takes n bytes of the pool.
            let replicas = self.view.map.pg_size(PgId { pool: self.view.map.data_pool(), index: 0 }).max(1) as u64;
            let used = held / replicas;
            self.namespace.set_space(used + writable, used);
        }
        self.resume_jobs(WaitFor::Usage, usage.map(drop));
    }
}
