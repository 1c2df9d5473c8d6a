//! The sweep: it deletes the entries of all trashes that have ended, and ends the oldest ones when space is low (R100).
//!
//! The owner of the root subtree runs it. A [`pass`] reads all records of the trashes. Between two passes, the sweep
//! rests, and watches the space.
//!
//! Beside that, the sweep runs the [`schedules`] of snapshots, and frees what [`snapshots`] have kept (R108).

mod ages;
mod keepers;
mod pass;
mod pins;
mod schedules;
mod shortage;
mod snapshots;
mod versions;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mon::DropTrashRequest;
use pando_proto::{Epoch, Error, ShardId};
use pando_rpc::Clock;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use self::pass::Remains;
use self::shortage::{Shortage, Space};
use crate::deps::RankDeps;
use crate::full_pgs::FullPgs;
use crate::ownership::ownership;

/// The rest after a pass is this multiple of its time, and at least so long.
const REST_FACTOR: u32 = 20;
const MIN_REST_TIME: Duration = Duration::from_secs(10);
/// The rest ends after this time if an entry has expired.
const MAX_OVERDUE_TIME: Duration = Duration::from_secs(120);
/// Without a trash and without entries, the rests grow up to this time.
const MAX_IDLE_REST_TIME: Duration = Duration::from_secs(3600);
/// Time between two looks at the space.
const SPACE_INTERVAL: Duration = Duration::from_secs(3);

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

/// Returns true if a trash has entries, or may get some.
fn is_in_use(map: &ClusterMap, remains: &Remains) -> bool {
    remains.first_expiry.is_some()
        || remains.error.is_some()
        || map.subtrees.values().any(|subtree| subtree.trash_seconds > 0)
}

impl Sweep {
    pub fn new(deps: Rc<RankDeps>, clock: Arc<dyn Clock>, full_pgs: Rc<FullPgs>) -> Self {
        Self { deps, clock, full_pgs, last_batch: Cell::new(0), fences: RefCell::default(), turn: Mutex::default() }
    }

    /// Returns the epoch under which this process may sweep.
    fn epoch(&self, map: &ClusterMap) -> Option<Epoch> {
        ownership(map, ROOT_SUBTREE, self.deps.rank, self.deps.incarnation).map(|root| root.epoch)
    }

    /// Sweeps whenever this process owns the root subtree. Never returns.
    pub async fn run(self) {
        tokio::join!(biased; self.sweep_trashes(), self.sweep_snapshots(), self.run_schedules());
    }

    async fn sweep_trashes(&self) {
        let mut maps = self.deps.map.clone();
        let mut shortage = Shortage::default();
        let mut last_use = Instant::now();
        loop {
            let map = maps.current();
            if map.trash.and(self.epoch(&map)).is_none() {
                self.deps.loads.trashes.lock().clear();
                maps.changed().await;
                last_use = Instant::now();
                continue;
            }
            let began = Instant::now();
            let remains = self.pass(shortage.has_dropped()).await;
            let mut time = MIN_REST_TIME;
            if let Some(error) = &remains.error {
                tracing::warn!(%error, "a pass over the trash has left out some shards; it is repeated");
            } else {
                *self.deps.loads.trashes.lock() = remains.trashes.values().copied().collect();
                time = time.max(began.elapsed() * REST_FACTOR);
            }
            if is_in_use(&map, &remains) {
                last_use = began;
            } else {
                time = time.max(last_use.elapsed().min(MAX_IDLE_REST_TIME));
            }
            if let Some(divisor) = self.rest(&map, &remains, time, &mut shortage).await
                && let Err(error) = self.drop_oldest(&remains, divisor).await
            {
                tracing::warn!(%error, "space is low, and the mons did not end the oldest entries of the trash");
            }
        }
    }

    /// Waits until the next pass is due. If the reason is that space is low, returns the divisor for the part to drop.
    /// `before` is the map from before the last pass.
    async fn rest(
        &self,
        before: &ClusterMap,
        remains: &Remains,
        time: Duration,
        shortage: &mut Shortage,
    ) -> Option<u64> {
        let began = Instant::now();
        let watches_space = is_in_use(before, remains);
        loop {
            sleep(SPACE_INTERVAL).await;
            let map = self.deps.map.current();
            let is_overdue = remains.first_expiry.is_some_and(|expiry| expiry <= self.clock.wall_nanos());
            let time = if is_overdue { time.min(MAX_OVERDUE_TIME) } else { time };
            if map.trash != before.trash || self.epoch(&map).is_none() {
                return None;
            }
            if watches_space && let Some(space) = self.space(&map).await {
                // The last pass may be older than all entries. The next one finds them.
                if space != Space::Enough && remains.first_expiry.is_none() {
                    return None;
                }
                if let Some(divisor) = shortage.note(space, self.clock.boottime()) {
                    return Some(divisor);
                }
            }
            if began.elapsed() >= time {
                return None;
            }
        }
    }

    async fn space(&self, map: &ClusterMap) -> Option<Space> {
        if !self.full_pgs.is_empty() {
            return Some(Space::Full);
        }
        Some(Space::of(map, &timeout(SPACE_INTERVAL, self.deps.backends.mons.list_osds()).await.ok()?.ok()?))
    }

    /// Ends the oldest entries, which have one part in so many of the space. The next pass deletes them.
    async fn drop_oldest(&self, remains: &Remains, divisor: u64) -> Result<(), Error> {
        let Some(until) = remains.ages.end_of_oldest(divisor) else { return Ok(()) };
        let now = self.clock.wall_nanos();
        tracing::warn!("space is low, so the oldest entries of the trash end before their time");
        let epoch = self.deps.backends.mons.drop_trash(DropTrashRequest { until: until.min(now), now }).await?;
        self.deps.map.wait_for(epoch, MIN_REST_TIME).await.map(drop)
    }
}
