//! The job that deletes the entries of all trashes that have ended, and ends the oldest ones of some when space is low (R100).

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_mds_core::records::Key;
use pando_mds_core::sweep::{Space, TrashAction, TrashPace, TrashPass};
use pando_proto::Error;
use pando_proto::mon::DropTrashRequest;
use tokio::time::timeout;

use super::Sweep;
use crate::background::{ClusterJob, Job, JobStatus, for_each_page};

/// The longest wait for the map in which the oldest entries have ended.
const MAP_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct TrashJob<'a> {
    sweep: &'a Sweep,
    pace: TrashPace,
}

impl<'a> TrashJob<'a> {
    pub fn new(sweep: &'a Sweep) -> Self {
        Self { sweep, pace: TrashPace::default() }
    }

    async fn drop_oldest(&self, request: DropTrashRequest) -> Result<(), Error> {
        tracing::warn!("space is low, so the oldest entries of the trash are deleted early");
        let epoch = self.sweep.deps.backends.mons.drop_trash(request).await?;
        self.sweep.deps.map.wait_for(epoch, MAP_TIMEOUT).await.map(drop)
    }

    async fn space(&self, map: &ClusterMap) -> Option<Space> {
        if self.sweep.full_pgs.is_any_pool_full() {
            return Some(Space::Full);
        }
        Some(Space::of(map, &timeout(Self::INTERVAL, self.sweep.deps.backends.mons.list_osds()).await.ok()?.ok()?))
    }
}

impl ClusterJob for TrashJob<'_> {
    const JOB: Job = Job::TrashSweep;
    const INTERVAL: Duration = Duration::from_secs(3);

    fn is_needed(map: &ClusterMap) -> bool {
        map.trash.is_some()
    }

    async fn pass(&mut self, map: &Arc<ClusterMap>, status: &JobStatus) -> bool {
        let Sweep { deps, clock, .. } = self.sweep;
        let began = clock.boottime();
        let pass = RefCell::<TrashPass>::default();
        let sweep_page = async |shard, page| {
            let steps = pass.borrow_mut().sweep_page(&deps.map.current(), clock.wall_nanos(), shard, page);
            self.sweep.run_steps(steps).await
        };
        let is_whole = for_each_page(deps, status, Key::trash(), || self.pace.is_urgent(), sweep_page).await.is_ok();
        let pass = pass.into_inner();
        if is_whole {
            *deps.loads.trashes.lock() = pass.usage();
        }
        self.pace.end_pass(map, pass, is_whole, began, clock.boottime());
        is_whole
    }

    async fn is_due(&mut self, before: &ClusterMap, status: &JobStatus) -> bool {
        let map = self.sweep.deps.map.current();
        let space = if self.pace.watches_space() { self.space(&map).await } else { None };
        let action = self.pace.next_action(before, &map, space, self.sweep.now());
        if let TrashAction::DropOldest(request) = action
            && let Err(error) = self.drop_oldest(request).await
        {
            status.note_failure(&error);
        }
        action != TrashAction::Rest
    }
}

impl Drop for TrashJob<'_> {
    fn drop(&mut self) {
        self.sweep.deps.loads.trashes.lock().clear();
    }
}
