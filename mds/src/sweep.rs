//! The sweep: it deletes the entries of all trashes that have ended, and ends the oldest ones when space is low (R100).
//!
//! The owner of the root subtree runs it. A [`pass`] reads all records of the trashes. Between two passes, the sweep
//! rests, and watches the space.

mod ages;
mod pass;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mon::{self, DropTrashRequest};
use pando_proto::{Epoch, Error, OsdId, ShardId};
use pando_rpc::Clock;
use tokio::time::{Instant, sleep, timeout};

use self::pass::Remains;
use crate::deps::RankDeps;
use crate::full_pgs::FullPgs;
use crate::ownership::ownership;

/// The rest after a pass is this multiple of its time, and at least so long.
const REST_FACTOR: u32 = 20;
const MIN_REST_TIME: Duration = Duration::from_secs(10);
/// The rest ends after this time if an entry has expired.
const MAX_OVERDUE_TIME: Duration = Duration::from_secs(120);
/// Time between two looks at the space. The OSDs report freed space within that time.
const SPACE_INTERVAL: Duration = Duration::from_secs(3);
/// Space is low on a disk that can take less than this part of what its OSD holds.
const LOW_SPACE_DIVISOR: u64 = 10;
/// A shortage first drops this part of the trash. Each further round doubles the part.
const FIRST_DROP_DIVISOR: u64 = 16;

/// See the [module](self).
pub(crate) struct Sweep {
    deps: Rc<RankDeps>,
    clock: Arc<dyn Clock>,
    full_pgs: Rc<FullPgs>,
    /// The number of the last batch of this process.
    last_batch: Cell<u64>,
    /// The epoch of the sweep's fence in each shard, as this process has raised it.
    fences: RefCell<BTreeMap<ShardId, Epoch>>,
}

/// Returns true if an OSD that keeps data on its disk has little space left.
fn is_low(map: &ClusterMap, osd: &mon::Osd) -> bool {
    let id = OsdId(osd.id);
    // An OSD without a report has no bytes of either kind, so it is not low.
    osd.writable_bytes < osd.held_bytes / LOW_SPACE_DIVISOR
        && map.osds.get(&id).is_some_and(|osd| osd.up && !osd.draining)
        && map.pgs.values().any(|pg| !pg.is_shared && pg.members.contains(&id))
}

impl Sweep {
    pub fn new(deps: Rc<RankDeps>, clock: Arc<dyn Clock>, full_pgs: Rc<FullPgs>) -> Self {
        Self { deps, clock, full_pgs, last_batch: Cell::new(0), fences: RefCell::default() }
    }

    /// Returns the epoch under which this process may sweep.
    fn epoch(&self, map: &ClusterMap) -> Option<Epoch> {
        map.trash.and(ownership(map, ROOT_SUBTREE, self.deps.rank, self.deps.incarnation)).map(|root| root.epoch)
    }

    /// Sweeps whenever this process owns the root subtree. Never returns.
    pub async fn run(self) {
        let mut maps = self.deps.map.clone();
        let mut divisor = FIRST_DROP_DIVISOR;
        loop {
            let map = maps.current();
            if self.epoch(&map).is_none() {
                self.deps.loads.trashes.lock().clear();
                maps.changed().await;
                continue;
            }
            let began = Instant::now();
            let is_urgent = divisor < FIRST_DROP_DIVISOR;
            let remains = match self.pass(is_urgent).await {
                Ok(remains) => remains,
                Err(error) => {
                    tracing::warn!(%error, "a pass over the trash has failed; it is repeated");
                    sleep(MIN_REST_TIME).await;
                    continue;
                }
            };
            *self.deps.loads.trashes.lock() = remains.trashes.values().copied().collect();
            let time = (began.elapsed() * REST_FACTOR).max(MIN_REST_TIME);
            if self.rest(&map, &remains, time, &mut divisor).await {
                if let Err(error) = self.drop_oldest(&remains, divisor).await {
                    tracing::warn!(%error, "space is low, and the mons did not end the oldest entries of the trash");
                }
                divisor = divisor.div_ceil(2);
            }
        }
    }

    /// Waits until the next pass is due. Returns true if the reason is that space is low. `before` is the map from before
    /// the last pass.
    async fn rest(&self, before: &ClusterMap, remains: &Remains, time: Duration, divisor: &mut u64) -> bool {
        let began = Instant::now();
        loop {
            sleep(SPACE_INTERVAL).await;
            let map = self.deps.map.current();
            let is_overdue = remains.first_expiry.is_some_and(|expiry| expiry <= self.clock.wall_nanos());
            let time = if is_overdue { time.min(MAX_OVERDUE_TIME) } else { time };
            if map.trash != before.trash || self.epoch(&map).is_none() {
                return false;
            }
            if self.is_space_low(&map).await {
                return true;
            }
            *divisor = FIRST_DROP_DIVISOR;
            if began.elapsed() >= time {
                return false;
            }
        }
    }

    async fn is_space_low(&self, map: &ClusterMap) -> bool {
        let osds = async || timeout(SPACE_INTERVAL, self.deps.backends.mons.list_osds()).await.ok()?.ok();
        !self.full_pgs.is_empty() || osds().await.is_some_and(|osds| osds.iter().any(|osd| is_low(map, osd)))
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
