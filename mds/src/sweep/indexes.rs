//! The job that writes the indexes which the map asks for, and the pass that deletes those that have ended (R126).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_mds_core::snapshots::{IndexedDir, Indexer};
use pando_mds_core::sweep::{IndexSweep, Scan};
use pando_proto::mon::WantedIndex;
use pando_proto::mon::change_snapshots_request::Change;
use pando_proto::{Error, Ino};

use super::Sweep;
use crate::background::{ClusterJob, Job, JobStatus, root_epoch, within_page_time};
use crate::excerpts::read_pool;
use crate::snapshots::{Indexes, check_progress};

/// Indexes that take turns, so that a small one need not wait for a large one.
const MAX_WALKS: usize = 8;
/// The pause after a round that has failed.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct IndexJob<'a> {
    sweep: &'a Sweep,
    indexes: &'a Indexes,
    walks: Vec<Indexer>,
    /// The indexes whose last round has failed, each with the time of its next attempt.
    paused: BTreeMap<IndexedDir, Duration>,
}

impl<'a> IndexJob<'a> {
    pub fn new(sweep: &'a Sweep, indexes: &'a Indexes) -> Self {
        Self { sweep, indexes, walks: Vec::new(), paused: BTreeMap::new() }
    }

    /// Makes one round of a walk. After the last one, tells the mons.
    async fn advance(&self, walk: &mut Indexer, map: &ClusterMap) -> Result<(), Error> {
        let Sweep { deps, full_pgs, .. } = self.sweep;
        let batches = read_pool(&*deps.backends.records, |excerpt| walk.run_round(excerpt, map)).await?;
        for batch in batches {
            check_progress(map, full_pgs)?;
            self.sweep.commit_with(batch.clone(), false).await?;
            self.indexes.keep_written(&batch);
        }
        if walk.is_done() {
            let IndexedDir { snapshot, dir, .. } = walk.top();
            deps.backends.mons.change_snapshots(Change::Indexed(WantedIndex { snapshot, dir: dir.0 })).await?;
        }
        Ok(())
    }
}

impl ClusterJob for IndexJob<'_> {
    const JOB: Job = Job::Index;
    const INTERVAL: Duration = Duration::from_millis(20);

    /// Until a clean check, a snapshot may have damaged files without their marks (R115).
    fn is_needed(map: &ClusterMap) -> bool {
        !map.wanted_indexes().is_empty() && !map.has_unchecked_loss()
    }

    async fn pass(&mut self, _: &Arc<ClusterMap>, status: &JobStatus) -> bool {
        loop {
            let map = self.sweep.deps.map.current();
            if !Self::is_needed(&map) {
                return true;
            }
            // An index that fails again and again must not hold the others up.
            let now = self.sweep.clock.boottime();
            self.paused.retain(|_, until| now < *until);
            let wanted = map.wanted_indexes().iter().map(|wanted| IndexedDir {
                snapshot: wanted.snapshot,
                loss_number: map.last_loss(),
                dir: Ino(wanted.dir),
            });
            let tops = Vec::from_iter(wanted.filter(|top| !self.paused.contains_key(top)).take(MAX_WALKS));
            if tops.is_empty() || root_epoch(&self.sweep.deps, &map).is_none() {
                return false;
            }
            let mut earlier = std::mem::take(&mut self.walks);
            for top in tops {
                let mut walk = match earlier.iter().position(|walk| walk.top() == top) {
                    Some(at) => earlier.swap_remove(at),
                    None => Indexer::new(top, Indexer::PAGE_ENTRIES),
                };
                match status.note(within_page_time(self.advance(&mut walk, &map)).await) {
                    Ok(()) if walk.is_done() => {}
                    Ok(()) => self.walks.push(walk),
                    Err(_) => drop(self.paused.insert(top, self.sweep.clock.boottime() + FAILURE_PAUSE)),
                }
            }
        }
    }
}

/// Deletes the indexes that have ended, in all shards. A shard that fails does not stop the others.
pub(super) async fn delete_ended(sweep: &Sweep, map: &ClusterMap, status: &JobStatus) -> Result<(), Error> {
    let mut outcome = Ok(());
    for shard in map.used_shards() {
        let mut pass = IndexSweep::new(shard);
        while let Some(Scan { start, end, limit, .. }) = pass.next_scan() {
            let sweeping = async {
                let (page, more_from) = sweep.deps.backends.records.scan(shard, start, end, limit).await?;
                let Some(deletes) = pass.take(map, page, more_from) else { return Ok(()) };
                sweep.commit(deletes).await
            };
            if let Err(error) = status.note(within_page_time(sweeping).await) {
                outcome = Err(error);
                break;
            }
        }
    }
    outcome
}
