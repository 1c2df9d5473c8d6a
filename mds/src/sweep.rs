//! The I/O of the sweep, which frees what trashes and snapshots have kept (R100, R108). `pando_mds_core::sweep` decides.
//!
//! The owner of the root subtree runs six jobs: the sweep of the [`trash`], the sweep of the [`snapshots`], the
//! [`schedules`], the [`indexes`], the ends of [`clones`], and the [`expiry`] of files. This file commits for all of them, under one fence.

mod clones;
mod expiry;
mod indexes;
mod schedules;
mod snapshots;
mod trash;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_mds_core::sweep::{Batch, Moment, Step, Thinning};
use pando_proto::ids::SWEEP_SUBTREE;
use pando_proto::osd::{CommitOutcome, CommitRequest, ObjectId, ThinRequest};
use pando_proto::{Epoch, Error, Reason, ShardId};
use pando_rpc::Clock;
use tokio::sync::Mutex;

use self::clones::CloneJob;
use self::expiry::ExpiryJob;
use self::indexes::IndexJob;
use self::schedules::ScheduleJob;
use self::snapshots::SnapshotJob;
use self::trash::TrashJob;
use crate::background::{drive, root_epoch};
use crate::deps::RankDeps;
use crate::full_pgs::FullPgs;
use crate::purge::purge;
use crate::snapshots::{Cutter, Indexes};

/// Files of one page that are purged, or thinned, at the same time, and placement groups of one file that is thinned.
const PARALLEL_PURGES: usize = 4;
const PARALLEL_THINNINGS: usize = 8;
const PARALLEL_PGS: usize = 4;

/// See the [module](self).
pub(crate) struct Sweep {
    deps: Rc<RankDeps>,
    clock: Arc<dyn Clock>,
    full_pgs: Rc<FullPgs>,
    /// The number of the last batch of this process.
    last_batch: Cell<u64>,
    /// The epoch of the sweep's fence in each shard, as this process has raised it.
    fences: RefCell<BTreeMap<ShardId, Epoch>>,
    /// R2: the batches of a shard have to arrive in the order of their numbers.
    turn: Mutex<()>,
}

fn replaced() -> Error {
    Error::new(Reason::NotOwner, "another rank runs the sweep")
}

impl Sweep {
    pub fn new(deps: Rc<RankDeps>, clock: Arc<dyn Clock>, full_pgs: Rc<FullPgs>) -> Self {
        Self { deps, clock, full_pgs, last_batch: Cell::new(0), fences: RefCell::default(), turn: Mutex::default() }
    }

    /// Sweeps whenever this process owns the root subtree. Never returns.
    pub async fn run(self, indexes: &Indexes) {
        tokio::join!(biased;
            drive(&self.deps, || TrashJob::new(&self)),
            drive(&self.deps, || SnapshotJob::new(&self)),
            drive(&self.deps, || ScheduleJob::new(&self)),
            drive(&self.deps, || IndexJob::new(&self, indexes)),
            drive(&self.deps, || CloneJob::new(&self)),
            drive(&self.deps, || ExpiryJob::new(&self)),
        );
    }

    fn now(&self) -> Moment {
        Moment { wall: self.clock.wall_nanos(), boottime: self.clock.boottime() }
    }

    fn cutter(&self) -> Cutter {
        Cutter { backends: self.deps.backends.clone(), maps: self.deps.map.clone(), clock: Arc::clone(&self.clock) }
    }

    /// Runs steps in their order, up to the first failure.
    async fn run_steps(&self, steps: Vec<Step>) -> Result<(), Error> {
        for step in steps {
            match step {
                Step::Commit(batch) => self.commit(batch).await?,
                Step::Purge(files) => {
                    let purge_file = |(ino, record)| purge(Rc::clone(&self.deps.backends.objects), ino, record);
                    stream::iter(files).for_each_concurrent(PARALLEL_PURGES, purge_file).await;
                }
                Step::Thin(files) => {
                    stream::iter(files)
                        .map(Ok)
                        .try_for_each_concurrent(PARALLEL_THINNINGS, |file| self.thin(file))
                        .await?;
                }
            }
        }
        Ok(())
    }

    async fn thin(&self, Thinning { ino, pool, object_count, request }: Thinning) -> Result<(), Error> {
        let objects = &self.deps.backends.objects;
        let indexes =
            objects.first_index_per_pg(pool, ino, 0..object_count).unwrap_or_else(|| (0..object_count).collect());
        let thin_pg = |index: u64| {
            let object = ObjectId { pool, ino: ino.0, index, vintage: None };
            objects.thin(ThinRequest { object: Some(object), ..request.clone() })
        };
        stream::iter(indexes).map(Ok).try_for_each_concurrent(PARALLEL_PGS, thin_pg).await
    }

    /// Refuses the later batches of earlier sweeps in a shard. Returns the epoch of this one.
    async fn fence(&self, shard: ShardId) -> Result<Epoch, Error> {
        let epoch = root_epoch(&self.deps, &self.deps.map.current()).ok_or_else(replaced)?;
        if self.fences.borrow().get(&shard) != Some(&epoch) {
            self.deps.backends.records.raise_fence(shard, SWEEP_SUBTREE, epoch).await?;
            self.fences.borrow_mut().insert(shard, epoch);
        }
        Ok(epoch)
    }

    /// Commits a batch that leads to free space, and so may use the reserve (I9).
    async fn commit(&self, batch: Batch) -> Result<(), Error> {
        self.commit_with(batch, true).await
    }

    async fn commit_with(&self, Batch { shard, puts, deletes }: Batch, uses_reserve: bool) -> Result<(), Error> {
        let _turn = self.turn.lock().await;
        let epoch = self.fence(shard).await?;
        self.last_batch.set(self.last_batch.get() + 1);
        let request = CommitRequest {
            shard: shard.0.into(),
            subtree: SWEEP_SUBTREE.0,
            epoch: epoch.0,
            batch: self.last_batch.get(),
            puts,
            deletes,
            map_epoch: self.deps.map.current().epoch.0,
            uses_reserve,
        };
        let answer = self.deps.backends.records.commit(request).await?;
        if !uses_reserve {
            let pg = self.deps.map.current().pg_of_shard(shard);
            self.full_pgs.note_report(pg, shard, answer.fullness(), self.clock.boottime());
        }
        match answer.outcome() {
            CommitOutcome::Done => Ok(()),
            _ => Err(replaced()),
        }
    }
}

#[cfg(test)]
mod tests;
