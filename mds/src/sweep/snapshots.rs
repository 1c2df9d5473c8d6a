//! The job that lets the map forget closed snapshots, and frees what they have kept (R108).

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_cluster_map::ClusterMap;
use pando_mds_core::sweep::{Holdings, Page, Probe, Progress, Scan, SnapshotPass, Stage};
use pando_proto::mon::ForgetSnapshots;
use pando_proto::mon::change_snapshots_request::Change;
use pando_proto::{Error, ShardId};

use super::Sweep;
use crate::background::{ClusterJob, Job, JobStatus, for_each_page, within_page_time};
use crate::excerpts::read_pool;

/// Probes of one page that run at the same time.
const PARALLEL_PROBES: usize = 8;

pub(super) struct SnapshotJob<'a> {
    sweep: &'a Sweep,
    progress: Progress,
    /// The length of the last pass, and the time of its end.
    pass_time: Duration,
    ended_at: Duration,
}

impl<'a> SnapshotJob<'a> {
    pub fn new(sweep: &'a Sweep) -> Self {
        Self { sweep, progress: Progress::default(), pass_time: Duration::ZERO, ended_at: Duration::ZERO }
    }

    async fn run_stage(&self, pass: &mut SnapshotPass, stage: Stage, status: &JobStatus) -> Result<(), Error> {
        let Sweep { deps, full_pgs, .. } = self.sweep;
        let result = match stage {
            Stage::Settle => within_page_time(self.settle()).await,
            Stage::Sweep(start, end) => {
                let pass = RefCell::new(pass);
                let sweep_page = async |shard, page| self.sweep_page(&pass, shard, page).await;
                return for_each_page(deps, status, (start, end), || full_pgs.is_any_pool_full(), sweep_page).await;
            }
            Stage::AwaitNewestMap => deps.backends.mons.await_newest_map().await,
            Stage::WalkShared => loop {
                match within_page_time(read_pool(&*deps.backends.records, |excerpt| pass.walk_shared(excerpt))).await {
                    Ok(false) => status.note_progress(),
                    end => break end.map(drop),
                }
            },
            Stage::NameKeepers(keepers) => {
                within_page_time(read_pool(&*deps.backends.records, |excerpt| pass.name_keepers(excerpt, &keepers)))
                    .await
            }
            Stage::StoreHoldings(batch) => within_page_time(self.sweep.commit(batch)).await,
        };
        status.note(result)
    }

    /// Waits until the pool has all pins from before this call, and no earlier sweep can delete one any more.
    async fn settle(&self) -> Result<(), Error> {
        // Under the map of a long pass, each split or merge since its start would make the call fail.
        let map = self.sweep.deps.map.current();
        for shard in map.used_shards() {
            self.sweep.fence(shard).await?;
        }
        self.sweep.cutter().settle(&map).await
    }

    async fn sweep_page(&self, pass: &RefCell<&mut SnapshotPass>, shard: ShardId, page: Page) -> Result<(), Error> {
        let map = Arc::clone(pass.borrow().map());
        let mut work = pass.borrow_mut().examine(shard, page);
        let run_probe = |probe| self.run_probe(&map, probe);
        stream::iter(&mut work.probes).map(Ok).try_for_each_concurrent(PARALLEL_PROBES, run_probe).await?;
        let steps = pass.borrow_mut().conclude(work);
        self.sweep.run_steps(steps).await
    }

    async fn run_probe(&self, map: &ClusterMap, probe: &mut Probe) -> Result<(), Error> {
        while let Some(Scan { shard, start, end, limit }) = probe.next_scan() {
            let (page, next) = self.sweep.deps.backends.records.scan(shard, start, end, limit).await?;
            probe.take(map, page, next)?;
        }
        Ok(())
    }
}

impl ClusterJob for SnapshotJob<'_> {
    const JOB: Job = Job::SnapshotSweep;
    const INTERVAL: Duration = Duration::from_secs(2);

    fn is_needed(map: &ClusterMap) -> bool {
        map.snapshots.is_some()
    }

    async fn pass(&mut self, map: &Arc<ClusterMap>, status: &JobStatus) -> bool {
        let Sweep { deps, clock, .. } = self.sweep;
        let began = clock.boottime();
        let mut pass = self.progress.begin_pass(Arc::clone(map));
        while let Some(stage) = pass.stage() {
            let result = self.run_stage(&mut pass, stage, status).await;
            pass.end_stage(result, deps.map.current().epoch);
        }
        let ended = self.progress.end_pass(pass);
        let is_whole = super::indexes::delete_ended(self.sweep, map, status).await.and(ended).is_ok();
        if let Some(record) = self.progress.holdings() {
            *deps.loads.snapshots.lock() = Holdings { map, record, is_visible: &|_| true }.of_counted_directories();
        }
        self.ended_at = clock.boottime();
        self.pass_time = self.ended_at.saturating_sub(began);
        is_whole
    }

    async fn is_due(&mut self, before: &ClusterMap, status: &JobStatus) -> bool {
        let Sweep { deps, clock, full_pgs, .. } = self.sweep;
        let numbers = self.progress.forgettable(&deps.map.current());
        if !numbers.is_empty() {
            let forget = Change::Forget(ForgetSnapshots { numbers: numbers.clone() });
            if status.note(deps.backends.mons.change_snapshots(forget).await).is_ok() {
                self.progress.note_forgotten(&numbers);
            }
        }
        let rest = self.progress.rest(before, &deps.map.current(), self.pass_time, full_pgs.is_any_pool_full());
        clock.boottime().saturating_sub(self.ended_at) >= rest
    }
}

impl Drop for SnapshotJob<'_> {
    fn drop(&mut self) {
        self.sweep.deps.loads.snapshots.lock().clear();
    }
}
