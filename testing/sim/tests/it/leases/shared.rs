//! Shared leases: no client sees a name after another client has changed it.

use futures_util::future::join_all;

use super::*;

#[test]
fn s01_two_readers_create_files_at_the_same_time() {
    scenario(async |World { a, b, .. }| {
        tokio::join!(cache_path(a, "/s/d/b"), cache_path(b, "/s/d/a"));
        takes(..SECOND, join_all([ok(a, Put("/s/d/a", "a")), ok(b, Put("/s/d/b", "b"))])).await;
        assert_eq!([ok(a, Get("/s/d/b")).await, ok(b, Get("/s/d/a")).await], ["b", "a"]);
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s02_a_delayed_grant_does_not_outlive_a_delete() {
    scenario(async |world @ World { a, b, .. }| {
        cache_path(a, "/s").await;
        world.inject_between(Fault::PauseReadsFrom, "a", RANK).await;
        let deleting = async {
            sleep(10 * TICK).await;
            takes(SECOND..SILENT_READER_TIME, ok(b, Unlink(X))).await;
            world.inject(Fault::ResumeReads, "a").await;
        };
        let _ = tokio::join!(takes(SECOND.., a.call(Stat(X))), deleting);
        fails(a, Stat(X), Errno::ENOENT).await;
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s03_a_lookup_during_a_create_leaves_no_absent_name() {
    scenario(async |world| {
        // Without write-back, the create and the lookup use different connections.
        let options = CacheOptions { writes_back: false, ..CacheOptions::default() };
        let a = &Mount::start(world.cluster.machine("others"), options).await.unwrap();
        let mut found = Vec::new();
        for delay in 0..8 {
            let path = numbered(D, delay as usize);
            cache_path(a, X).await;
            let creating = a.with_inode(D, async |dir| dir.create_symlink(&path.as_bytes()[D.len() + 1..], b"x").await);
            let looking = sleep(2 * TICK * delay).then(|()| a.call(Stat(&path)));
            found.push(tokio::join!(creating, looking).1.is_ok());
            ok(a, Stat(&path)).await;
        }
        assert!(found.contains(&true) && found.contains(&false), "{found:?}");
        a.unmount().await.unwrap();
    });
}

#[test]
fn s04_a_lost_grant_ends_with_the_next_stream() {
    scenario(async |world @ World { a, b, .. }| {
        tokio::join!(cache_path(a, "/s"), cache_path(b, X));
        world.inject_between(Fault::PauseReadsFrom, "a", RANK).await;
        assert!(tokio::time::timeout(20 * TICK, a.call(Stat(X))).await.is_err());
        world.inject(Fault::Reset, "a").await;
        world.inject(Fault::ResumeReads, "a").await;
        takes(..CALL_TIME, ok(b, Unlink(X))).await;
        fails(a, Stat(X), Errno::ENOENT).await;
    });
}

#[test]
fn s05_a_stopped_reader_delays_a_delete_briefly_and_then_sees_it() {
    scenario(async |world @ World { a, b, .. }| {
        tokio::join!(cache_path(a, X), cache_path(b, X));
        let dir = a.cache.inode(world.c.metadata(D).await.unwrap().ino(), Default::default());
        world.inject(Fault::Freeze, "a").await;
        tokio::join!(sleep(5 * SECOND), takes(SECOND..SILENT_READER_TIME, ok(b, Unlink(X))));
        // Only A's clock shows that the lease has ended.
        world.inject_between(Fault::PauseReadsFrom, "a", RANK).await;
        world.inject(Fault::Thaw, "a").await;
        let (found, ()) = tokio::join!(a.machine.run(dir.find(b"x")), world.inject(Fault::ResumeReads, "a"));
        assert_eq!(found.unwrap().value, None);
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s05_a_shared_lease_ends_by_time_also_in_a_recall_of_all_leases() {
    scenario(async |world @ World { a, c, .. }| {
        tokio::join!(cache_path(a, X), lease_exclusively(a, T));
        world.inject(Fault::Freeze, "a").await;
        let deleting = async {
            sleep(CALL_TIME).await;
            takes(..SILENT_READER_TIME, c.remove_file(X)).await.unwrap();
            world.inject(Fault::Thaw, "a").await;
        };
        tokio::join!(takes(SECOND.., world.move_to(2)), deleting);
    });
}

/// Deletes `x` while A gets no messages from the first rank, and no maps. A must not find `x` then.
async fn delete_while_a_is_deaf(world: &World, before: impl Future<Output = ()>) {
    let World { a, b, .. } = world;
    tokio::join!(cache_path(a, X), cache_path(b, X));
    join_all(MONS.iter().chain([&RANK]).map(|host| world.inject_between(Fault::PauseReadsFrom, "a", host))).await;
    assert!(a.is_in_kernel(X));
    before.await;
    takes(..SILENT_READER_TIME + CALL_TIME, ok(b, Unlink(X))).await;
    tokio::join!(fails(a, Stat(X), Errno::ENOENT), world.inject(Fault::ResumeReads, "a"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s06_renewals_of_a_reader_that_cannot_receive_do_not_delay_a_change() {
    scenario(async |world| delete_while_a_is_deaf(world, async {}).await);
}

/// Lets A hold leases in two subtrees of the first rank, until only joint renewals have kept them alive (R31).
async fn renew_jointly(world: &World) {
    let World { cluster, a, c, .. } = world;
    c.write("/s/t/y", "").await.unwrap();
    cluster.split_to(c, T, 1).await.unwrap();
    tokio::join!(cache_path(a, X), cache_path(a, "/s/t/y"));
    sleep(5 * SECOND).await;
    assert!(a.is_in_kernel(X) && a.is_in_kernel("/s/t/y"));
}

#[test]
fn r31_a_change_waits_for_the_time_of_a_joint_renewal() {
    scenario(async |world| {
        renew_jointly(world).await;
        delete_while_a_is_deaf(world, async {}).await;
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r31_jointly_renewed_leases_end_before_the_next_owner_serves() {
    for is_failover in [true, false] {
        scenario(async move |world| {
            renew_jointly(world).await;
            let change = async { if is_failover { world.fail_over().await } else { world.move_to(2).await } };
            delete_while_a_is_deaf(world, change).await;
        });
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s07_leases_of_a_dead_rank_end_before_the_next_owner_serves() {
    scenario(async |world| delete_while_a_is_deaf(world, world.fail_over()).await);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s08_a_move_ends_the_leases_of_all_readers() {
    scenario(async |world| {
        let readers = join_all((0..50).map(|_| mount(&world.cluster, "others"))).await;
        join_all(readers.iter().map(|reader| cache_path(reader, X))).await;
        delete_while_a_is_deaf(world, world.move_to(2)).await;
        join_all(readers.iter().map(|reader| fails(reader, Stat(X), Errno::ENOENT))).await;
        join_all(readers.iter().map(Mount::unmount)).await;
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s09_leases_end_before_a_rank_stops_cleanly() {
    scenario(async |world| {
        delete_while_a_is_deaf(world, async { world.cluster.machine(RANK).env.shutdown.stop() }).await;
        assert_ne!(owner(&world.c, world.subtree).0, 1);
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s09_leases_end_before_a_subtree_is_opened_again() {
    scenario(async |world| {
        let epoch = world.epoch();
        let refusing = async {
            join_all(OSDS.map(|osd| world.inject(Fault::FillDisk, osd))).await;
            while world.c.write("/s/t/refused", "data").await.is_ok() {}
        };
        delete_while_a_is_deaf(world, refusing).await;
        assert!(world.epoch() > epoch);
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s13_many_readers_take_a_small_part_of_the_time_of_a_writer() {
    scenario(async |world| {
        let readers = join_all((0..10).map(|_| mount(&world.cluster, "others"))).await;
        join_all(readers.iter().map(|reader| cache_path(reader, X))).await;
        let end = Instant::now() + 3 * SECOND;
        let mut times = Vec::new();
        while Instant::now() < end {
            let began = Instant::now();
            takes(..CALL_TIME, world.c.write(numbered(D, times.len()), "")).await.unwrap();
            times.push(began.elapsed());
            for (listing, _) in
                join_all(readers.iter().map(async |it| (ok(it, List(D)).await, ok(it, Stat(X)).await))).await
            {
                assert_eq!(listing.split(' ').count(), times.len() + 1);
            }
        }
        let fastest = *times.iter().min().unwrap();
        assert!(times.iter().map(|time| *time - fastest).sum::<Duration>() < CALL_TIME, "{times:?}");
        join_all(readers.iter().map(Mount::unmount)).await;
    });
}
