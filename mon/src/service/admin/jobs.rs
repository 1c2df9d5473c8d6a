//! The status of the background jobs of all ranks, and the part of the verdict about those that are overdue.

use std::collections::BTreeMap;
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_proto::mon::JobReport;
use pando_proto::{SubtreeId, shown};
use pando_rpc::rough_duration;

use super::activity::RankLoads;
use crate::observer::subtree_text;

/// A job that has been stalled for this time is overdue. A failover of an OSD or a rank ends much sooner.
const MAX_STALL_SECONDS: u64 = 120;

/// Returns one report for each kind of job, with the newest pass, the newest error and the longest stall of its subtrees.
pub(super) fn summarize(map: &ClusterMap, loads: &RankLoads) -> Vec<JobReport> {
    let mut sums = BTreeMap::<&str, JobReport>::new();
    for (rank, load) in loads {
        // The last report of a former owner is outdated.
        let is_owner = |job: &&JobReport| map.subtrees.get(&SubtreeId(job.subtree)).is_some_and(|it| it.owner == *rank);
        for job in load.jobs.iter().filter(is_owner) {
            let sum = sums.entry(&job.name).or_insert_with(|| job.clone());
            sum.last_pass_at = sum.last_pass_at.max(job.last_pass_at);
            if job.last_error_at >= sum.last_error_at {
                sum.last_error = shown(job.last_error.as_bytes());
                sum.last_error_at = job.last_error_at;
            }
            if job.stalled_seconds > sum.stalled_seconds {
                sum.stalled_seconds = job.stalled_seconds;
                sum.subtree = job.subtree;
            }
            sum.is_overdue = sum.stalled_seconds >= MAX_STALL_SECONDS;
        }
    }
    sums.into_values().collect()
}

/// Returns one sentence for each kind of job that is overdue.
pub(super) fn problems(map: &ClusterMap, jobs: &[JobReport]) -> Vec<String> {
    let sentence = |job: &JobReport| {
        let subtree = SubtreeId(job.subtree);
        let owner = map.subtrees.get(&subtree).map_or_else(String::new, |it| it.owner.to_string());
        format!(
            "a pass of the job {} in {} is overdue, because it has hung or failed for {}: see its last error in \
             `pando status`, and the log of {owner}",
            job.name,
            subtree_text(map, subtree),
            rough_duration(Duration::from_secs(job.stalled_seconds)),
        )
    };
    jobs.iter().filter(|job| job.is_overdue).map(sentence).collect()
}
