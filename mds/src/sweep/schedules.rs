//! The snapshots that schedules make and remove.

use std::collections::BTreeMap;
use std::time::Duration;

use pando_cluster_map::{ClusterMap, Feature};
use pando_proto::mds::SnapshotSchedule;
use pando_proto::mon::change_snapshots_request::Change;
use pando_proto::mon::{RemoveSnapshots, Snapshot};
use pando_proto::{Error, Reason, SubtreeId};
use tokio::time::{Instant, sleep};

use super::Sweep;
use crate::snapshots::FULL;

const INTERVAL: Duration = Duration::from_millis(500);
/// A schedule whose snapshot has failed rests for this time.
const FAILURE_PAUSE: Duration = Duration::from_secs(30);
const NANOS_PER_SECOND: i64 = 1_000_000_000;

fn nanos(seconds: u64) -> i64 {
    seconds.cast_signed().saturating_mul(NANOS_PER_SECOND)
}

/// Returns the name for a scheduled snapshot of this time. A snapshot by hand may have taken the plain name.
fn free_name(now: i64, is_taken: impl Fn(&str) -> bool) -> String {
    let time = jiff::Timestamp::from_second(now / NANOS_PER_SECOND).unwrap_or_default();
    let plain = time.strftime("auto-%Y%m%dT%H%M%SZ").to_string();
    // A directory has too few snapshots to take all of these.
    let mut names = std::iter::once(plain.clone()).chain((2..).map(|number| format!("{plain}-{number}")));
    names.find(|name| !is_taken(name)).unwrap_or_default()
}

impl Sweep {
    /// Runs the schedules whenever this process owns the root subtree. Never returns.
    pub(super) async fn run_schedules(&self) {
        let mut maps = self.deps.map.clone();
        let mut failed_at = BTreeMap::<SubtreeId, Instant>::new();
        // A snapshot that its owner has removed is not made again in the same period.
        let mut made_at = BTreeMap::<SubtreeId, i64>::new();
        loop {
            let map = maps.current();
            let has_work = |map: &ClusterMap| {
                map.snapshots.as_ref().is_some_and(|it| !it.schedules.is_empty())
                    || map.all_snapshots().any(|it| it.expires > 0)
            };
            if self.epoch(&map).is_none() || !has_work(&map) {
                maps.changed().await;
                continue;
            }
            if let Err(error) = self.remove_expired(&map).await {
                tracing::warn!(%error, "the mons did not remove the snapshots that have expired");
            }
            failed_at.retain(|_, time| time.elapsed() < FAILURE_PAUSE);
            made_at.retain(|subtree, _| map.schedule_of(*subtree).is_some());
            for (subtree, schedule) in map.snapshots.iter().flat_map(|snapshots| &snapshots.schedules) {
                let now = self.clock.wall_nanos();
                let last = map.last_scheduled(*subtree).max(made_at.get(subtree).copied());
                let every = nanos(schedule.every_seconds).max(1);
                let is_done = last.is_some_and(|last| last / every >= now / every);
                if is_done || failed_at.contains_key(subtree) || map.author_without_right(*subtree).is_some() {
                    continue;
                }
                // A limit may end with the next expiry, and its check costs no pause.
                if map.check_scheduled_snapshot(*subtree).is_err() {
                    continue;
                }
                match self.make_scheduled(&map, *subtree, *schedule, now).await {
                    Ok(()) => drop(made_at.insert(*subtree, now)),
                    Err(error) => {
                        let path = map.path_of(*subtree).escape_ascii().to_string();
                        tracing::warn!(%path, %error, "a scheduled snapshot has failed; it is tried again");
                        failed_at.insert(*subtree, Instant::now());
                    }
                }
            }
            sleep(INTERVAL).await;
        }
    }

    async fn remove_expired(&self, map: &ClusterMap) -> Result<(), Error> {
        let now = self.clock.wall_nanos();
        let has_expired = |snapshot: &&Snapshot| map.has_expired(snapshot, now);
        let numbers: Vec<u32> = map.all_snapshots().filter(has_expired).map(|snapshot| snapshot.number).collect();
        if numbers.is_empty() {
            return Ok(());
        }
        let is_expiry = map.supports(Feature::SnapshotLocks);
        let removal = RemoveSnapshots { numbers, is_expiry, ..Default::default() };
        self.deps.backends.mons.change_snapshots(Change::Remove(removal)).await
    }

    async fn make_scheduled(
        &self,
        map: &ClusterMap,
        subtree: SubtreeId,
        schedule: SnapshotSchedule,
        now: i64,
    ) -> Result<(), Error> {
        if !self.full_pgs.is_empty() {
            return Err(Error::new(Reason::NoSpace, FULL));
        }
        let name = free_name(now, |name| map.find_snapshot(subtree, name.as_bytes()).is_some());
        let wanted = Snapshot {
            subtree: subtree.0,
            root: map.subtrees.get(&subtree).map_or(0, |subtree| subtree.root.0),
            name,
            expires: now.saturating_add(nanos(schedule.keep_seconds)),
            ..Snapshot::default()
        };
        self.cutter().take(wanted).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r117_a_scheduled_snapshot_gets_a_suffix_if_its_name_is_taken() {
        let mut taken = Vec::new();
        for _ in 0..3 {
            let name = free_name(nanos(86_400 + 61), |name| taken.contains(&name.to_owned()));
            taken.push(name);
        }
        assert_eq!(taken, ["auto-19700102T000101Z", "auto-19700102T000101Z-2", "auto-19700102T000101Z-3"]);
    }
}
