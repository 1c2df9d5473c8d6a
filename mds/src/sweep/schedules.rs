//! The job that makes the snapshots of schedules, and removes those that have expired (R117).

use std::sync::Arc;
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_mds_core::sweep::{Schedules, expired_snapshots, scheduled_snapshot};
use pando_proto::mon::change_snapshots_request::Change;
use pando_proto::{Error, Reason, SubtreeId};

use super::Sweep;
use crate::background::{ClusterJob, Job, JobStatus};
use crate::snapshots::FULL;

pub(super) struct ScheduleJob<'a> {
    sweep: &'a Sweep,
    schedules: Schedules,
}

impl<'a> ScheduleJob<'a> {
    pub fn new(sweep: &'a Sweep) -> Self {
        Self { sweep, schedules: Schedules::default() }
    }

    async fn make_snapshot(&self, map: &ClusterMap, subtree: SubtreeId, now: i64) -> Result<(), Error> {
        if self.sweep.full_pgs.is_any_pool_full() {
            return Err(Error::new(Reason::NoSpace, FULL));
        }
        let date = jiff::Timestamp::from_nanosecond(now.into()).unwrap_or_default().strftime("%Y%m%dT%H%M%SZ");
        self.sweep.cutter().take(scheduled_snapshot(map, subtree, now, &date.to_string())).await.map(drop)
    }
}

impl ClusterJob for ScheduleJob<'_> {
    const JOB: Job = Job::Schedules;
    const INTERVAL: Duration = Duration::from_millis(500);

    fn is_needed(map: &ClusterMap) -> bool {
        Schedules::has_work(map)
    }

    async fn pass(&mut self, map: &Arc<ClusterMap>, status: &JobStatus) -> bool {
        let Sweep { deps, clock, .. } = self.sweep;
        let due = self.schedules.due(map, self.sweep.now());
        let now = clock.wall_nanos();
        let removed = match expired_snapshots(map, now).or_else(|| self.schedules.make_room(map, now)) {
            Some(removal) => deps.backends.mons.change_snapshots(Change::Remove(removal)).await,
            None => Ok(()),
        };
        for subtree in due {
            status.note_progress();
            let now = clock.wall_nanos();
            match self.make_snapshot(map, subtree, now).await {
                Ok(()) => self.schedules.note_made(subtree, now),
                Err(error) => {
                    let path = map.path_of(subtree).escape_ascii().to_string();
                    tracing::warn!(%path, %error, "a scheduled snapshot has failed; it is tried again");
                    self.schedules.note_failure(subtree, clock.boottime(), error);
                }
            }
        }
        // No pass is whole while a schedule rests after a failure.
        status.note(self.schedules.failure().cloned().map_or(removed, Err)).is_ok()
    }
}
