//! Open files and locks of a stopped client, while their subtree is split, dealt, merged or moved (R19, R33, R49).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pando_sim::script::WriteFault;

use super::locks::try_lock;
use super::*;

/// The directory with the open files. It lies below the root of the subtree that is split off or merged.
const DIR: &str = "/s/d/deep";
/// A has a handle of this file, which has lost its name before the change.
const UNLINKED: &str = "/s/d/deep/unlinked";
/// A has handles of these files. The second one is outside of D.
const HELD: [&str; 2] = ["/s/d/deep/held", "/s/t/held"];
/// A has opened this file under a lease, without a handle.
const LEASED: &str = "/s/d/deep/leased";
const OPEN: [&str; 4] = [UNLINKED, HELD[0], HELD[1], LEASED];
/// Default distance between two tested steps. PANDO_SIM_STRIDE=1 tests each step.
const STRIDE: u64 = 12;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Change {
    Split,
    /// D goes to rank 0, and T becomes a subtree of rank 1.
    Deal,
    Merge,
    Move,
}

impl World {
    /// Lets A open all files, lock X and stop. With `is_silent`, its leases end by time. Otherwise it has none.
    async fn stop_a_with_open_files(&self, change: Change, is_silent: bool) {
        let World { cluster, a, c, .. } = self;
        for path in OPEN {
            file(c, path, &large(path)).await.unwrap();
        }
        // A never uses this subtree.
        c.create_dir("/far").await.unwrap();
        cluster.split_to(c, "/far", 0).await.unwrap();
        if change == Change::Merge {
            cluster.split(c, D).await.unwrap();
        }
        if change == Change::Deal {
            // A directory that is new may be that of a short job.
            sleep(20 * SECOND).await;
            set(c, "balancer_mode", 1).await;
        }
        assert_eq!(try_lock(a, X, true).await, None);
        for (fd, path) in OPEN.into_iter().enumerate().take(if is_silent { 3 } else { 4 }) {
            ok(a, Open(fd, path)).await;
        }
        ok(a, Sync).await;
        c.remove_file(UNLINKED).await.unwrap();
        // These changes end all leases of A, so that it registers its files.
        for dir in ["/s", D, DIR, T] {
            c.write(format!("{dir}/other"), "").await.unwrap();
        }
        if is_silent {
            cache_path(a, LEASED).await;
            local(a, Open(3, LEASED));
        }
        self.inject(Fault::Freeze, "a").await;
        if is_silent {
            for dir in ["/s", D, DIR] {
                c.remove_file(format!("{dir}/other")).await.unwrap();
            }
        }
    }

    async fn make(&self, change: Change) {
        let World { cluster, c, .. } = self;
        match change {
            Change::Split => drop(cluster.split(c, D).await.unwrap()),
            Change::Deal => {
                c.mon().unwrap().admin().spread_subtree(self.subtree, true).await.unwrap();
                cluster.until("both are dealt", || c.map().children(self.subtree).count() == 2).await.unwrap();
            }
            Change::Merge => cluster.merge(c, cluster.subtree_of(c, D).await.unwrap()).await.unwrap(),
            Change::Move => self.move_to(2).await,
        }
    }

    /// Removes the last names of A's files, and checks that A still has its data and its lock, until it closes them.
    async fn remove_and_wake_a(&self, names: [&str; 3]) {
        let World { cluster, a, b, c, .. } = self;
        for path in names {
            c.remove_file(path).await.unwrap();
        }
        assert_eq!(try_lock(b, X, true).await, Some(a.cache.client().id().0));
        sleep(SECOND).await;
        self.inject(Fault::Thaw, "a").await;
        for (fd, path) in OPEN.into_iter().enumerate() {
            assert!(ok(a, Read(fd)).await == large(path), "{path} has other bytes");
        }
        assert_eq!(try_lock(b, X, true).await, Some(a.cache.client().id().0));
        for fd in 0..OPEN.len() {
            ok(a, Close(fd)).await;
        }
        cluster.until("the objects are gone", || cluster.count_objects(c) == Ok(0)).await.unwrap();
    }
}

#[test]
fn r19_a_planned_change_does_not_wait_for_a_stopped_client() {
    for change in [Change::Split, Change::Deal, Change::Merge, Change::Move] {
        for is_silent in [false, true] {
            scenario(async move |world @ World { c, .. }| {
                world.stop_a_with_open_files(change, is_silent).await;
                // The owner looks for directories to spread once in a second.
                takes(..SECOND * if change == Change::Deal { 2 } else { 1 }, world.make(change)).await;
                if change == Change::Deal {
                    let owners =
                        c.map().children(world.subtree).map(|(_, it)| (it.owner.0, it.last_move)).collect::<Vec<_>>();
                    assert_eq!(owners, [(0, 0), (1, 0)]);
                }
                // The files go on to a third subtree.
                takes(..SECOND, c.rename(HELD[0], "/far/held-0")).await.unwrap();
                takes(..SECOND, c.rename(HELD[1], "/far/held-1")).await.unwrap();
                takes(..SECOND, c.rename(LEASED, "/far/leased")).await.unwrap();
                world.remove_and_wake_a(["/far/held-0", "/far/held-1", "/far/leased"]).await;
            });
        }
    }
}

#[test]
fn r33_a_file_that_is_open_under_a_lapsed_lease_is_kept_in_another_subtree() {
    scenario(async |world @ World { c, .. }| {
        world.stop_a_with_open_files(Change::Move, true).await;
        c.write("/far/other", "").await.unwrap();
        takes(..SECOND, c.exchange("/far/other", LEASED)).await.unwrap();
        // A answers the rank of /far before it learns that its lease was recalled.
        world.inject_between(Fault::Hold, "a", RANK).await;
        let release = async {
            sleep(2 * SECOND).await;
            world.inject_between(Fault::Release, "a", RANK).await;
        };
        tokio::join!(world.remove_and_wake_a([HELD[0], HELD[1], "/far/other"]), release);
    });
}

#[test]
fn r33_a_client_that_wakes_up_answers_a_subtree_that_it_has_never_used() {
    scenario(async |world @ World { cluster, c, .. }| {
        world.stop_a_with_open_files(Change::Move, true).await;
        let objects = cluster.count_objects(c);
        c.write("/s/unused", large("u")).await.unwrap();
        c.rename("/s/unused", "/far/unused").await.unwrap();
        c.remove_file("/far/unused").await.unwrap();
        sleep(SECOND).await;
        assert_ne!(cluster.count_objects(c), objects);
        world.inject(Fault::Thaw, "a").await;
        takes(..2 * SECOND, cluster.until("the file is purged", || cluster.count_objects(c) == objects)).await.unwrap();
    });
}

#[test]
fn r19_a_client_that_a_failover_awaits_stays_awaited_through_planned_changes() {
    scenario(async |world @ World { cluster, c, .. }| {
        world.stop_a_with_open_files(Change::Split, false).await;
        world.fail_over().await;
        let child = cluster.split(c, D).await.unwrap();
        cluster.move_to(c, child, (owner(c, child).0 + 1) % 3).await.unwrap();
        world.remove_and_wake_a([HELD[0], HELD[1], LEASED]).await;
    });
}

/// Crashes a rank before its message number `step` of a change. Returns false if the change has sent fewer.
fn crash_at(change: Change, host: &'static str, step: u64) -> bool {
    println!("{change:?}, crash of {host} at message {step}");
    let has_crashed = Arc::new(AtomicBool::new(false));
    let outcome = Arc::clone(&has_crashed);
    scenario(async move |world @ World { cluster, c, .. }| {
        world.stop_a_with_open_files(change, true).await;
        cluster.set_write_fault(host, step, WriteFault::Crash, SECOND);
        world.make(change).await;
        c.metadata(X).await.unwrap();
        outcome.store(cluster.cancel_write_fault(), Ordering::Relaxed);
        world.remove_and_wake_a([HELD[0], HELD[1], LEASED]).await;
    });
    has_crashed.load(Ordering::Relaxed)
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r19_open_files_and_locks_survive_a_crash_at_each_step_of_a_planned_change() {
    let stride = crate::number("PANDO_SIM_STRIDE").unwrap_or(STRIDE);
    let first = crate::number("PANDO_SIM_FIRST").unwrap_or(0) % stride;
    let sources = [Change::Split, Change::Deal, Change::Merge, Change::Move].map(|change| (change, RANK));
    for (change, host) in sources.into_iter().chain([(Change::Deal, "mds-0"), (Change::Move, "mds-2")]) {
        // The first message has the number 1.
        let steps = (first + 1..).step_by(stride as usize);
        let crashes = steps.take_while(|step| crash_at(change, host, *step)).count();
        assert!(crashes > 0 || first > 0, "{host} has sent no message in a {change:?}");
    }
}
