//! Requests that change or list the snapshots of a subtree.

use std::rc::Rc;
use std::sync::Arc;

use pando_cluster_map::{ClusterMap, Command};
use pando_mds_core::records::Key;
use pando_mds_core::snapshots::check_change;
use pando_proto::mds::change_snapshot_request::Change;
use pando_proto::mds::*;
use pando_proto::mon::change_snapshots_request::Change as MapChange;
use pando_proto::mon::{ChangeSnapshotsRequest, RemoveSnapshots, Snapshot};
use pando_proto::{ClientId, Epoch, Errno, Ino, Reason};

use super::recorder::*;
use crate::snapshots::{Changer, Reader, add_states};

fn create(name: &str, is_temporary: bool) -> Change {
    Change::Create(CreateSnapshot { name: name.to_owned(), is_temporary, ..CreateSnapshot::default() })
}

fn schedule(every_seconds: u64, keep_seconds: u64) -> Change {
    Change::Schedule(SnapshotSchedule { every_seconds, keep_seconds })
}

fn lock_schedule(map: &mut ClusterMap) {
    Arc::make_mut(map.snapshots.as_mut().unwrap()).schedule_states.entry(TEAM).or_default().is_locked = true;
}

/// Runs a request of a session. Returns the number of the snapshot that it has made.
async fn run(world: &Rc<Recorder>, (client, request): (u64, u64), change: Change) -> Result<Option<u32>, Errno> {
    let changer = Changer {
        subtree: TEAM,
        root: Ino(20),
        client: ClientId(client),
        request,
        author: "ann".into(),
        may_only_read: false,
    };
    changer.run(&world.cutter(), change).await.map(|made| made.map(|it| it.number)).map_err(|error| error.errno)
}

fn reader(world: &Rc<Recorder>) -> Reader {
    Reader { backends: world.backends(), maps: world.maps.clone(), cache: Rc::default(), permit: None, token: Epoch(9) }
}

#[test]
fn r105_only_a_temporary_snapshot_may_lack_a_name_and_only_it_needs_a_session() {
    for (change, expected) in [
        (create("s", false), [true, true]),
        (create("s", true), [true, false]),
        (create("", true), [true, false]),
        (create("", false), [false, false]),
        (create("a/b", false), [false, false]),
        (create("a/b", true), [false, false]),
        (schedule(0, 0), [true, true]),
        (schedule(1, 1), [true, true]),
        (schedule(1, 0), [false, false]),
    ] {
        let is_valid = |has_session| check_change(Some(change.clone()), has_session).is_ok();
        assert_eq!([true, false].map(is_valid), expected, "{change:?}");
    }
    assert!(check_change(None, true).is_err());
}

#[tokio::test(start_paused = true)]
async fn i4_a_repeated_request_makes_or_removes_a_snapshot_once() {
    let world = Recorder::new();
    let remove = || Change::Remove("s".into());
    for (request, change, expected) in [
        ((7, 1), create("s", false), Ok(Some(1))),
        ((7, 1), create("s", false), Ok(Some(1))),
        ((7, 2), create("s", false), Err(Errno::EEXIST)),
        ((8, 1), create("s", false), Err(Errno::EEXIST)),
        ((7, 3), remove(), Ok(None)),
        ((7, 4), remove(), Err(Errno::ENOENT)),
        ((0, 0), create("s", false), Ok(Some(2))),
        ((7, 3), remove(), Ok(None)),
        ((0, 0), create("t", false), Ok(Some(3))),
        ((7, 5), create("", true), Ok(Some(4))),
    ] {
        assert_eq!(run(&world, request, change).await, expected, "{request:?}");
    }
    assert_eq!(world.calls_of(&["remove"]), ["remove [1], expiry: false"]);
    let holders: Vec<_> = world.maps.current().snapshots_of(TEAM).map(|it| (it.number, it.holder)).collect();
    assert_eq!(holders, [(2, 0), (3, 0), (4, 7)]);
}

#[tokio::test(start_paused = true)]
async fn r117_a_schedule_has_its_author_and_its_start_and_can_be_ended() {
    let world = Recorder::new();
    run(&world, (7, 1), schedule(60, 120)).await.unwrap();
    let map = world.maps.current();
    assert_eq!(map.schedule_of(TEAM), Some(SnapshotSchedule { every_seconds: 60, keep_seconds: 120 }));
    let state = &map.snapshots.as_ref().unwrap().schedule_states[&TEAM];
    assert_eq!((state.since, &*state.author), (START, "ann"));
    run(&world, (7, 2), schedule(0, 120)).await.unwrap();
    assert_eq!(world.maps.current().schedule_of(TEAM), None);
}

#[tokio::test(start_paused = true)]
async fn a_locked_schedule_keeps_itself_its_snapshots_and_the_room_for_them() {
    let world = Recorder::new();
    run(&world, (7, 1), schedule(1, 240)).await.unwrap();
    world.edit(lock_schedule);
    world.add_snapshot(Snapshot { expires: 1, ..wanted("auto") });
    (0..14).for_each(|number| world.add_snapshot(wanted(&format!("s{number}"))));
    assert_eq!(run(&world, (7, 2), create("last", false)).await, Ok(Some(16)));
    assert_eq!(run(&world, (7, 2), create("last", false)).await, Ok(Some(16)));
    assert_eq!(run(&world, (7, 3), create("more", false)).await, Err(Errno::EMLINK));
    assert_eq!(run(&world, (7, 4), Change::Remove("auto".into())).await, Err(Errno::EPERM));
    assert_eq!(run(&world, (7, 5), schedule(0, 0)).await, Err(Errno::EPERM));
}

#[tokio::test(start_paused = true)]
async fn r120_a_list_has_the_open_snapshots_with_names_and_their_holdings_and_locks() {
    let world = Recorder::new();
    run(&world, (7, 1), schedule(60, 120)).await.unwrap();
    world.add_snapshot(Snapshot { created: 5, expires: 6, ..wanted("locked") });
    world.add_snapshot(Snapshot { holder: 7, ..wanted("held") });
    world.add_snapshot(Snapshot { expires: 8, ..wanted("auto") });
    world.add_snapshot(Snapshot { holder: 7, ..wanted("") });
    world.add_snapshot(Snapshot { is_removed: true, ..wanted("removed") });
    world.add_snapshot(Snapshot { subtree: 3, ..wanted("below") });
    world.edit(|map| Arc::make_mut(map.snapshots.as_mut().unwrap()).locked.extend([1]));
    let held = Holding { files: 1, bytes: 9 };
    world.put(&Key::Holdings, &HoldingsRecord { by_snapshot: [(2, held)].into(), ..Default::default() });
    let mut list = reader(&world).list(TEAM).await;
    world.edit(lock_schedule);
    add_states(&mut list, &world.maps.current(), TEAM, START, false);
    let info = |number, name: &str| SnapshotInfo {
        number,
        name: name.to_owned(),
        holding: Some(Holding::default()),
        ..SnapshotInfo::default()
    };
    let snapshots = vec![
        SnapshotInfo { created: 5, is_locked: true, ..info(1, "locked") },
        SnapshotInfo { is_temporary: true, holding: Some(held), ..info(2, "held") },
        SnapshotInfo { expires: 8, is_locked: true, ..info(3, "auto") },
    ];
    let schedule = Some(SnapshotSchedule { every_seconds: 60, keep_seconds: 120 });
    assert_eq!(list, ListSnapshotsResponse { snapshots, schedule, is_schedule_locked: true, ..Default::default() });
    add_states(&mut list, &world.maps.current(), TEAM, START + 3600 * SECOND, true);
    assert!(list.schedule_failure.contains("full"), "{list:?}");

    world.plan("get", Fault::Refused(Reason::Timeout));
    let without_pool = reader(&world).list(TEAM).await.snapshots;
    assert_eq!(Vec::from_iter(without_pool.iter().map(|it| it.holding)), [None; 3]);
}

#[tokio::test(start_paused = true)]
async fn r14_a_clone_asks_for_the_newest_map_only_if_its_snapshot_is_newer_than_the_own() {
    let world = Recorder::new();
    world.add_snapshot(wanted("s"));
    for (number, expected) in [(1, 0), (2, 1)] {
        let source = Some(Target { base: 20, path: format!(".snapshots/@{number}").into() });
        let request = CloneTreeRequest { source, ..CloneTreeRequest::default() };
        assert!(reader(&world).source_of(&request, TEAM).await.is_err(), "the pool has no directory");
        assert_eq!(world.calls_of(&["await mons"]).len(), expected);
    }
}

fn add_job_snapshot(world: &Recorder) {
    world.add_snapshot(Snapshot { created: START, watched_until: i64::MAX, ..wanted("run") });
}

async fn hold(world: &Rc<Recorder>, number: u32, first_after_promotion: u32) -> Result<u32, Errno> {
    let changer = Changer {
        subtree: TEAM,
        root: Ino(20),
        client: ClientId(7),
        request: 1,
        author: "".into(),
        may_only_read: false,
    };
    let held = changer.hold(&world.cutter(), number, first_after_promotion, false).await;
    held.map(|snapshot| snapshot.number).map_err(|error| error.errno)
}

/// Lets the sweep remove the first snapshot, as if it had an older map. Returns true if that stays, and was not due.
fn survives_expiry(world: &Recorder) -> bool {
    let map = world.maps.current();
    let is_due = map.has_expired(map.open_snapshot(1).unwrap(), START + 60 * SECOND);
    let removal = RemoveSnapshots { numbers: vec![1], is_expiry: true, ..Default::default() };
    let mut after = (*map).clone();
    after
        .apply(&Command::ChangeSnapshots(ChangeSnapshotsRequest { change: Some(MapChange::Remove(removal)) }))
        .unwrap();
    assert_eq!(is_due, after.open_snapshot(1).is_none());
    !is_due
}

#[tokio::test(start_paused = true)]
async fn r159_a_held_snapshot_outlasts_the_next_one_and_that_of_a_reader_yields_to_a_limit() {
    for (number, stays_at_limit) in [(1, true), (0, false)] {
        let world = Recorder::new();
        add_job_snapshot(&world);
        assert_eq!(hold(&world, number, 0).await, Ok(1));
        add_job_snapshot(&world);
        assert!(survives_expiry(&world));
        world.edit(|map| subtree_in(map, TEAM.0).quota.snapshots = 3);
        assert_eq!(survives_expiry(&world), stays_at_limit);
        world.edit(|map| map.sessions.clear());
        assert!(!survives_expiry(&world));
    }
}

#[tokio::test(start_paused = true)]
async fn r159_a_reader_causes_one_snapshot_for_each_promotion() {
    let world = Recorder::new();
    assert_eq!(hold(&world, 0, 0).await, Err(Errno::ENODATA));
    for (first_after_promotion, expected) in [(1, 1), (1, 1), (2, 2), (2, 2)] {
        // A promotion marks the snapshot before it as changed.
        world.put(&Key::ChangeMark(pando_proto::ShardId(0), first_after_promotion - 1), &PinRecord {});
        assert_eq!(hold(&world, 0, first_after_promotion).await, Ok(expected));
    }
    assert_eq!(hold(&world, 9, 2).await, Err(Errno::ESTALE));
}
