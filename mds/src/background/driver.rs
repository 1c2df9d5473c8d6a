//! The loop of passes and rests for the jobs that concern the whole cluster.

use std::sync::Arc;
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_proto::Epoch;
use pando_proto::ids::ROOT_SUBTREE;
use tokio::time::sleep;

use super::{Job, JobStatus};
use crate::deps::RankDeps;
use crate::ownership::ownership;

/// A job that the owner of the root subtree runs.
pub(crate) trait ClusterJob {
    const JOB: Job;
    /// The time between two calls of [`Self::is_due`].
    const INTERVAL: Duration;

    /// Returns true if the cluster uses the feature of this job.
    fn is_needed(map: &ClusterMap) -> bool;

    /// Makes a pass. It notes its failures and its progress, and returns true if it is whole.
    async fn pass(&mut self, map: &Arc<ClusterMap>, status: &JobStatus) -> bool;

    /// Does the work of a moment of the rest. Returns true if the next pass is due. `before` is the map of the last one.
    async fn is_due(&mut self, _before: &ClusterMap, _status: &JobStatus) -> bool {
        true
    }
}

/// Returns the epoch under which this process owns the root subtree.
pub(crate) fn root_epoch(deps: &RankDeps, map: &ClusterMap) -> Option<Epoch> {
    ownership(map, ROOT_SUBTREE, deps.rank, deps.incarnation).map(|root| root.epoch)
}

/// Runs a job whenever it is needed and this process owns the root subtree. Never returns.
pub(crate) async fn drive<J: ClusterJob>(deps: &RankDeps, new_job: impl Fn() -> J) {
    let is_active = |map: &ClusterMap| root_epoch(deps, map).is_some() && J::is_needed(map);
    let mut maps = deps.map.clone();
    loop {
        while !is_active(&maps.current()) {
            maps.changed().await;
        }
        // Another rank may have run the job meanwhile, so its state and its status begin anew.
        let mut job = new_job();
        let status = deps.loads.jobs.add(J::JOB, ROOT_SUBTREE);
        while is_active(&maps.current()) {
            let map = maps.current();
            status.note_progress();
            if job.pass(&map, &status).await {
                status.note_whole_pass();
            }
            loop {
                // The work of the rest may hang too.
                status.note_progress();
                sleep(J::INTERVAL).await;
                if !is_active(&maps.current()) || job.is_due(&map, &status).await {
                    break;
                }
            }
        }
    }
}
