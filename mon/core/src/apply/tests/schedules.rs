//! Failures of schedules, and locks (R117, R118).

use std::sync::Arc;

use pando_proto::Errno;
use pando_proto::access::Role;
use pando_proto::mds::SnapshotSchedule;
use pando_proto::mon::change_snapshots_request::Change;
use pando_proto::mon::{
    ChangeSnapshotsRequest, LockSnapshotsRequest, RemoveSnapshots, SetSchedule, Snapshot, TakeSnapshot,
};
use pando_proto::rights::{Right, User};

use super::*;
use crate::FEATURE_LEVEL;
use crate::snapshots::{MAX_PER_DIRECTORY, MAX_SNAPSHOTS};

const SECOND: i64 = 1_000_000_000;
const HOURLY: Option<SnapshotSchedule> = Some(SnapshotSchedule { every_seconds: 3600, keep_seconds: 86_400 });

fn change(map: &mut ClusterMap, change: Change) -> Result<(), CommandError> {
    step(map, &Command::ChangeSnapshots(ChangeSnapshotsRequest { change: Some(change) })).map(drop)
}

fn set(schedule: Option<SnapshotSchedule>, author: &str) -> Change {
    Change::Schedule(SetSchedule { subtree: ROOT_SUBTREE.0, schedule, now: 100 * SECOND, author: author.to_owned() })
}

fn lock(locks: bool, numbers: &[u32], includes_schedule: bool) -> Change {
    Change::Lock(LockSnapshotsRequest { subtree: ROOT_SUBTREE.0, locks, numbers: numbers.to_vec(), includes_schedule })
}

fn remove(number: u32, is_expiry: bool) -> Change {
    Change::Remove(RemoveSnapshots { numbers: vec![number], is_expiry, ..RemoveSnapshots::default() })
}

/// Returns the change that makes the next snapshot of the root.
fn take(map: &ClusterMap, created: i64, is_scheduled: bool) -> Change {
    let number = map.last_cut() + 1;
    let snapshot = Snapshot {
        number,
        subtree: ROOT_SUBTREE.0,
        root: Ino::ROOT.0,
        name: format!("s{number}"),
        created,
        expires: if is_scheduled { created + 86_400 * SECOND } else { 0 },
        ..Snapshot::default()
    };
    Change::Take(TakeSnapshot { snapshot: Some(snapshot), map_epoch: map.epoch.0, inside: vec![ROOT_SUBTREE.0] })
}

fn add_snapshot(map: &mut ClusterMap, created: i64, is_scheduled: bool) -> u32 {
    let taking = take(map, created, is_scheduled);
    change(map, taking).unwrap();
    map.last_cut()
}

/// Returns a cluster whose root has got an hourly schedule at the second 100.
fn scheduled() -> ClusterMap {
    let mut map = cluster(1, 1);
    step(&mut map, &register_rank(0, 1)).unwrap();
    map.feature_level = FEATURE_LEVEL;
    change(&mut map, set(HOURLY, "")).unwrap();
    map
}

fn cause(map: &ClusterMap, second: i64, is_full: bool) -> String {
    map.schedule_failure(ROOT_SUBTREE, second * SECOND, is_full).map(|failure| failure.cause).unwrap_or_default()
}

#[test]
fn r117_a_schedule_fails_when_its_snapshot_is_overdue() {
    let mut map = scheduled();
    assert_eq!(cause(&map, 120, false), "");
    assert!(cause(&map, 140, false).contains("has not made the snapshot"));
    let number = add_snapshot(&mut map, 150 * SECOND, true);
    change(&mut map, remove(number, false)).unwrap();
    change(&mut map, Change::Forget(pando_proto::mon::ForgetSnapshots { numbers: vec![number] })).unwrap();
    assert_eq!(cause(&map, 3600, true), "", "a removal by the owner is no failure");
    assert!(cause(&map, 3610, true).contains("the cluster is full"));
    step(&mut map, &rank_down(0, 1)).unwrap();
    assert!(cause(&map, 3610, false).contains("is down"));
}

#[test]
fn r117_the_failure_of_a_schedule_names_the_limit() {
    let mut map = scheduled();
    for _ in 0..MAX_PER_DIRECTORY {
        add_snapshot(&mut map, 1, false);
    }
    assert!(cause(&map, 110, false).contains("the directory has 256"));
    let removed =
        (1..=MAX_SNAPSHOTS as u32).map(|number| (number, Snapshot { number, is_removed: true, ..Snapshot::default() }));
    Arc::make_mut(map.snapshots.as_mut().unwrap()).by_number = removed.collect();
    assert!(cause(&map, 110, false).contains("the cluster has 4096"));
}

#[test]
fn r117_a_schedule_rests_while_its_author_may_not_write() {
    let mut map = scheduled();
    let give = |map: &mut ClusterMap, right| {
        let user = User { rights: [(ROOT_SUBTREE, right)].into(), ..User::without_rights(Role::Client) };
        Arc::make_mut(&mut map.access).users.insert("ann".to_owned(), user.into());
    };
    give(&mut map, Right::Write);
    change(&mut map, set(None, "ann")).unwrap();
    change(&mut map, set(HOURLY, "ann")).unwrap();
    assert_eq!(map.author_without_right(ROOT_SUBTREE), None);
    give(&mut map, Right::Read);
    assert!(cause(&map, 110, false).contains("ann has set it"));
    change(&mut map, set(HOURLY, "")).unwrap();
    assert_eq!(map.author_without_right(ROOT_SUBTREE), None, "an administrator has taken it over");
}

#[test]
fn r118_snapshots_by_hand_leave_a_locked_schedule_its_places() {
    let mut map = scheduled();
    change(&mut map, lock(true, &[], true)).unwrap();
    while map.check_room_beside_lock(ROOT_SUBTREE).is_ok() {
        add_snapshot(&mut map, 1, false);
    }
    assert_eq!(map.check_room_beside_lock(ROOT_SUBTREE).unwrap_err().errno, Errno::EMLINK);
    assert_eq!(map.snapshots_of(ROOT_SUBTREE).count(), MAX_PER_DIRECTORY - 25);
}

#[test]
fn r156_after_a_jump_of_the_clock_a_snapshot_ends_only_with_its_successors() {
    const LATER: i64 = 30 * 86_400 * SECOND;
    let mut map = scheduled();
    change(&mut map, set(Some(SnapshotSchedule { every_seconds: 3600, keep_seconds: 7200 }), "")).unwrap();
    let numbers = [100, 3600].map(|second| add_snapshot(&mut map, second * SECOND, true));
    for (after, now) in [(0, SECOND), (SECOND, LATER)] {
        map.apply(&Command::NoteTime(crate::NoteTime { after, now })).unwrap();
    }
    let expired = |map: &ClusterMap| numbers.map(|number| map.has_expired(map.open_snapshot(number).unwrap(), LATER));
    assert_eq!(expired(&map), [false, false]);
    add_snapshot(&mut map, LATER, true);
    assert_eq!(expired(&map), [true, false]);
}

#[test]
fn r117_a_schedule_keeps_each_snapshot_until_it_has_made_its_successors() {
    let mut map = scheduled();
    change(&mut map, set(Some(SnapshotSchedule { every_seconds: 3600, keep_seconds: 7200 }), "")).unwrap();
    let numbers = [100, 3600].map(|second| add_snapshot(&mut map, second * SECOND, true));
    let expired =
        |map: &ClusterMap| numbers.map(|number| map.has_expired(map.open_snapshot(number).unwrap(), i64::MAX));
    assert_eq!(expired(&map), [false, false]);
    change(&mut map, lock(true, &[], true)).unwrap();
    assert_eq!(expired(&map), [false, false]);
    // The schedule goes on after a long pause.
    add_snapshot(&mut map, 1_000_000 * SECOND, true);
    assert_eq!(expired(&map), [true, false]);
    change(&mut map, lock(true, &numbers[..1], false)).unwrap();
    add_snapshot(&mut map, 1_003_600 * SECOND, true);
    assert_eq!(expired(&map), [false, true]);
}

proptest! {
    #[test]
    fn r118_only_an_unlock_or_its_time_ends_what_is_locked(steps in prop::collection::vec((0..7u8, 1..5u32, any::<bool>()), 0..60)) {
        let mut map = scheduled();
        for (kind, number, flag) in steps {
            let before = map.clone();
            let shorter = Some(SnapshotSchedule { every_seconds: 1, keep_seconds: number.into() });
            let wanted = match kind {
                0 | 1 => take(&map, SECOND, flag),
                2 => lock(flag, &[number], false),
                3 => lock(flag, &[], true),
                4 => set(if flag { shorter } else { None }, ""),
                _ => remove(number, flag),
            };
            let outcome = change(&mut map, wanted);
            for snapshot in before.snapshots_of(ROOT_SUBTREE) {
                let is_asked = kind > 4 && snapshot.number == number;
                let may_end = !before.is_locked(snapshot) || flag && !before.has_own_lock(snapshot);
                prop_assert_eq!(map.open_snapshot(snapshot.number).is_none(), is_asked && may_end, "{:?}", outcome);
            }
            if before.is_schedule_locked(ROOT_SUBTREE) {
                prop_assert_eq!(map.schedule_of(ROOT_SUBTREE), before.schedule_of(ROOT_SUBTREE));
                prop_assert_eq!(map.is_schedule_locked(ROOT_SUBTREE), kind != 3 || flag);
            }
        }
        prop_assert_eq!(ClusterMap::from_proto(&map.to_proto()), Ok(map));
    }
}
