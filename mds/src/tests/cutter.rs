//! The steps of a cut, and its attempts.

use pando_mds_core::records::Key;
use pando_proto::mds::HoldingsRecord;
use pando_proto::mon::Snapshot;
use pando_proto::{ClientId, Errno, Rank, Reason};

use super::recorder::Fault::*;
use super::recorder::*;

#[tokio::test(start_paused = true)]
async fn r105_a_cut_downgrades_and_holds_all_subtrees_and_fences_their_writers_before_the_map_takes_it() {
    let world = Recorder::new();
    world.writers.replace([("one", vec![8, 7]), ("two", vec![7, 9])].into());
    let taken = world.cutter().take(wanted("s")).await.unwrap();
    assert_eq!(taken, Snapshot { number: 1, created: START, ..wanted("s") });
    assert_eq!(world.maps.current().open_snapshot(1), Some(&taken));
    let expected = [
        "Downgrade at one for 1 in map 10: [(1, 3, false), (3, 5, true)]",
        "Downgrade at two for 1 in map 10: [(2, 4, true)]",
        "Hold at one for 1 in map 10: [(1, 3, false), (3, 5, true)]",
        "Hold at two for 1 in map 10: [(2, 4, true)]",
        "fence [7, 8, 9]",
        "await OSDs",
        "take [2, 3] of map 10",
    ];
    assert_eq!(world.calls(), expected);
}

#[tokio::test(start_paused = true)]
async fn r105_a_fence_reaches_the_osds_for_any_number_of_writers() {
    let world = Recorder::new();
    world.cutter().fence(&[]).await.unwrap();
    assert_eq!(world.calls(), ["await mons", "await OSDs"]);
    let ids: Vec<u64> = (1..=4097).collect();
    world.cutter().fence(&Vec::from_iter(ids.iter().copied().map(ClientId))).await.unwrap();
    assert_eq!(world.calls(), [&format!("fence {:?}", &ids[..4096]), "fence [4097]", "await OSDs"]);
    for (call, fault) in [("await mons", Refused(Reason::Unavailable)), ("await OSDs", Slow(3))] {
        world.plan(call, fault);
        assert_eq!(world.cutter().fence(&[]).await.unwrap_err().reason, Reason::Unavailable);
    }
}

#[tokio::test(start_paused = true)]
async fn r105_an_attempt_that_fails_at_any_step_is_aborted_and_the_next_has_a_new_number() {
    for step in ["Downgrade at one", "Downgrade at two", "Hold at one", "Hold at two", "fence", "await OSDs", "take"] {
        for (reason, expected) in [
            (Reason::Unavailable, Ok(2)),
            (Reason::StaleEpoch, Ok(2)),
            (Reason::InvalidRequest, Err(Reason::InvalidRequest)),
        ] {
            let world = Recorder::new();
            world.writers.replace([("two", vec![7])].into());
            world.plan(step, Refused(reason));
            let taken = world.cutter().take(wanted("s")).await;
            assert_eq!(taken.map(|it| it.number).map_err(|it| it.reason), expected, "{step}");
            assert_eq!(world.calls_of(&["abort"]), ["abort 1"], "{step}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn r105_after_a_lost_answer_only_the_own_snapshot_counts_as_made() {
    let world = Recorder::new();
    world.plan("take", AnswerLost);
    assert_eq!(world.cutter().take(wanted("s")).await.unwrap().number, 1);
    assert_eq!(world.calls_of(&["take", "abort"]), ["take [2, 3] of map 10", "abort 1"]);

    // Another coordinator gets the number first.
    world.plan("take", Refused(Reason::StaleEpoch));
    world.plan(
        "abort",
        After(|map| {
            let snapshots = std::sync::Arc::make_mut(map.snapshots.as_mut().unwrap());
            snapshots.by_number.insert(2, Snapshot { number: 2, name: "t".into(), subtree: 3, ..Snapshot::default() });
            snapshots.last_number = 2;
        }),
    );
    assert_eq!(world.cutter().take(wanted("t")).await.unwrap().number, 3);

    // Without the abort, the first proposal could still succeed.
    world.plan("take", Refused(Reason::Timeout));
    world.plan("abort", Refused(Reason::Timeout));
    assert_eq!(world.cutter().take(wanted("u")).await.unwrap_err().reason, Reason::Timeout);
}

#[tokio::test(start_paused = true)]
async fn r105_each_step_and_all_attempts_have_a_time_limit() {
    for (step, seconds, expected) in [
        ("Downgrade", 14, (Ok(1), 14)),
        ("Downgrade", 16, (Err(Reason::InUse), 15)),
        ("Hold", 1, (Ok(1), 1)),
        ("Hold", 3, (Ok(2), 2)),
        ("await mons", 3, (Ok(2), 2)),
    ] {
        let world = Recorder::new();
        world.plan(step, Slow(seconds));
        let taken = world.cutter().take(wanted("s")).await;
        assert_eq!((taken.map(|it| it.number).map_err(|it| it.reason), world.seconds()), expected, "{step}");
    }
}

#[tokio::test(start_paused = true)]
async fn r105_no_cut_begins_while_the_owner_of_any_subtree_is_away() {
    let world = Recorder::new();
    world.edit(|map| map.ranks.get_mut(&Rank(2)).unwrap().up = false);
    let error = world.cutter().take(Snapshot { subtree: 3, root: 30, ..wanted("s") }).await.unwrap_err();
    assert_eq!((error.reason, world.seconds(), world.calls()), (Reason::InUse, 10, vec![]));
    assert!(world.cutter().settle(&world.maps.current()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn r120_a_used_name_or_a_reached_quota_refuses_a_snapshot_before_any_change_is_held() {
    for (name, snapshots, snapshot_bytes, expected) in [
        ("old", 0, 0, Some(Errno::EEXIST)),
        ("new", 1, 0, Some(Errno::EDQUOT)),
        ("new", 0, 100, Some(Errno::EDQUOT)),
        ("new", 2, 101, None),
    ] {
        let world = Recorder::new();
        world.add_snapshot(wanted("old"));
        world.put(&Key::Holdings, &HoldingsRecord { by_subtree: [(1, 100), (2, 5)].into(), ..Default::default() });
        world.edit(|map| {
            // The nearer quota has no limit for snapshots.
            subtree_in(map, 2).quota.bytes = 1;
            subtree_in(map, 1).quota.snapshots = snapshots;
            subtree_in(map, 1).quota.snapshot_bytes = snapshot_bytes;
        });
        assert_eq!(world.cutter().take(wanted(name)).await.err().map(|error| error.errno), expected);
        assert_eq!(world.calls_of(&["Downgrade"]).is_empty(), expected.is_some());
    }
}
