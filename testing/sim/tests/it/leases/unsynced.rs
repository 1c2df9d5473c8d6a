//! Changes that a mount has accepted and not stored, and files that it has open without a handle (R33, R41, R61).

use futures_util::future::join_all;
use pando_proto::Rank;

use super::exclusive::LONG_TICK;
use super::*;

const RESULT: &str = "/s/t/result";
const MARKER: &str = "/s/t/done";
const OLD: &str = "/s/t/old";

impl World {
    /// Lets A write a result and then a marker. The data of the result do not reach the OSDs.
    async fn run_job_on_a(&self) {
        let a = &self.a;
        self.c.write(OLD, large("o")).await.unwrap();
        lease_exclusively(a, T).await;
        // The first object write opens the connections to the OSDs.
        for call in [Put(RESULT, &large("o")), Sync, Unlink(RESULT), Sync, Stat(OLD)] {
            ok(a, call).await;
        }
        join_all(OSDS.map(|osd| self.inject_between(Fault::Hold, "a", osd))).await;
        local(a, Put(RESULT, &large("r")));
        local(a, Put(MARKER, "ok"));
        sleep(CALL_TIME).await;
    }

    async fn release_a(&self) {
        join_all(OSDS.map(|osd| self.inject_between(Fault::Release, "a", osd))).await;
    }

    /// Fills the disks while the data of A's result are on their way.
    async fn fill_disks_during_job(&self) {
        self.run_job_on_a().await;
        self.fill_disks_under_a().await;
    }

    pub(super) async fn fill_disks_under_a(&self) {
        self.on_all_disks(Fault::FillDisk).await;
        sleep(SECOND).await;
        self.release_a().await;
        sleep(2 * SECOND).await;
    }

    async fn on_all_disks(&self, fault: fn(String) -> Fault) {
        join_all(OSDS.map(|osd| self.inject(fault, osd))).await;
    }

    /// Frees the disks, and waits until A's data are stored.
    pub(super) async fn make_space(&self) {
        self.on_all_disks(Fault::FreeDisk).await;
        sleep(4 * SECOND).await;
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s38_a_marker_is_not_durable_before_the_data_of_a_closed_file() {
    scenario(async |world @ World { a, b, .. }| {
        world.run_job_on_a().await;
        world.inject(Fault::Freeze, "a").await;
        fails(b, Stat(MARKER), Errno::ENOENT).await;
        world.inject(Fault::Thaw, "a").await;
        world.release_a().await;
        fails(a, Sync, Errno::EIO).await;
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s38_a_marker_in_a_directory_without_a_lease_waits_for_the_data() {
    scenario(async |world @ World { a, b, .. }| {
        world.run_job_on_a().await;
        let observer = async {
            sleep(2 * SECOND).await;
            fails(b, Stat("/s/d/done"), Errno::ENOENT).await;
            world.release_a().await;
        };
        // B's change keeps A from getting a lease on D.
        ok(b, Put("/s/d/other", "")).await;
        ok(b, Sync).await;
        world.c.write("/s/d/other", "").await.unwrap();
        tokio::join!(ok(a, Put("/s/d/done", "ok")), observer);
        assert_eq!(ok(b, Get(RESULT)).await, large("r"));
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s39_data_wait_for_space_while_the_mount_reads_and_deletes() {
    scenario(async |world @ World { a, b, .. }| {
        world.fill_disks_during_job().await;
        sleep(20 * SECOND).await;
        fails(a, Sync, Errno::ENOSPC).await;
        fails(a, Put("/s/t/next", ""), Errno::ENOSPC).await;
        assert_eq!(ok(a, Get(RESULT)).await, large("r"));
        takes(..SECOND, ok(a, Unlink(OLD))).await;
        // The request needs A's own lease on T.
        takes(..SECOND, a.call(Rmdir(T))).await.unwrap_err();
        takes(..SECOND, ok(a, Unlink(X))).await;
        takes(..SECOND, fails(b, Stat(X), Errno::ENOENT)).await;

        world.make_space().await;
        ok(a, Sync).await;
        assert_eq!(ok(b, List(T)).await, "done result");
        assert_eq!(ok(b, Get(RESULT)).await, large("r"));
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s39_data_that_wait_in_the_root_of_a_subtree_can_be_reached() {
    scenario(async |world @ World { a, c, .. }| {
        world.cluster.split_to(c, T, 0).await.unwrap();
        world.fill_disks_during_job().await;
        // The rank of the parent learns that the pool is full.
        c.remove_file(X).await.unwrap();
        sleep(2 * SECOND).await;
        assert_eq!(takes(..SECOND, ok(a, Get(RESULT))).await, large("r"));
        takes(..SECOND, ok(a, Unlink(OLD))).await;
        world.make_space().await;
        ok(a, Sync).await;
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s39_a_removed_file_whose_unlink_waits_for_space_is_refused_at_once() {
    scenario(async |world @ World { a, .. }| {
        world.run_job_on_a().await;
        local(a, Truncate(OLD, 2));
        world.fill_disks_under_a().await;
        ok(a, Open(0, OLD)).await;
        ok(a, Unlink(OLD)).await;
        takes(..SECOND, fails(a, Read(0), Errno::ENOSPC)).await;
        world.make_space().await;
        assert_eq!(ok(a, Read(0)).await, "oo");
        ok(a, Close(0)).await;
    });
}

/// What keeps a rank from granting leases for a while.
#[derive(Clone, Copy, Debug)]
enum Disturbance {
    Transactions,
    Failover,
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s39_reads_work_while_the_rank_grants_no_lease() {
    for disturbance in [Disturbance::Transactions, Disturbance::Failover] {
        scenario(async move |world @ World { a, c, .. }| {
            const FILES: usize = 60;
            for number in 0..FILES {
                c.create_dir(numbered(T, number)).await.unwrap();
                c.write(numbered(T, FILES + number), "cold").await.unwrap();
            }
            c.create_dir("/s/t/subtree").await.unwrap();
            world.cluster.split_to(c, "/s/t/subtree", 0).await.unwrap();
            c.write("/outside", "linked").await.unwrap();
            c.hard_link("/outside", "/s/t/link").await.unwrap();
            world.fill_disks_during_job().await;

            let reading = async {
                for number in 0..FILES {
                    assert_eq!(ok(a, List(&numbered(T, number))).await, "");
                    assert_eq!(ok(a, Get(&numbered(T, FILES + number))).await, "cold");
                    assert_eq!(ok(a, List("/s/t/subtree")).await, "");
                    assert_eq!(ok(a, Get("/s/t/link")).await, "linked");
                    assert_eq!(ok(a, Stat(MARKER)).await, "1 2");
                    ok(a, Unlink(&numbered(T, FILES + number))).await;
                    sleep(4 * TICK).await;
                }
            };
            let disturbing = async {
                match disturbance {
                    Disturbance::Transactions => {
                        for _ in 0..10 {
                            let _ = c.rename(X, "/moved").await;
                        }
                    }
                    Disturbance::Failover => world.fail_over().await,
                }
            };
            tokio::join!(reading, disturbing);
            world.make_space().await;
            ok(a, Sync).await;
        });
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s39_files_whose_changes_wait_behind_other_data_can_be_read() {
    let old = large("o");
    let cases = [
        (vec![Write(0, Some(1), "new")], format!("onew{}", &old[4..])),
        (vec![Truncate(OLD, old.len() as u64 - 2)], old[2..].to_owned()),
        (vec![Truncate(OLD, old.len() as u64 + 2)], format!("{old}\0\0")),
    ];
    for (changes, expected) in cases {
        scenario(async move |world @ World { a, b, .. }| {
            world.run_job_on_a().await;
            local(a, Open(0, OLD));
            for change in changes {
                local(a, change);
            }
            local(a, Close(0));
            world.fill_disks_under_a().await;
            assert!(takes(..SECOND, ok(a, Get(OLD))).await == expected);
            world.make_space().await;
            assert!(ok(b, Get(OLD)).await == expected);
        });
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s39_the_unlink_of_a_file_that_waits_for_space_discards_its_data() {
    scenario(async |world @ World { a, b, .. }| {
        world.fill_disks_during_job().await;
        ok(a, Unlink(RESULT)).await;
        ok(a, Sync).await;
        assert_eq!(ok(b, List(T)).await, "done old");
        world.make_space().await;
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s40_another_client_fails_and_the_data_that_wait_for_space_arrive() {
    scenario(async |world @ World { a, b, c, .. }| {
        world.fill_disks_during_job().await;
        for _ in 0..2 {
            let error = takes(..SECOND, c.metadata(MARKER)).await.unwrap_err();
            let session = format!("session {} (", a.cache.client().id().0);
            assert!(error.errno() == Errno::ENOSPC && error.to_string().contains(&session), "{error}");
            takes(..12 * SECOND, fails(b, Unlink(OLD), Errno::ENOSPC)).await;
            world.fail_over().await;
            sleep(4 * SECOND).await;
        }
        world.make_space().await;
        ok(a, Sync).await;
        assert_eq!([ok(b, Get(RESULT)).await, ok(b, Get(MARKER)).await], [large("r"), "ok".into()]);
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s40_no_move_or_rename_costs_the_data_that_wait_for_space() {
    scenario_with(LONG_TICK, async |world @ World { a, b, c, .. }| {
        world.fill_disks_during_job().await;
        let admin = c.mon().unwrap().admin();
        let moving = admin.move_subtree(world.subtree, Rank((owner(c, world.subtree).0 + 1) % 3), true);
        let (_, renamed) = tokio::join!(moving, c.rename(OLD, "/old"));
        assert!(renamed.is_err());
        // The mount can still make space.
        ok(a, Unlink(OLD)).await;
        world.make_space().await;
        ok(a, Sync).await;
        assert_eq!(ok(b, Get(RESULT)).await, large("r"));
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s41_an_open_file_outlives_its_name_while_its_mount_is_paused() {
    for is_exclusive in [false, true] {
        scenario(async move |world @ World { a, c, .. }| {
            c.write(X, large("o")).await.unwrap();
            if is_exclusive {
                lease_exclusively(a, D).await;
            }
            cache_path(a, X).await;
            local(a, Open(0, X));
            world.inject(Fault::Freeze, "a").await;
            c.remove_file(X).await.unwrap();
            sleep(SECOND).await;
            world.inject(Fault::Thaw, "a").await;
            for _ in 0..2 {
                assert_eq!(ok(a, Read(0)).await, large("o"));
                sleep(SECOND).await;
            }
        });
    }
}
