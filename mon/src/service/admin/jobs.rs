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
            "a pass of the job {} in {} is overdue, because it has hung or failed for {}: `pando status` has its \
             last error, if there was one; see also the log of {owner}",
            job.name,
            subtree_text(map, subtree),
            rough_duration(Duration::from_secs(job.stalled_seconds)),
        )
    };
    jobs.iter().filter(|job| job.is_overdue).map(sentence).collect()
}

#[cfg(test)]
mod tests {
    use pando_cluster_map::Subtree;
    use pando_proto::Rank;
    use pando_proto::mon::RankLoad;

    use super::*;

    /// Returns the summary and the problems if each rank reports the counting of the subtree with its number.
    fn judge(owners: [u32; 3], jobs: [Option<JobReport>; 3]) -> (Vec<JobReport>, Vec<String>) {
        let mut map = ClusterMap::default();
        let mut loads = RankLoads::new();
        for ((number, owner), job) in (0..).zip(owners).zip(jobs) {
            map.subtrees.insert(SubtreeId(number), Subtree { owner: Rank(owner), ..Subtree::default() });
            let jobs = Vec::from_iter(job.map(|job| JobReport { name: "counting".into(), subtree: number, ..job }));
            loads.insert(Rank(number as u32), RankLoad { jobs, ..RankLoad::default() });
        }
        let jobs = summarize(&map, &loads);
        let problems = problems(&map, &jobs);
        (jobs, problems)
    }

    fn stalled(stalled_seconds: u64) -> Option<JobReport> {
        Some(JobReport { stalled_seconds, ..JobReport::default() })
    }

    #[test]
    fn a_job_has_the_newest_pass_and_error_of_its_subtrees_and_their_longest_stall() {
        let failed = |last_pass_at, last_error_at, text: &str| {
            Some(JobReport { last_pass_at, last_error_at, last_error: text.into(), ..JobReport::default() })
        };
        let (jobs, problems) = judge([0, 1, 2], [failed(5, 9, "new"), stalled(120), failed(7, 8, "old")]);
        let [job] = &jobs[..] else { panic!("{jobs:?}") };
        assert_eq!((job.last_pass_at, job.last_error_at, &job.last_error[..]), (7, 9, "new"));
        assert_eq!((job.is_overdue, job.subtree, problems.len()), (true, 1, 1));
        assert!(problems[0].contains("counting") && problems[0].ends_with("mds.1"), "{problems:?}");
    }

    #[test]
    fn a_short_stall_a_former_owner_and_an_older_rank_cause_no_problem() {
        let (jobs, problems) = judge([0, 0, 2], [stalled(119), stalled(999), None]);
        assert_eq!((jobs[0].stalled_seconds, jobs[0].is_overdue, problems), (119, false, Vec::new()));
        assert_eq!(judge([0, 1, 2], [None, None, None]), (Vec::new(), Vec::new()));
    }
}
