//! The part of the verdict about schedules that make no snapshots (R117).

use std::collections::BTreeMap;

use pando_cluster_map::{ClusterMap, ScheduleFailure};
use pando_proto::SubtreeId;
use pando_rpc::rough_duration;

use super::health::names;
use super::status::is_full;
use crate::input::Status;
use crate::observer::subtree_text;

/// Largest number of sentences about schedules.
const MAX_PROBLEMS: usize = 8;

/// The failure of each schedule, or `None` for one that works.
pub(crate) type Schedules = BTreeMap<SubtreeId, Option<ScheduleFailure>>;

/// Judges all schedules at a time.
pub(super) fn judge(map: &ClusterMap, known: &Status, now: i64) -> Schedules {
    let is_full = known.disks.values().any(is_full);
    let subtrees = map.snapshots.iter().flat_map(|snapshots| snapshots.schedules.keys());
    subtrees.map(|subtree| (*subtree, map.schedule_failure(*subtree, now, is_full))).collect()
}

/// Returns one sentence for each cause of failures.
pub(super) fn problems(map: &ClusterMap, schedules: &Schedules) -> Vec<String> {
    let mut by_cause = BTreeMap::<&str, Vec<String>>::new();
    for (subtree, failure) in schedules {
        let Some(ScheduleFailure { delay, cause }) = failure else { continue };
        let delay = delay.map_or_else(String::new, |delay| format!(" ({} late)", rough_duration(delay)));
        by_cause.entry(cause).or_default().push(subtree_text(map, *subtree) + &delay);
    }
    let sentence = |(cause, paths): (&str, Vec<String>)| {
        format!("the schedule of {} makes no snapshots, because {cause}", names(paths.into_iter()))
    };
    by_cause.into_iter().take(MAX_PROBLEMS).map(sentence).collect()
}
