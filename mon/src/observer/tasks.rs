//! [`Tasks`]: the progress of a recovery, of drains and of a scrub, and the time that is left at the rate so far.

use std::collections::BTreeMap;
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_proto::mon::TaskProgress;

use crate::storage_watch::StorageStatus;

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Tasks {
    /// For each running task: the boottime at which the most work was left, and that work.
    starts: BTreeMap<String, (Duration, u64)>,
}

impl Tasks {
    /// Returns the tasks that run now.
    pub fn update(&mut self, map: &ClusterMap, storage: &StorageStatus, now: Duration) -> Vec<TaskProgress> {
        let mut tasks = Vec::new();
        let copies = storage.copies;
        tasks.push(TaskProgress {
            name: "recovery".to_owned(),
            done: copies.done as u64,
            total: (copies.done + copies.remaining) as u64,
            unit: "copies".to_owned(),
            seconds_left: copies.time_left.map(|time| time.as_secs()),
        });
        for (id, _) in map.osds.iter().filter(|(_, osd)| osd.draining) {
            let left = map.pgs_of_osd(*id).len();
            tasks.push(self.estimate(format!("drain of {id}"), "placement groups", left as u64, now));
        }
        for (rank, _) in map.ranks.iter().filter(|(_, info)| info.draining) {
            let left = map.subtrees.values().filter(|subtree| subtree.owner == *rank).count();
            tasks.push(self.estimate(format!("drain of {rank}"), "subtrees", left as u64, now));
        }
        let scrub = &storage.scrub;
        // The placement groups of a new cluster are not scrubbed either, but nobody works on them.
        if scrub.round > 0 || scrub.due_pgs > 0 {
            let left = scrub.pgs.saturating_sub(scrub.scrubbed_pgs).max(scrub.due_pgs);
            let task = self.estimate("scrub".to_owned(), "placement groups", left.into(), now);
            tasks.push(TaskProgress { done: scrub.pgs.saturating_sub(left).into(), total: scrub.pgs.into(), ..task });
        }
        tasks.retain(|task| task.done < task.total);
        self.starts.retain(|name, _| tasks.iter().any(|task| task.name == *name));
        tasks
    }

    fn estimate(&mut self, name: String, unit: &str, left: u64, now: Duration) -> TaskProgress {
        let start = self.starts.entry(name.clone()).or_insert((now, left));
        if left > start.1 {
            *start = (now, left);
        }
        let (since, total) = *start;
        let done = total - left;
        let seconds_left = (now.saturating_sub(since).as_millis() as u64 * left).checked_div(done * 1000);
        TaskProgress { name, done, total, unit: unit.to_owned(), seconds_left }
    }
}
