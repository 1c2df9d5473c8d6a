//! The moment of a snapshot (R105).

use pando_client::SnapshotSchedule;
use pando_sim::mount::Syscall::*;
use tokio::time::Instant;

use super::*;

#[test]
fn r105_an_idle_handle_does_not_write_into_the_snapshot() {
    play(async |world, c| {
        let writer = world.cluster.connect().await.unwrap();
        let file = open(&writer, "/s/f").await;
        for (round, letter) in ['1', '2', '3'].into_iter().enumerate() {
            file.write_at(0, large(letter)).await.unwrap();
            if round == 1 {
                world.fail_over().await;
            }
            world.snapshot(&letter.to_string()).await;
        }
        file.write_at(0, large('4')).await.unwrap();
        for letter in ['1', '2', '3'] {
            holds(c, &format!("/s/.snapshots/{letter}/f"), large(letter)).await;
        }
        file.close().await.unwrap();
    });
}

#[test]
fn r105_a_late_write_of_a_closed_file_does_not_reach_the_snapshot() {
    play(async |world, c| {
        c.write("/s/f", large('1')).await.unwrap();
        let mount = world.mount().await;
        let hasty = mount.cache.client().with_deadline(SECOND / 2);
        let file = mount.machine.run(open(&hasty, "/s/f")).await;
        mount.machine.run(file.write_at(0, "1")).await.unwrap();
        world.with_osds(Fault::Hold, "a").await;
        assert!(mount.machine.run(file.write_at(0, "late")).await.unwrap_err().outcome_is_unknown());
        mount.machine.run(file.close()).await.unwrap();
        world.snapshot("v1").await;
        world.with_osds(Fault::Release, "a").await;
        sleep(SECOND).await;
        holds(c, "/s/.snapshots/v1/f", large('1')).await;
        mount.unmount().await.unwrap();
    });
}

#[test]
fn r105_a_repeated_cut_waits_for_an_osd_that_lacks_the_first_fence() {
    play(async |world, _| {
        let mount = world.mount().await;
        let file = mount.machine.run(open(mount.cache.client(), "/s/f")).await;
        mount.machine.run(file.write_at(0, large('1'))).await.unwrap();
        world.with_osds(Fault::Hold, "mds-1").await;
        // The first attempt has fenced the writer, and has given up. No further one may succeed without the OSDs.
        let cut = world.snapshot("v1");
        tokio::pin!(cut);
        assert!(tokio::time::timeout(5 * SECOND, &mut cut).await.is_err());
        world.with_osds(Fault::Release, "mds-1").await;
        cut.await;
        mount.machine.run(file.close()).await.unwrap();
        mount.unmount().await.unwrap();
    });
}

#[test]
fn r105_an_append_that_the_fence_stops_delays_no_other() {
    play(async |world, c| {
        c.write("/s/f", large('1')).await.unwrap();
        let mount = world.mount().await;
        world.with_osds(Fault::Hold, "a").await;
        let stopped = mount.machine.run(mount.cache.client().append("/s/f", "A"));
        let others = async {
            sleep(SECOND / 5).await;
            world.snapshot("v1").await;
            let began = Instant::now();
            c.append("/s/f", "B").await.unwrap();
            assert!(began.elapsed() < SECOND / 2, "{:?}", began.elapsed());
            world.with_osds(Fault::Release, "a").await;
        };
        tokio::join!(stopped, others).0.unwrap();
        holds(c, "/s/f", large('1') + "BA").await;
        holds(c, "/s/.snapshots/v1/f", large('1')).await;
        mount.unmount().await.unwrap();
    });
}

#[test]
fn r105_the_snapshot_has_the_unsent_changes_of_a_mount_and_none_of_its_later_ones() {
    play(async |world, c| {
        let mount = world.mount().await;
        // The request for the snapshot itself ends a lease on `/s`, but none further down.
        mount.call(Mkdir("/s/dir")).await.unwrap();
        for number in 0..20 {
            mount.call(Put(&format!("/s/dir/{number}"), "")).await.unwrap();
        }
        mount.call(Open(0, "/s/dir/19")).await.unwrap();
        mount.call(Write(0, Some(0), &large('0'))).await.unwrap();
        world.snapshot("plain").await;
        holds(c, "/s/.snapshots/plain/dir/19", large('0')).await;
        mount.call(Close(0)).await.unwrap();
        // The second file belongs to a subtree outside.
        c.write("/out/linked", "").await.unwrap();
        c.hard_link("/out/linked", "/s/linked").await.unwrap();
        for number in 0..20 {
            mount.call(Put(&format!("/out/{number}"), "")).await.unwrap();
            mount.call(Put("/s/f", "")).await.unwrap();
        }
        mount.call(Open(0, "/s/f")).await.unwrap();
        mount.call(Open(1, "/out/linked")).await.unwrap();
        for letter in ['1', '2', '3'] {
            for fd in [0, 1] {
                mount.call(Write(fd, Some(0), &large(letter))).await.unwrap();
            }
            world.snapshot(&letter.to_string()).await;
        }
        mount.call(Write(1, Some(0), "later")).await.unwrap();
        mount.unmount().await.unwrap();
        for (letter, name) in ['1', '2', '3'].into_iter().flat_map(|letter| [(letter, "f"), (letter, "linked")]) {
            holds(c, &format!("/s/.snapshots/{letter}/{name}"), large(letter)).await;
        }
    });
}

#[test]
fn r105_a_cut_has_a_rename_or_a_link_between_subtrees_whole_or_not_at_all() {
    play(async |world, c| {
        for round in 0..24 {
            let [inside, outside, linked] = ["s/f", "out/f", "out/l"].map(|name| format!("/{name}{round}"));
            tokio::try_join!(c.write(&inside, "old"), c.write(&linked, "old")).unwrap();
            let cut = async {
                sleep(SECOND / 100 * round).await;
                world.snapshot(&format!("v{round}")).await;
            };
            let changes = async {
                sleep(SECOND / 20).await;
                tokio::try_join!(c.rename(&inside, &outside), c.hard_link(&linked, format!("/s/l{round}"))).unwrap();
            };
            tokio::join!(cut, changes);
            tokio::try_join!(c.write(&outside, "new"), c.write(&linked, "new")).unwrap();
            for name in names(c, &format!("/s/.snapshots/v{round}")).await {
                if name[1..] == round.to_string() {
                    holds(c, &format!("/s/.snapshots/v{round}/{name}"), "old").await;
                }
            }
        }
    });
}

#[test]
fn r105_writers_outside_do_not_wait_for_a_cut() {
    play(async |world, c| {
        let writer = world.cluster.connect().await.unwrap();
        let file = open(&writer, "/s/f").await;
        file.write_at(0, large('1')).await.unwrap();
        // The fence takes long, and `/s` holds its changes meanwhile.
        world.cluster.inject(Fault::Hold("mds-1".into(), "osd-1".into())).await;
        let writing = async {
            for _ in 0..10 {
                let began = Instant::now();
                c.write("/out/f", "outside").await.unwrap();
                assert!(began.elapsed() < SECOND / 5, "{:?}", began.elapsed());
                sleep(SECOND / 10).await;
            }
            world.cluster.inject(Fault::Release("mds-1".into(), "osd-1".into())).await;
        };
        tokio::join!(world.snapshot("v1"), writing);
        file.close().await.unwrap();
    });
}

#[test]
fn r105_bad_input_is_refused_with_its_cure() {
    play(async |world, c| {
        c.write("/s/f", "").await.unwrap();
        world.snapshot("v1").await;
        let refusals = [
            (c.create_snapshot("/s", "v1").await.map(drop), Errno::EEXIST, "name"),
            (c.create_snapshot("/s", "a/b").await.map(drop), Errno::EINVAL, "letter"),
            (c.create_snapshot("/s/f", "v2").await.map(drop), Errno::ENOTDIR, "directory"),
            (c.create_snapshot("/s/.snapshots/v1", "v2").await.map(drop), Errno::EROFS, "pando clone"),
            (c.as_user(7, 7, []).create_snapshot("/s", "v2").await.map(drop), Errno::EPERM, "owner"),
            (c.remove_snapshot("/s", "v2").await, Errno::ENOENT, "snapshot ls"),
            (c.clone_tree("/s", "/s/inside").await.map(drop), Errno::EINVAL, "outside"),
            (c.clone_tree("/s", "/out").await.map(drop), Errno::EEXIST, "another"),
            (
                c.schedule_snapshots("/s", Some(SnapshotSchedule::new(SECOND, 999 * SECOND))).await,
                Errno::EINVAL,
                "keep",
            ),
        ];
        for (outcome, errno, cure) in refusals {
            let error = outcome.unwrap_err();
            assert!(error.errno() == errno && error.to_string().contains(cure), "{errno:?}, {cure}: {error}");
        }
    });
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn r105_the_limit_of_snapshots_is_refused_with_its_cure() {
    play(async |world, c| {
        for number in 1..=256 {
            world.snapshot(&format!("v{number}")).await;
        }
        let error = c.create_snapshot("/s", "more").await.unwrap_err();
        assert!(error.errno() == Errno::EMLINK && error.to_string().contains("snapshot rm"), "{error}");
    });
}

#[test]
fn r105_a_rank_that_does_not_answer_gives_an_error_and_holds_no_writer() {
    type Between = fn(String, String) -> Fault;
    play(async |world, c| {
        let faults: [(Between, Between); 2] = [(Fault::Hold, Fault::Release), (Fault::Cut, Fault::Heal)];
        for (begin, end) in faults {
            world.cluster.inject(begin("mds-1".into(), "mds-2".into())).await;
            let (refused, ()) = tokio::join!(c.create_snapshot("/s", "v1"), async {
                sleep(SECOND).await;
                tokio::time::timeout(SECOND, c.write("/s/f", "served")).await.unwrap().unwrap();
            });
            let error = refused.unwrap_err();
            assert!(error.errno() == Errno::EBUSY && error.to_string().contains("pando status"), "{error}");
            world.cluster.inject(end("mds-1".into(), "mds-2".into())).await;
        }
        assert_eq!(c.snapshots("/s").await.unwrap().snapshots, []);
        world.snapshot("v1").await;
    });
}

#[test]
fn r105_a_subtree_ends_a_cut_whose_coordinator_has_gone_away() {
    play(async |world, c| {
        world.abandon_a_cut_of(world.subtree).await;
        let began = Instant::now();
        c.write("/s/f", "held").await.unwrap();
        assert!((2 * SECOND..3 * SECOND).contains(&began.elapsed()), "{:?}", began.elapsed());
        world.snapshot("v1").await;
    });
}

#[test]
fn r105_a_schedule_removes_only_its_own_snapshots() {
    play(async |world, c| {
        world.snapshot("manual").await;
        c.schedule_snapshots("/s", Some(SnapshotSchedule::new(2 * SECOND, 5 * SECOND))).await.unwrap();
        sleep(12 * SECOND).await;
        let kept = names(c, "/s/.snapshots").await;
        assert!((3..=4).contains(&kept.len()) && kept[0].starts_with("auto-"), "{kept:?}");
        c.schedule_snapshots("/s", None).await.unwrap();
        sleep(7 * SECOND).await;
        assert_eq!(names(c, "/s/.snapshots").await, ["manual"]);
    });
}
