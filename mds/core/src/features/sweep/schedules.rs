//! The snapshots that schedules make and remove (R117).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pando_cluster_map::{ClusterMap, MAX_STEP_NANOS};
use pando_proto::mon::{RemoveSnapshots, Snapshot};
use pando_proto::{Errno, Error, SubtreeId};

use super::Moment;

/// A schedule whose snapshot has failed rests for this time.
const FAILURE_PAUSE: Duration = Duration::from_secs(30);
const NANOS_PER_SECOND: i64 = 1_000_000_000;

fn nanos(seconds: u64) -> i64 {
    seconds.cast_signed().saturating_mul(NANOS_PER_SECOND)
}

/// The last attempts of the schedules.
#[derive(Debug, Default)]
pub struct Schedules {
    /// The schedules that rest, each with the time of its failure and the error.
    failures: BTreeMap<SubtreeId, (Duration, Error)>,
    /// The time of each last snapshot. A snapshot that its owner has removed is not made again in the same period.
    made_at: BTreeMap<SubtreeId, i64>,
    /// The due schedules that a limit stops.
    at_limit: BTreeSet<SubtreeId>,
    /// The snapshot that each schedule has given up since its last new one.
    given_up: BTreeMap<SubtreeId, u32>,
}

impl Schedules {
    /// Returns true if the map has a schedule, or a snapshot that will expire.
    pub fn has_work(map: &ClusterMap) -> bool {
        map.snapshots.as_ref().is_some_and(|it| !it.schedules.is_empty())
            || map.all_snapshots().any(|it| it.expires > 0)
            || map.watched_snapshots().next().is_some()
    }

    /// Returns the subtrees whose schedules have to make a snapshot.
    pub fn due(&mut self, map: &ClusterMap, now: Moment) -> Vec<SubtreeId> {
        self.failures.retain(|_, (failed_at, _)| now.boottime < *failed_at + FAILURE_PAUSE);
        self.made_at.retain(|subtree, _| map.schedule_of(*subtree).is_some());
        self.given_up.retain(|subtree, _| map.schedule_of(*subtree).is_some());
        self.at_limit.clear();
        let mut due = Vec::new();
        for (subtree, schedule) in map.snapshots.iter().flat_map(|snapshots| &snapshots.schedules) {
            let last = map.last_scheduled(*subtree).max(self.made_at.get(subtree).copied());
            let period = nanos(schedule.every_seconds).max(1);
            // R156: a snapshot from a clock that was ahead must not stop the schedule until its time.
            let last = last.filter(|last| *last <= now.wall.saturating_add(MAX_STEP_NANOS));
            let is_done = last.is_some_and(|last| last / period >= now.wall / period);
            if is_done || map.author_without_right(*subtree).is_some() {
                continue;
            }
            // Only an attempt shows that snapshots hold too many bytes. Another limit may end at once, so it causes no pause.
            let failure = self.failures.get(subtree).map(|(_, error)| error.errno);
            if failure == Some(Errno::EDQUOT) || map.check_scheduled_snapshot(*subtree).is_err() {
                self.at_limit.insert(*subtree);
            } else if failure.is_none() {
                due.push(*subtree);
            }
        }
        due
    }

    /// Returns the removal of the oldest snapshot of each schedule that [`due`](Self::due) has found at a limit. A schedule
    /// gives up only one for each that it makes, because others may take the room.
    pub fn make_room(&mut self, map: &ClusterMap, now: i64) -> Option<RemoveSnapshots> {
        // A removal may have failed.
        let has_made_room =
            |subtree| self.given_up.get(subtree).is_some_and(|number| map.open_snapshot(*number).is_none());
        let waiting = self.at_limit.iter().filter(|subtree| !has_made_room(*subtree));
        let oldest = Vec::from_iter(waiting.filter_map(|subtree| replaceable(map, *subtree, now)));
        self.given_up.extend(oldest.iter().map(|snapshot| (SubtreeId(snapshot.subtree), snapshot.number)));
        let numbers = Vec::from_iter(oldest.iter().map(|snapshot| snapshot.number));
        (!numbers.is_empty()).then(|| RemoveSnapshots { numbers, ..RemoveSnapshots::default() })
    }

    /// Notes the snapshot of a schedule for this time.
    pub fn note_made(&mut self, subtree: SubtreeId, time: i64) {
        self.given_up.remove(&subtree);
        self.made_at.insert(subtree, time);
    }

    /// Lets a schedule rest after a failure.
    pub fn note_failure(&mut self, subtree: SubtreeId, boottime: Duration, error: Error) {
        self.failures.insert(subtree, (boottime, error));
    }

    /// Returns the latest failure of the schedules that rest.
    pub fn failure(&self) -> Option<&Error> {
        self.failures.values().max_by_key(|(failed_at, _)| *failed_at).map(|(_, error)| error)
    }
}

/// Returns the oldest snapshot of a schedule, if its removal leaves another one, and is enough for the limits on their number.
/// Nobody knows whether it is enough for a limit on their bytes, so for that its time has to be over.
fn replaceable(map: &ClusterMap, subtree: SubtreeId, now: i64) -> Option<&Snapshot> {
    let mut own = map.snapshots_of(subtree).filter(|it| it.expires > 0 && !map.is_locked(it));
    let (Some(oldest), Some(_)) = (own.next(), own.next()) else { return None };
    if map.check_scheduled_snapshot(subtree).is_ok() {
        return map.history.times.has_passed(oldest.expires, now).then_some(oldest);
    }
    let mut after = map.clone();
    Arc::make_mut(after.snapshots.as_mut()?).by_number.remove(&oldest.number);
    after.check_scheduled_snapshot(subtree).is_ok().then_some(oldest)
}

/// Returns the snapshot that the schedule of a subtree makes now. `date` is that time as a part of a name.
pub fn scheduled_snapshot(map: &ClusterMap, subtree: SubtreeId, now: i64, date: &str) -> Snapshot {
    // A snapshot by hand may have taken the plain name. A directory has too few snapshots to take all of these.
    let mut names = std::iter::once(format!("auto-{date}")).chain((2..).map(|number| format!("auto-{date}-{number}")));
    Snapshot {
        subtree: subtree.0,
        root: map.subtrees.get(&subtree).map_or(0, |subtree| subtree.root.0),
        name: names.find(|name| map.find_snapshot(subtree, name.as_bytes()).is_none()).unwrap_or_default(),
        expires: now.saturating_add(nanos(map.schedule_of(subtree).map_or(0, |schedule| schedule.keep_seconds))),
        ..Snapshot::default()
    }
}

/// Returns the removal of the snapshots that have expired, if there are any.
pub fn expired_snapshots(map: &ClusterMap, now: i64) -> Option<RemoveSnapshots> {
    let numbers: Vec<u32> = map.all_snapshots().filter(|it| map.has_expired(it, now)).map(|it| it.number).collect();
    (!numbers.is_empty()).then(|| RemoveSnapshots { numbers, is_expiry: true, ..RemoveSnapshots::default() })
}
