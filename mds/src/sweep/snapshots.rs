//! The end of snapshots, and the passes that free what they have kept (R108).
//!
//! 1. All subtrees get the map in which a snapshot is closed, and settle. From then on, only a fill adds a pin of it.
//! 2. The pass deletes the pins whose inodes have no origin any more. A snapshot that no pin needs is unused.
//! 3. When the tokens of that time have expired, the map forgets the snapshot.
//! 4. The next pass deletes the versions that no snapshot reads, with their contents.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use pando_cluster_map::ClusterMap;
use pando_mds_core::records::Key;
use pando_mds_core::snapshots::{PinCensus, encode_record};
use pando_proto::mds::HoldingsRecord;
use pando_proto::mon::ForgetSnapshots;
use pando_proto::mon::change_snapshots_request::Change;
use pando_proto::osd::Record;
use pando_proto::{Epoch, Error, Reason, ShardId, SubtreeId};
use tokio::time::{Instant, sleep, timeout};

use super::{MAX_OVERDUE_TIME, MIN_REST_TIME, REST_FACTOR, Sweep};
use crate::snapshots::Cutter;
use crate::snapshots::holdings::Holdings;

/// Shards that are read at the same time, and records in one page.
const PARALLEL_SHARDS: usize = 4;
const PAGE_RECORDS: u32 = 256;
/// A shard whose page takes longer is left to the next pass.
const PAGE_TIMEOUT: Duration = Duration::from_secs(120);
/// Directories in a report to the mons, and kept snapshots of each one.
const MAX_REPORTED_DIRECTORIES: usize = 256;
const MAX_REPORTED_SNAPSHOTS: usize = 3;
/// Time between two looks at the map, and the shortest rest while snapshots end.
const INTERVAL: Duration = Duration::from_secs(2);

/// The state of the sweep between its passes. A new sweep finds it again.
#[derive(Default)]
struct Progress {
    /// The closed snapshots without pins, each with an epoch after its last use.
    unused: BTreeMap<u32, Epoch>,
    /// The holdings in the pool, if they are known.
    holdings: Option<HoldingsRecord>,
    /// The last pass has met contents that are lent.
    has_lent: bool,
    /// The last pass has found pins newly spent, so the next one may find a snapshot unused.
    has_unpinned: bool,
    /// The pins of closed snapshots in the last pass.
    census: PinCensus,
}

fn closed_snapshots(map: &ClusterMap) -> impl Iterator<Item = u32> {
    map.all_snapshots().filter(|snapshot| !map.is_open(snapshot)).map(|snapshot| snapshot.number)
}

impl Sweep {
    pub(super) fn cutter(&self) -> Cutter {
        Cutter { backends: self.deps.backends.clone(), maps: self.deps.map.clone(), clock: Arc::clone(&self.clock) }
    }

    /// Sweeps whenever this process owns the root subtree. Never returns.
    pub(super) async fn sweep_snapshots(&self) {
        let mut maps = self.deps.map.clone();
        let mut progress = Progress::default();
        loop {
            let map = maps.current();
            if map.snapshots.is_none() || self.epoch(&map).is_none() {
                progress = Progress::default();
                self.deps.loads.snapshots.lock().clear();
                maps.changed().await;
                continue;
            }
            let began = Instant::now();
            if let Err(error) = self.snapshot_pass(&map, &mut progress).await {
                tracing::warn!(%error, "a pass over the snapshots is incomplete; it is repeated");
            }
            let time = began.elapsed();
            let rest_began = Instant::now();
            let mut has_work = progress.has_unpinned;
            loop {
                sleep(INTERVAL).await;
                has_work |= self.forget_unused(&mut progress).await;
                has_work |=
                    closed_snapshots(&maps.current()).any(|it| it > map.last_cut() || map.open_snapshot(it).is_some());
                let rest = match has_work {
                    true if !self.full_pgs.is_empty() => Duration::ZERO,
                    true => (time * REST_FACTOR).min(MAX_OVERDUE_TIME),
                    false => (time * REST_FACTOR).max(MIN_REST_TIME),
                };
                if rest_began.elapsed() >= rest {
                    break;
                }
            }
        }
    }

    /// Forgets the unused snapshots whose last tokens have expired. Returns true if there were any.
    async fn forget_unused(&self, progress: &mut Progress) -> bool {
        let oldest_token = self.deps.map.current().oldest_token();
        let numbers: Vec<u32> =
            progress.unused.iter().filter(|(_, at)| **at < oldest_token).map(|(number, _)| *number).collect();
        if numbers.is_empty() {
            return false;
        }
        let forget = ForgetSnapshots { numbers: numbers.clone() };
        let is_done = self.deps.backends.mons.change_snapshots(Change::Forget(forget)).await.is_ok();
        progress.unused.retain(|number, _| !is_done || !numbers.contains(number));
        is_done
    }

    async fn snapshot_pass(&self, map: &ClusterMap, progress: &mut Progress) -> Result<(), Error> {
        let closed: Vec<u32> = closed_snapshots(map).filter(|number| !progress.unused.contains_key(number)).collect();
        let is_needed = !closed.is_empty() || progress.has_lent;
        let settled = if is_needed { self.settle(map).await } else { Ok(()) };
        let pins = self.sweep_pins(map, std::mem::take(&mut progress.census).for_next_pass()).await;
        progress.has_unpinned = pins.as_ref().is_ok_and(|pins| pins.census.is_provisional());
        let open = map.all_snapshots().filter(|it| map.is_open(it)).map(|it| it.number);
        let needed = pins.as_ref().map(|pins| pins.census.needed(open)).unwrap_or_default();
        let (kept, unused): (Vec<u32>, Vec<u32>) = closed.into_iter().partition(|number| needed.contains(number));
        let mut shared = None;
        if let (true, Ok(()), Ok(pins)) = (is_needed, &settled, &pins) {
            // No rank has issued a token for an unused content under a later map than this one.
            self.deps.backends.mons.await_newest_map().await?;
            let now = self.deps.map.current().epoch;
            progress.unused.extend(unused.into_iter().map(|number| (number, now)));
            shared = Some((&pins.lent, now));
        }
        let (mut holdings, has_lent) = self.sweep_versions(map, shared).await?;
        progress.has_lent = has_lent;
        let pins = pins?;
        progress.census = pins.census;
        holdings.keepers = self.name_keepers(map, kept, &pins.clones).await?;
        self.report_holdings(map, &holdings);
        if progress.holdings.as_ref() != Some(&holdings) {
            let key = Key::Holdings.encode();
            let (puts, deletes) = match holdings == HoldingsRecord::default() {
                true => (Vec::new(), vec![key]),
                false => (vec![Record { key, value: encode_record(&holdings) }], Vec::new()),
            };
            self.commit(Key::Holdings.shard(), puts, deletes).await?;
            progress.holdings = Some(holdings);
        }
        settled
    }

    /// Lets the next heartbeats say what the snapshots of the counted directories hold.
    fn report_holdings(&self, map: &ClusterMap, record: &HoldingsRecord) {
        let held_bytes = |subtree: &SubtreeId| record.by_subtree.get(&subtree.0).copied();
        let is_counted = |subtree: &SubtreeId| map.subtrees.get(subtree).is_some_and(|it| it.needs_counting());
        let mut subtrees: Vec<SubtreeId> = map.snapshot_counts().into_keys().filter(is_counted).collect();
        subtrees.sort_by_key(|subtree| Reverse(held_bytes(subtree)));
        subtrees.truncate(MAX_REPORTED_DIRECTORIES);
        let holdings = Holdings { map, record, is_visible: &|_| true };
        *self.deps.loads.snapshots.lock() =
            subtrees.into_iter().map(|subtree| (subtree.0, holdings.below(subtree, MAX_REPORTED_SNAPSHOTS))).collect();
    }

    /// Waits until the pool has all pins from before this map, and no earlier sweep can delete one any more.
    async fn settle(&self, map: &ClusterMap) -> Result<(), Error> {
        let fencing = async {
            for shard in map.used_shards() {
                self.fence(shard).await?;
            }
            Ok(())
        };
        timeout(PAGE_TIMEOUT, fencing).await.unwrap_or_else(|_| Err(no_answer()))?;
        self.cutter().settle(map).await
    }

    /// Passes each page of a range in all shards to `visit`. A shard that fails does not stop the others.
    pub(super) async fn for_each_page(
        &self,
        (start, end): (Bytes, Bytes),
        visit: impl AsyncFn(ShardId, Vec<(Bytes, Bytes)>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let records = Rc::clone(&self.deps.backends.records);
        let of_shard = async |shard: ShardId| {
            let mut start = Some(start.clone());
            while let Some(from) = start.take() {
                let began = Instant::now();
                let of_page = async {
                    let (page, next) = records.scan(shard, from, end.clone(), PAGE_RECORDS).await?;
                    visit(shard, page).await.map(|()| next)
                };
                start = timeout(PAGE_TIMEOUT, of_page).await.unwrap_or_else(|_| Err(no_answer()))?;
                if start.is_some() && self.full_pgs.is_empty() {
                    sleep(began.elapsed()).await;
                }
            }
            Ok(())
        };
        let shards = stream::iter(self.deps.map.current().used_shards()).map(of_shard);
        shards.buffer_unordered(PARALLEL_SHARDS).fold(Ok(()), async |first, next| first.and(next)).await
    }
}

fn no_answer() -> Error {
    Error::new(Reason::Unavailable, "a placement group does not answer")
}
