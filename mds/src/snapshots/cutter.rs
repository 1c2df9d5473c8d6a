//! The coordinator of a cut (R105), and the wait for all subtrees to settle (R108).
//!
//! 1. All subtrees end the exclusive leases that the snapshot concerns.
//! 2. All subtrees hold the changes that it concerns, and name the sessions that may write objects.
//! 3. The map fences these sessions, and all placement groups confirm that map.
//! 4. The map takes the snapshot, unless a subtree has begun another epoch since the first step.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use pando_cluster_map::ClusterMap;
use pando_mds_core::snapshots::has_change_mark;
use pando_mon_client::MapWatch;
use pando_proto::mds::{SynchronizeRequest, SynchronizeStep, SynchronizedSubtree};
use pando_proto::mon::change_snapshots_request::Change;
use pando_proto::mon::{FenceWriters, Snapshot, TakeSnapshot};
use pando_proto::random::mix;
use pando_proto::{ClientId, Error, Rank, Reason, SubtreeId};
use pando_rpc::Clock;
use tokio::time::{Instant, sleep, timeout};

use crate::backends::Backends;
use crate::excerpts::read_pool;
use crate::map_confirmations::{await_confirmations, snapshot_servers};

/// The longest wait for exclusive leases. A silent client loses them after 10 s (R40).
pub(crate) const DOWNGRADE_TIME: Duration = Duration::from_secs(15);
/// The longest time for which changes are held.
pub(crate) const HOLD_TIME: Duration = Duration::from_secs(2);
/// No further attempt begins after this time.
const RETRY_TIME: Duration = Duration::from_secs(10);
/// The longest pause between two attempts.
const MAX_PAUSE_MILLIS: u64 = 500;
const SLOW_MOUNT: &str = "a mount does not store its changes";
/// Sessions in one command of the map.
const MAX_FENCED: usize = 4096;

/// See the [module](self).
pub(crate) struct Cutter {
    pub backends: Backends,
    pub maps: MapWatch,
    pub clock: Arc<dyn Clock>,
}

async fn within<T>(time: Duration, reason: &str, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    timeout(time, work).await.unwrap_or_else(|_| Err(Error::new(Reason::Unavailable, reason)))
}

/// The pauses between the attempts of a coordinator.
struct Retries {
    began: Instant,
    pause_millis: u64,
}

impl Retries {
    fn new() -> Self {
        Self { began: Instant::now(), pause_millis: 10 }
    }

    /// Waits for the next attempt after an error, or gives up. Coordinators that have met have different seeds.
    async fn pause_after(&mut self, error: Error, seed: u64) -> Result<(), Error> {
        if !error.is_retryable() && error.reason != Reason::StaleEpoch {
            return Err(error);
        }
        if self.began.elapsed() > RETRY_TIME {
            let cure = "try again when `pando status` shows a healthy cluster";
            return Err(Error::new(Reason::InUse, format!("no snapshot was made, because {}: {cure}", error.message)));
        }
        sleep(Duration::from_millis(mix(seed) % self.pause_millis)).await;
        self.pause_millis = MAX_PAUSE_MILLIS.min(2 * self.pause_millis);
        Ok(())
    }
}

impl Cutter {
    /// Returns true if the tree of a watched snapshot has had no change since (R129).
    pub async fn is_unchanged(&self, snapshot: &Snapshot) -> Result<bool, Error> {
        if self.has_change_mark(snapshot.number).await? {
            return Ok(false);
        }
        let mut retries = Retries::new();
        while let Err(error) = self.store_changes(SubtreeId(snapshot.subtree)).await {
            retries.pause_after(error, self.clock.wall_nanos().cast_unsigned() ^ snapshot.subtree).await?;
        }
        Ok(!self.has_change_mark(snapshot.number).await?)
    }

    /// Waits until the map holds the subtrees below a tree for the replacement with this number (R132).
    pub async fn await_hold(&self, top: SubtreeId, number: u64) -> Result<(), Error> {
        let mut maps = self.maps.clone();
        let waiting = async {
            while !maps.current().holds_children(top, number) {
                maps.changed().await;
            }
            Ok(())
        };
        within(RETRY_TIME, "the mons are too slow", waiting).await
    }

    async fn has_change_mark(&self, number: u32) -> Result<bool, Error> {
        let map = self.maps.current();
        read_pool(&*self.backends.records, |excerpt| has_change_mark(excerpt, &map, number)).await
    }

    /// Brings all completed changes of a tree into the pool. A cut would end those of other coordinators.
    async fn store_changes(&self, top: SubtreeId) -> Result<(), Error> {
        let map = self.maps.current();
        let inside = map.with_descendants([top]);
        within(DOWNGRADE_TIME, SLOW_MOUNT, self.synchronize(&map, SynchronizeStep::Flush, 0, &inside)).await?;
        // A change may have gone to a shard that this rank does not know yet.
        self.backends.mons.await_newest_map().await
    }

    /// Makes a snapshot, and returns it with its number and its time.
    pub async fn take(&self, wanted: Snapshot) -> Result<Snapshot, Error> {
        self.check_space(&wanted).await?;
        let mut retries = Retries::new();
        loop {
            let map = self.maps.current();
            map.check_new_snapshot(SubtreeId(wanted.subtree), &wanted.name)?;
            map.check_snapshot_share(&wanted)?;
            let snapshot = Snapshot { number: map.last_cut() + 1, created: self.clock.wall_nanos(), ..wanted.clone() };
            let error = match owners(&map) {
                Ok(_) => match self.attempt(&map, &snapshot).await {
                    Ok(()) => return Ok(snapshot),
                    Err(error) => {
                        // The abort also decides a proposal whose answer was lost.
                        self.backends.mons.change_snapshots(Change::Abort(snapshot.number)).await?;
                        if self.maps.current().all_snapshots().any(|taken| *taken == snapshot) {
                            return Ok(snapshot);
                        }
                        error
                    }
                },
                Err(error) => error,
            };
            retries.pause_after(error, snapshot.created.cast_unsigned() ^ snapshot.subtree).await?;
        }
    }

    /// Refuses a snapshot while the snapshots under a quota hold too much (R120).
    async fn check_space(&self, wanted: &Snapshot) -> Result<(), Error> {
        let map = self.maps.current();
        if map.quotas_over(SubtreeId(wanted.subtree)).all(|(_, above)| above.quota.snapshot_bytes == 0) {
            return Ok(());
        }
        let held = super::holdings::read(&*self.backends.records).await?.by_subtree;
        map.check_snapshot_space(wanted, |quota| held.get(&quota.0).copied().unwrap_or(0))
    }

    async fn attempt(&self, map: &ClusterMap, snapshot: &Snapshot) -> Result<(), Error> {
        let inside = map.with_descendants([SubtreeId(snapshot.subtree)]);
        let step = |step| self.synchronize(map, step, snapshot.number, &inside);
        within(DOWNGRADE_TIME, SLOW_MOUNT, step(SynchronizeStep::Downgrade)).await?;
        let holding = async {
            self.fence(&step(SynchronizeStep::Hold).await?).await?;
            let inside = inside.iter().map(|subtree| subtree.0).collect();
            let take = TakeSnapshot { snapshot: Some(snapshot.clone()), map_epoch: map.epoch.0, inside };
            self.backends.mons.change_snapshots(Change::Take(take)).await
        };
        within(HOLD_TIME, "a rank, an OSD or the mons are too slow", holding).await
    }

    /// Makes all OSDs refuse the present tokens of these sessions for writes, and those that the map has ended before.
    pub async fn fence(&self, writers: &[ClientId]) -> Result<(), Error> {
        let mons = &self.backends.mons;
        for part in writers.chunks(MAX_FENCED) {
            let client_ids = part.iter().map(|client| client.0).collect();
            mons.change_snapshots(Change::Fence(FenceWriters { client_ids })).await?;
        }
        if writers.is_empty() {
            // An earlier attempt may have fenced a session in a map that an OSD still lacks.
            mons.await_newest_map().await?;
        }
        within(HOLD_TIME, "an OSD does not answer", self.backends.objects.await_map()).await
    }

    /// Waits until no rank answers reads in a snapshot that is closed in the present map (R107).
    pub async fn await_snapshot_servers(&self) -> Result<(), Error> {
        let map = self.maps.current();
        await_confirmations(&*self.backends.peers, &self.maps, snapshot_servers(&map), map.epoch).await
    }

    /// Waits until all ranks have this map, and all batches from before it are in the pool.
    pub async fn settle(&self, map: &ClusterMap) -> Result<(), Error> {
        // R107: a rank without subtrees reads snapshots too. The others get the map with their step.
        let mut idle_ranks = snapshot_servers(map);
        for subtree in map.subtrees.values() {
            idle_ranks.remove(&subtree.owner);
        }
        await_confirmations(&*self.backends.peers, &self.maps, idle_ranks, map.epoch).await?;
        let settling = async { self.synchronize(map, SynchronizeStep::Settle, 0, &BTreeSet::new()).await.map(drop) };
        within(DOWNGRADE_TIME, "a rank or one of its OSDs does not answer", settling).await
    }

    /// Lets all subtrees of a map make a step. Returns their writers.
    async fn synchronize(
        &self,
        map: &ClusterMap,
        step: SynchronizeStep,
        number: u32,
        inside: &BTreeSet<SubtreeId>,
    ) -> Result<Vec<ClientId>, Error> {
        let calls = owners(map)?.into_values().map(|(address, subtrees)| {
            let part = |id: SubtreeId| SynchronizedSubtree {
                subtree: id.0,
                epoch: map.subtrees[&id].epoch.0,
                is_inside: inside.contains(&id),
            };
            let subtrees = subtrees.into_iter().map(part).collect();
            let request = SynchronizeRequest { map_epoch: map.epoch.0, step: step.into(), number, subtrees };
            self.backends.peers.synchronize(address.to_owned(), request)
        });
        let writers: BTreeSet<u64> = try_join_all(calls).await?.into_iter().flat_map(|answer| answer.writers).collect();
        Ok(writers.into_iter().map(ClientId).collect())
    }
}

/// Returns the address and the subtrees of each rank. All subtrees take part, because each may have a file with a
/// second name in the snapshot.
fn owners(map: &ClusterMap) -> Result<BTreeMap<Rank, (&str, Vec<SubtreeId>)>, Error> {
    let mut owners = BTreeMap::new();
    for (id, subtree) in &map.subtrees {
        let away = || Error::new(Reason::Unavailable, format!("{} is unavailable", subtree.owner));
        let (rank, address) = map.owner(*id).ok_or_else(away)?;
        owners.entry(rank).or_insert((address, Vec::new())).1.push(*id);
    }
    Ok(owners)
}
