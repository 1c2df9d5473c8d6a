//! Exclusive leases: the log survives faults of the cluster, and a client that fails loses only its end.

use futures_util::future::join_all;

use super::*;

/// Tick for scenarios that mostly wait for timeouts.
pub(super) const LONG_TICK: Duration = Duration::from_millis(20);

/// Writes numbered files into T, some in each tick.
async fn unpack(mount: &Mount, numbers: std::ops::Range<usize>) {
    for (number, path) in numbers.map(|number| (number, numbered(T, number))) {
        ok(mount, Put(&path, &path)).await;
        if number % 2 == 0 {
            sleep(TICK).await;
        }
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s14_unpacking_continues_while_the_rank_dies() {
    scenario(async |world @ World { a, .. }| {
        // The walk to T needs `/s`, and a shared lease would end with the rank.
        tokio::join!(lease_exclusively(a, "/s"), lease_exclusively(a, T));
        let failing = takes(SECOND.., sleep(CALL_TIME).then(|()| world.fail_over()));
        let unpacking = async {
            takes(..TICK * 230, unpack(a, 0..400)).await;
            // R40: once the renewal is overdue, the changes wait for the next owner.
            takes(..TICK * 470 + SECOND, unpack(a, 400..1200)).await;
        };
        tokio::join!(unpacking, failing);
        assert_eq!(world.count_numbered(T).await, 1200);
    });
}

/// Starts the work of several mounts one after the other, and kills all at once. Returns their directories.
async fn kill_during(world: &World, work: impl AsyncFn(&Mount, &str)) -> Vec<String> {
    const MOUNTS: u32 = 12;
    let dirs = Vec::from_iter((0..MOUNTS as usize).map(|number| numbered(T, number)));
    join_all(dirs.iter().map(|dir| world.c.create_dir(dir))).await;
    let mounts = join_all(dirs.iter().map(|_| mount(&world.cluster, "others"))).await;
    join_all(mounts.iter().zip(&dirs).map(|(mount, dir)| lease_exclusively(mount, dir))).await;
    let start =
        async |at: u32| sleep(5 * LONG_TICK * at).then(|()| work(&mounts[at as usize], &dirs[at as usize])).await;
    tokio::select! {
        _ = join_all((0..MOUNTS).map(start)) => unreachable!("the work is endless"),
        () = sleep(5 * LONG_TICK * MOUNTS).then(|()| world.inject(Fault::Crash, "others")) => {}
    }
    dirs
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s15_a_killed_client_leaves_its_first_changes() {
    scenario_with(LONG_TICK, async |world| {
        let written = std::cell::Cell::new(0);
        let dirs = kill_during(world, async |mount, dir| {
            for number in 0..usize::MAX {
                write_unsent(mount, dir, number..number + 1);
                written.update(|written| written + 1);
                sleep(LONG_TICK).await;
            }
        });
        let stored: usize = join_all(dirs.await.iter().map(|dir| world.count_numbered(dir))).await.iter().sum();
        assert!((1..written.get()).contains(&stored), "{stored} of {written:?}");
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s16_a_file_that_replaces_another_one_is_complete_after_a_kill() {
    scenario_with(LONG_TICK, async |world| {
        let contents = ["old".to_owned(), large("a"), "small".to_owned(), large("b")];
        let dirs = kill_during(world, async |mount, dir| {
            let (temporary, path) = (format!("{dir}/f.tmp"), format!("{dir}/f"));
            for content in contents.iter().cycle() {
                ok(mount, Put(&temporary, content)).await;
                ok(mount, Rename(&temporary, &path)).await;
                sleep(6 * LONG_TICK).await;
            }
        });
        let found = world.c.read_many(dirs.await.iter().map(|dir| format!("{dir}/f"))).await;
        let found =
            Vec::from_iter(found.iter().map(|found| contents.iter().position(|it| it == found.as_ref().unwrap())));
        assert!(!found.contains(&None) && (0..3).all(|at| found.contains(&Some(at))), "{found:?}");
    });
}

#[test]
fn s17_a_reader_sees_all_unsent_changes() {
    scenario(async |World { a, b, .. }| {
        tokio::join!(lease_exclusively(a, T), cache_path(b, "/s"));
        write_unsent(a, T, 0..100);
        local(a, Truncate("/s/t/00000", 0));
        local(a, Open(0, "/s/t/00000"));
        local(a, Write(0, Some(0), &large("a")));
        assert_eq!(takes(..SECOND, ok(b, List(T))).await.split(' ').count(), 100);
        assert!(ok(b, Get("/s/t/00000")).await == large("a"));
        // A has kept a shared lease.
        local(a, List(T));
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s18_two_writers_in_one_directory_lose_no_file() {
    scenario(async |world @ World { a, b, .. }| {
        cache_path(b, T).await;
        lease_exclusively(a, T).await;
        write_unsent(a, T, 0..10);
        tokio::join!(takes(CALL_TIME.., unpack(a, 10..80)), unpack(b, 80..100));
        assert_eq!(world.count_numbered(T).await, 100);
    });
}

/// Lets A sync 10 files, and stops it with 10 further ones. The last file is open.
async fn stop_with_unsent_changes(world @ World { a, .. }: &World) {
    lease_exclusively(a, T).await;
    write_unsent(a, T, 0..10);
    ok(a, Sync).await;
    write_unsent(a, T, 10..20);
    local(a, Open(0, &numbered(T, 19)));
    world.inject(Fault::Freeze, "a").await;
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r40_neither_a_move_nor_a_deal_costs_a_stopped_writer_its_changes() {
    for deals in [false, true] {
        scenario_with(LONG_TICK, async move |world @ World { cluster, a, c, .. }| {
            let admin = c.mon().unwrap().admin();
            // No new directory is spread at once.
            sleep(if deals { 20 * SECOND } else { TICK }).await;
            set(c, "balancer_mode", 1).await;
            stop_with_unsent_changes(world).await;
            if deals {
                admin.spread_subtree(world.subtree, true).await.unwrap();
            } else {
                let refusal = admin.move_subtree(world.subtree, pando_proto::Rank(2), true).await.unwrap_err();
                assert!(refusal.message.contains("does not answer"), "{refusal}");
            }
            sleep(15 * SECOND).await;
            world.inject(Fault::Thaw, "a").await;
            ok(a, Fsync(0)).await;
            assert_eq!(world.count_numbered(T).await, 20);
            if deals {
                cluster.until("the deal follows", || c.map().children(world.subtree).count() == 2).await.unwrap();
            } else {
                world.move_to(2).await;
            }
        });
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s19_a_stopped_writer_loses_nothing_if_nobody_needs_its_lease() {
    scenario_with(LONG_TICK, async |world| {
        stop_with_unsent_changes(world).await;
        sleep(30 * SECOND).await;
        world.inject(Fault::Thaw, "a").await;
        ok(&world.a, Fsync(0)).await;
        assert_eq!(world.count_numbered(T).await, 20);
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s19_a_writer_that_stops_during_its_own_downgrade_loses_nothing() {
    scenario_with(LONG_TICK, async |world @ World { a, .. }| {
        lease_exclusively(a, D).await;
        join_all(OSDS.map(|osd| world.inject_between(Fault::Hold, "a", osd))).await;
        local(a, Put("/s/d/large", &large("a")));
        // A asks for the downgrade of its idle lease, and cannot answer the recall.
        sleep(7 * SECOND).await;
        assert!(a.call(Unlink(X)).now_or_never().is_none());
        world.inject(Fault::Freeze, "a").await;
        sleep(12 * SECOND).await;
        join_all(OSDS.map(|osd| world.inject_between(Fault::Release, "a", osd))).await;
        world.inject(Fault::Thaw, "a").await;
        ok(a, Sync).await;
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s20_a_stopped_writer_loses_its_lease_to_a_reader_and_reports_that() {
    scenario_with(LONG_TICK, async |world @ World { a, b, .. }| {
        stop_with_unsent_changes(world).await;
        sleep(SECOND).await;
        let listing = takes(8 * SECOND..11 * SECOND, ok(b, List(T))).await;
        world.inject(Fault::Thaw, "a").await;
        for call in [Fsync(0), Sync] {
            fails(a, call, Errno::EIO).await;
            ok(a, call).await;
        }
        assert_eq!((ok(a, List(T)).await, world.count_numbered(T).await), (listing, 10));
        lease_exclusively(a, T).await;
        write_unsent(a, T, 10..15);
        assert_eq!(world.count_numbered(T).await, 15);
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s21_a_writer_that_cannot_reach_the_next_owner_stops_using_its_copy() {
    scenario_with(LONG_TICK, async |world @ World { a, b, c, .. }| {
        lease_exclusively(a, T).await;
        let dir = a.with_inode(T, async |dir| dir.metadata().await).await.unwrap().value.ino();
        let dir = a.cache.inode(dir, Default::default());
        let uses_copy = || a.machine.run(dir.find(b"new")).now_or_never().is_some();
        join_all(["mds-0", "mds-2"].map(|rank| world.inject_between(Fault::Hold, "a", rank))).await;
        world.fail_over().await;
        assert!(uses_copy() && owner(c, world.subtree).0 != 1);
        takes(5 * SECOND..13 * SECOND, ok(b, Put("/s/t/new", "b"))).await;
        assert!(!uses_copy());
        join_all(["mds-0", "mds-2"].map(|rank| world.inject_between(Fault::Release, "a", rank))).await;
        assert_eq!(ok(a, Get("/s/t/new")).await, "b");
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s22_a_log_runs_once_although_a_split_begins_and_answers_are_lost() {
    scenario(async |world @ World { a, c, .. }| {
        lease_exclusively(a, T).await;
        world.inject_between(Fault::PauseReadsFrom, "a", RANK).await;
        write_unsent(a, T, 0..50);
        let breaking = async {
            sleep(CALL_TIME).await;
            write_unsent(a, T, 50..100);
            tokio::join!(world.inject(Fault::Reset, "a"), world.inject(Fault::ResumeReads, "a"));
            unpack(a, 100..200).await;
        };
        // The split of D recalls all leases in the subtree, but does not read T.
        tokio::join!(takes(CALL_TIME.., world.cluster.split(c, D)), breaking).0.unwrap();
        assert_eq!(world.count_numbered(T).await, 200);
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s23_unsent_changes_become_durable_on_full_disks() {
    scenario(async |world @ World { a, .. }| {
        lease_exclusively(a, T).await;
        // R71: a rank that has answered quickly may get a long log.
        for _ in 0..5 {
            write_unsent(a, T, 0..100);
            ok(a, Sync).await;
        }
        let epoch = world.epoch();
        world.inject_between(Fault::Hold, "a", RANK).await;
        write_unsent(a, T, 0..1000);
        join_all(OSDS.map(|osd| world.inject(Fault::FillDisk, osd))).await;
        sleep(SECOND).await;
        world.inject_between(Fault::Release, "a", RANK).await;
        ok(a, Sync).await;
        assert!(world.epoch() > epoch, "the pool has refused no batch");
        assert_eq!(world.count_numbered(T).await, 1000);
        fails(a, Put("/s/t/next", ""), Errno::ENOSPC).await;
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r39_a_recall_does_not_wait_for_later_changes_in_other_directories() {
    scenario(async |world @ World { a, b, .. }| {
        tokio::join!(lease_exclusively(a, D), lease_exclusively(a, T));
        join_all(OSDS.map(|osd| world.inject_between(Fault::Hold, "a", osd))).await;
        ok(a, Put("/s/d/early", "first")).await;
        // R41: the marker waits in the log until the large file is in objects.
        ok(a, Put("/s/t/large", &large("a"))).await;
        ok(a, Put("/s/t/marker", "done")).await;
        takes(..SECOND, async {
            assert_eq!(ok(b, Get("/s/d/early")).await, "first");
            ok(b, Put("/s/d/of-b", "second")).await;
        })
        .await;
        join_all(OSDS.map(|osd| world.inject_between(Fault::Release, "a", osd))).await;
        assert_eq!(ok(b, Get("/s/t/marker")).await, "done");
        assert!(ok(b, Get("/s/t/large")).await == large("a"));
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r71_changes_wait_for_a_rank_that_has_not_shown_its_speed() {
    scenario(async |world @ World { a, .. }| {
        lease_exclusively(a, T).await;
        world.inject_between(Fault::Hold, "a", RANK).await;
        let done = std::cell::Cell::new(0);
        let writing = async {
            for number in 0..600 {
                let path = numbered(T, number);
                ok(a, Put(&path, &path)).await;
                done.set(number + 1);
            }
        };
        let releasing = async {
            sleep(SECOND / 2).await;
            assert!((64..=256).contains(&done.get()), "{} files are in the log", done.get());
            world.inject_between(Fault::Release, "a", RANK).await;
        };
        tokio::join!(writing, releasing);
        assert_eq!(world.count_numbered(T).await, 600);
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r32_a_move_does_not_chase_a_client_through_its_new_directories() {
    scenario(async |world @ World { a, c, .. }| {
        let mut dir = c.metadata(T).await.unwrap().ino();
        lease_exclusively(a, T).await;
        let descending = async {
            for _ in 0..1000 {
                let inode = a.cache.inode(dir, pando_client::Caller::default());
                dir = inode.create_node(b"d", pando_client::FileKind::Directory, 0o755, 0).await.unwrap().value.ino();
                sleep(TICK).await;
            }
        };
        tokio::join!(descending, takes(..2 * SECOND, sleep(CALL_TIME).then(|()| world.move_to(2))));
        assert_eq!(c.metadata(format!("{T}{}", "/d".repeat(1000))).await.unwrap().ino(), dir);
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s24_opposite_renames_of_leased_directories_between_subtrees_end() {
    scenario(async |world @ World { a, b, c, .. }| {
        c.create_dir_all("/other/u").await.unwrap();
        world.cluster.split_to(c, "/other", 2).await.unwrap();
        join_all([T, "/other/u"].map(|dir| lease_exclusively(a, dir))).await;
        write_unsent(a, T, 0..10);
        write_unsent(a, "/other/u", 0..10);
        let renames = async { tokio::try_join!(b.call(Rename(T, "/other/t")), c.rename("/other/u", "/s/u")) };
        takes(..5 * SECOND, renames).await.unwrap();
        for (old, new) in [(T, "/other/t"), ("/other/u", "/s/u")] {
            fails(a, Stat(old), Errno::ENOENT).await;
            assert_eq!(ok(a, Get(&numbered(new, 9))).await, numbered(old, 9));
        }
    });
}

/// Crashes daemons for some time, while A has unsent changes and C waits for them.
fn survive_outage(daemons: Vec<&'static str>, length: Duration) {
    scenario_with(LONG_TICK, async move |world @ World { a, c, .. }| {
        let c = c.with_deadline(2 * length);
        join_all([T, D].map(|dir| lease_exclusively(a, dir))).await;
        write_unsent(a, T, 0..20);
        local(a, Put("/s/d/large", &large("a")));
        join_all(daemons.iter().map(|daemon| world.inject(Fault::Crash, daemon))).await;
        let restarting = async {
            sleep(length).await;
            join_all(daemons.iter().map(|daemon| world.inject(Fault::Start, daemon))).await;
            assert_eq!(world.count_numbered(T).await, 20);
        };
        let syncing = takes(length..length + 30 * SECOND, ok(a, Sync));
        assert!(tokio::join!(c.read("/s/d/large"), syncing, restarting).0.unwrap() == large("a"));
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s28_unsent_changes_survive_ten_minutes_without_any_daemon() {
    survive_outage([MONS, OSDS, ["mds-0", "mds-1", "mds-2"]].concat(), 600 * SECOND);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s28_an_open_recall_survives_an_outage_of_the_osds() {
    survive_outage(OSDS.into(), 135 * SECOND);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s28_an_open_recall_survives_an_outage_of_the_mons() {
    survive_outage([&MONS[..], &OSDS[..2]].concat(), 135 * SECOND);
}
