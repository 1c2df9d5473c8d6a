//! Space of the cluster for `statfs`, as the mons reported it at most a second ago.

use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_cluster_map::placement::file_bytes;
use pando_proto::Error;
use pando_proto::ids::METADATA_POOL;
use pando_proto::mds::StatfsResponse;
use pando_proto::mon::GetStatusResponse;

use crate::subtree::actor::Subtree;
use crate::subtree::actor::job::Job;
use crate::subtree::actor::jobs::WaitFor;
use crate::subtree::actor::messages::Event;

/// Time for which a report of the mons is used.
const STATFS_TTL: Duration = Duration::from_secs(1);

impl Subtree {
    /// True if the last report of the mons can still be used.
    pub(in crate::subtree) fn is_usage_fresh(&self) -> bool {
        let now = self.deps.clock.boottime();
        self.usage_known_at.is_some_and(|at| now.saturating_sub(at) < STATFS_TTL)
    }

    /// Parks a request until the mons have reported the space of the cluster.
    pub(in crate::subtree) fn wait_for_usage(&mut self, job: Job) {
        let is_first = !self.jobs.is_awaited(WaitFor::Usage);
        if self.wait_for(WaitFor::Usage, job) && is_first {
            let asking = self.deps.backends.mons.usage();
            let map = std::sync::Arc::clone(&self.view.map);
            self.tasks.spawn(async move { Event::Usage(asking.await.map(|status| space_of(&map, &status))) });
        }
    }

    pub(in crate::subtree) fn usage_arrived(&mut self, usage: Result<StatfsResponse, Error>) {
        if let Ok(space) = usage {
            self.usage_known_at = Some(self.deps.clock.boottime());
            self.namespace.set_space(space);
        }
        self.resume_jobs(WaitFor::Usage, usage.map(drop));
    }
}

fn space_of(map: &ClusterMap, status: &GetStatusResponse) -> StatfsResponse {
    let used_bytes = file_bytes(map, map.data_pool(), status.used_bytes);
    let metadata = status.pools.iter().find(|pool| pool.pool == METADATA_POOL.0);
    StatfsResponse {
        total_bytes: used_bytes + status.writable_bytes,
        used_bytes,
        free_bytes: status.writable_bytes,
        metadata_used_bytes: metadata.and_then(|pool| Some(file_bytes(map, METADATA_POOL, pool.used_bytes?))),
        metadata_free_bytes: metadata.and_then(|pool| pool.writable_bytes),
        ..StatfsResponse::default()
    }
}
