//! The snapshots that schedules make and remove.

use pando_proto::mds::SnapshotSchedule;
use pando_proto::mon::ScheduleState;

use super::*;

fn with_schedule() -> ClusterMap {
    let mut map = cluster();
    snapshots_in(&mut map).schedules.insert(LEFT, SnapshotSchedule { every_seconds: 60, keep_seconds: 600 });
    map
}

fn with_state(state: ScheduleState) -> ClusterMap {
    let mut map = with_schedule();
    snapshots_in(&mut map).schedule_states.insert(LEFT, state);
    map
}

#[test]
fn r117_a_schedule_makes_one_snapshot_in_each_period() {
    let mut schedules = Schedules::default();
    let map = with_state(ScheduleState { last_made: 110 * SECOND, ..ScheduleState::default() });
    assert_eq!([50, 119, 120].map(|second| schedules.due(&map, at(second))), [vec![], vec![], vec![LEFT]]);
    // The map of release 0.4 knows nothing of a snapshot that its owner has removed.
    schedules.note_made(LEFT, 125 * SECOND);
    assert_eq!([179, 180].map(|second| schedules.due(&map, at(second))), [vec![], vec![LEFT]]);
    assert_eq!([cluster(), with_schedule()].map(|map| schedules.due(&map, at(179))), [vec![], vec![LEFT]]);
}

#[test]
fn r156_a_snapshot_from_the_future_does_not_stop_its_schedule() {
    let map = with_state(ScheduleState { last_made: 30 * 86_400 * SECOND, ..ScheduleState::default() });
    assert_eq!(Schedules::default().due(&map, at(120)), [LEFT]);
}

#[test]
fn r117_only_the_schedule_that_has_failed_rests() {
    let mut map = with_schedule();
    snapshots_in(&mut map).schedules.insert(RIGHT, SnapshotSchedule { every_seconds: 60, keep_seconds: 600 });
    let mut schedules = Schedules::default();
    schedules.note_failure(LEFT, seconds(100), failure());
    assert_eq!((schedules.due(&map, at(129)), schedules.failure()), (vec![RIGHT], Some(&failure())));
    assert_eq!((schedules.due(&map, at(130)), schedules.failure()), (vec![LEFT, RIGHT], None));
}

#[test]
fn r117_a_schedule_rests_without_the_right_of_its_author_and_at_a_limit() {
    let of_stranger = with_state(ScheduleState { author: "gone".to_owned(), ..ScheduleState::default() });
    let mut at_limit = with_schedule();
    for number in 1..=pando_cluster_map::snapshots::MAX_PER_DIRECTORY as u32 {
        add_snapshot(&mut at_limit, number, LEFT);
    }
    assert_eq!([of_stranger, at_limit].map(|map| Schedules::default().due(&map, at(100))), [[], []]);
}

#[test]
fn r117_a_scheduled_snapshot_gets_its_time_and_a_free_name() {
    let mut map = with_schedule();
    add_snapshot(&mut map, 9, RIGHT).name = "auto-today".to_owned();
    for (number, name) in [(1, "auto-today"), (2, "auto-today-2"), (3, "auto-today-3")] {
        let wanted = Snapshot {
            subtree: LEFT.0,
            root: LEFT.0,
            name: name.to_owned(),
            expires: 700 * SECOND,
            ..Default::default()
        };
        assert_eq!(scheduled_snapshot(&map, LEFT, 100 * SECOND, "today"), wanted);
        add_snapshot(&mut map, number, LEFT).name = wanted.name;
    }
}

#[test]
fn r118_a_snapshot_expires_at_its_time_unless_it_is_locked() {
    let mut map = cluster();
    add_snapshot(&mut map, 1, LEFT);
    assert!(!Schedules::has_work(&map) && Schedules::has_work(&with_schedule()));
    for (number, second) in [(2, 10), (3, 10), (4, 11)] {
        add_snapshot(&mut map, number, LEFT).expires = second * SECOND;
    }
    snapshots_in(&mut map).locked.insert(3);
    assert!(Schedules::has_work(&map));
    assert_eq!(expired_snapshots(&map, 10 * SECOND - 1), None);
    let removal = expired_snapshots(&map, 10 * SECOND).unwrap();
    assert_eq!((removal.numbers, removal.is_expiry), (vec![2], true));
}

#[test]
fn r117_at_a_limit_a_schedule_gives_up_one_snapshot_for_each_new_one() {
    let with_snapshots = |count, own: &[u32]| {
        let mut map = with_schedule();
        for number in 1..=count {
            add_snapshot(&mut map, number, LEFT).expires = own.contains(&number).into();
        }
        map
    };
    let room_in = |schedules: &mut Schedules, map: &ClusterMap, second| {
        assert_eq!(schedules.due(map, at(second)), []);
        schedules.make_room(map, at(second).wall).map(|removal| removal.numbers)
    };
    let limit = pando_cluster_map::snapshots::MAX_PER_DIRECTORY as u32;
    let full = with_snapshots(limit, &[3, 5, 7]);
    let mut schedules = Schedules::default();
    // The first removal fails.
    assert_eq!([100, 101].map(|second| room_in(&mut schedules, &full, second)), [Some(vec![3]), Some(vec![3])]);
    // Somebody else has taken the room.
    let mut taken = with_snapshots(limit + 1, &[5, 7]);
    snapshots_in(&mut taken).by_number.remove(&3);
    assert_eq!(room_in(&mut schedules, &taken, 200), None);
    schedules.note_made(LEFT, 210 * SECOND);
    assert_eq!([220, 240].map(|second| room_in(&mut schedules, &taken, second)), [None, Some(vec![5])]);
    // The last snapshot stays, and so does one whose room would be too little.
    for map in [with_snapshots(limit, &[3]), with_snapshots(limit + 1, &[3, 5])] {
        assert_eq!(room_in(&mut Schedules::default(), &map, 100), None);
    }
    let mut schedules = Schedules::default();
    schedules.note_failure(LEFT, seconds(100), Error::posix(pando_proto::Errno::EDQUOT));
    assert_eq!(room_in(&mut schedules, &with_snapshots(2, &[1, 2]), 101), Some(vec![1]));
}
