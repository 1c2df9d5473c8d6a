//! The stages of a pass, the pins, and the end of closed snapshots.

use pando_proto::mds::{PinRecord, SavedInodeRecord};

use super::*;

/// Returns a map in which snapshot 3 is closed.
fn with_closed() -> ClusterMap {
    let mut map = cluster();
    add_snapshot(&mut map, 3, LEFT).is_removed = true;
    map
}

/// Returns the snapshots that the sweep forgets when all present tokens have expired.
fn unused(rig: &Rig) -> Vec<u32> {
    let mut later = cluster();
    expire_tokens_below(&mut later, 1000);
    rig.progress.forgettable(&later)
}

#[test]
fn r108_a_closed_snapshot_is_forgotten_when_the_tokens_from_after_the_pins_expire() {
    let mut map = with_closed();
    add_snapshot(&mut map, 4, LEFT);
    let mut rig = Rig::default();
    rig.pass(&map);
    assert_eq!(
        rig.stages[..4],
        [Stage::Settle, sweeping(Key::pins()), Stage::AwaitNewestMap, sweeping(Key::versions())]
    );
    // The rank had epoch 103 after the third stage. A further pass neither settles nor delays the end.
    rig.pass(&ClusterMap { epoch: Epoch(200), ..map.clone() });
    assert_eq!(rig.stages, [sweeping(Key::pins()), sweeping(Key::versions()), Stage::NameKeepers(Vec::new())]);
    expire_tokens_below(&mut map, 103);
    assert_eq!(rig.progress.forgettable(&map), Vec::<u32>::new());
    expire_tokens_below(&mut map, 104);
    assert_eq!(rig.progress.forgettable(&map), [3]);
    rig.progress.note_forgotten(&[3]);
    assert_eq!(rig.progress.forgettable(&map), Vec::<u32>::new());
}

#[test]
fn r108_a_pass_finds_nothing_unused_unless_it_has_settled_and_seen_all_pins() {
    for (failing, frees_versions) in
        [(Stage::Settle, true), (sweeping(Key::pins()), true), (Stage::AwaitNewestMap, false)]
    {
        let mut rig = Rig::default();
        rig.put(&until(20, 2), &version(inline_file(0), 0, &[]));
        assert_eq!(rig.pass_without(&with_closed(), |stage| *stage == failing), Err(failure()));
        assert_eq!((unused(&rig), !rig.has(&until(20, 2))), (Vec::new(), frees_versions), "{failing:?}");
        rig.pass(&with_closed());
        assert_eq!(unused(&rig), [3]);
    }
}

#[test]
fn r108_each_state_with_the_origin_keeps_its_pin_and_the_snapshot() {
    let clone = with_origin(3, 99);
    let states = [
        (Key::Inode(Ino(22)), encode(&clone)),
        (Key::SavedInode(Ino(22)), encode(&SavedInodeRecord { inode: Some(clone.clone()), ..Default::default() })),
        (until(22, 4), encode(&version(clone.clone(), 3, &[]))),
        (until(22, 10), encode(&version(clone.clone(), 9, &[]))),
        (Key::Version(Ino(22), VersionKind::Lent(1)), encode(&version(clone, 9, &[]))),
    ];
    let mut map = with_closed();
    add_snapshot(&mut map, 4, RIGHT);
    for (key, value) in states {
        let mut rig = Rig::default();
        rig.put(&pin(3, 20, 3), &PinRecord {});
        rig.put(&Key::Inode(Ino(20)), &inline_file(5));
        rig.put(&Key::Inode(Ino(21)), &with_origin(4, 99));
        rig.put(&Key::Inode(Ino(23)), &with_origin(3, 99));
        rig.records.insert(key.encode(), value);
        for _ in 0..3 {
            rig.pass(&map);
        }
        assert!(rig.has(&pin(3, 20, 3)) && unused(&rig).is_empty(), "{key:?}");
        // The pass that finds the pin spent may have missed a new one, so only the pass after it decides.
        rig.records.remove(&key.encode());
        rig.pass(&map);
        assert!(!rig.has(&pin(3, 20, 3)), "{key:?}");
        assert!(unused(&rig).is_empty() || key == until(22, 4), "{key:?}");
        rig.pass(&map);
        assert_eq!(unused(&rig), [3], "{key:?}");
    }
}

#[test]
fn r108_a_version_that_only_a_closed_snapshot_reads_keeps_no_other_one() {
    let mut map = with_closed();
    add_snapshot(&mut map, 4, RIGHT).is_removed = true;
    let mut rig = Rig::default();
    rig.put(&pin(3, 20, 1), &PinRecord {});
    rig.put(&until(20, 4), &version(with_origin(3, 99), 3, &[]));
    rig.pass(&map);
    assert_eq!((unused(&rig), rig.progress.rest(&map, &map, seconds(0), false)), (vec![4], seconds(0)));
    rig.pass(&map);
    assert_eq!((unused(&rig), rig.has(&pin(3, 20, 1))), (vec![3, 4], true));
}

#[test]
fn r108_the_pin_of_an_open_snapshot_ends_with_its_last_origin() {
    let mut map = cluster();
    add_snapshot(&mut map, 3, LEFT);
    let mut rig = Rig::default();
    rig.put(&pin(3, 20, 1), &PinRecord {});
    rig.put(&pin(3, 21, 1), &PinRecord {});
    rig.put(&Key::Inode(Ino(20)), &with_origin(3, 99));
    rig.pass(&map);
    assert_eq!((&rig.steps[..], unused(&rig)), (&[deleting(SHARD, &[pin(3, 21, 1)])][..], Vec::new()));
}

#[test]
fn r108_an_unreadable_inode_keeps_its_pin_and_the_snapshot() {
    let mut rig = Rig::default();
    rig.put(&pin(3, 20, 1), &PinRecord {});
    rig.records.insert(Key::Inode(Ino(20)).encode(), Bytes::from_static(b"\xff"));
    for _ in 0..3 {
        rig.pass_without(&with_closed(), |_| false).unwrap_err();
    }
    assert!(rig.has(&pin(3, 20, 1)) && unused(&rig).is_empty());
}

#[test]
fn r108_the_rest_is_short_while_snapshots_end() {
    let mut open = cluster();
    add_snapshot(&mut open, 3, LEFT);
    let closed = with_closed();
    let mut made_and_closed = open.clone();
    add_snapshot(&mut made_and_closed, 10, LEFT).is_removed = true;
    let mut rig = Rig::default();
    rig.pass(&open);
    let rests = |rig: &Rig, before, map, is_full| {
        [0, 50].map(|time| rig.progress.rest(before, map, seconds(time), is_full).as_secs())
    };
    assert_eq!(rests(&rig, &open, &open, true), [10, 1000]);
    assert_eq!(rests(&rig, &closed, &closed, false), [10, 1000]);
    assert_eq!(rests(&rig, &open, &closed, false), [0, 120]);
    assert_eq!(rests(&rig, &open, &made_and_closed, false), [0, 120]);
    assert_eq!(rests(&rig, &open, &closed, true), [0, 0]);
    rig.progress.note_forgotten(&[2]);
    assert_eq!(rests(&rig, &open, &open, false), [0, 120]);
    rig.pass_without(&open, |_| true).unwrap_err();
    assert_eq!(rests(&rig, &open, &open, false), [10, 10]);
    // A record that cannot be read fails each pass, until somebody repairs it.
    let mut pass = rig.progress.begin_pass(Arc::new(open.clone()));
    pass.end_stage(Err(Error::new(Reason::Corrupt, "damaged")), open.epoch);
    rig.progress.end_pass(pass).unwrap_err();
    assert_eq!(rests(&rig, &open, &open, false), [10, 1000]);
}
