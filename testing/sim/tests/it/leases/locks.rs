//! File locks (R49).

use pando_client::{FileLock, LockKind};

use super::*;

/// Asks for a write lock. Returns the session whose lock prevents that.
pub(super) async fn try_lock(mount: &Mount, path: &str, is_flock: bool) -> Option<u64> {
    let lock = FileLock { owner: 1, kind: LockKind::Write.into(), end: u64::MAX, is_flock, ..FileLock::default() };
    mount.with_inode(path, async |file| file.lock(lock, false).await).await.unwrap().map(|held| held.client_id)
}

async fn try_both_locks(mount: &Mount, path: &str) -> [Option<u64>; 2] {
    [try_lock(mount, path, false).await, try_lock(mount, path, true).await]
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s26_locks_survive_failover_move_and_rename_and_end_with_the_session() {
    scenario(async |world @ World { a, b, c, .. }| {
        let holder = &mount(&world.cluster, "others").await;
        let refused = [Some(holder.cache.client().id().0); 2];
        lease_exclusively(holder, D).await;
        assert_eq!(try_both_locks(holder, X).now_or_never(), Some([None; 2]));
        // The locks are unsent at the first failover, and durable at the second one.
        for _ in 0..2 {
            world.fail_over().await;
            assert_eq!(try_both_locks(b, X).await, refused);
        }
        world.move_to((owner(c, world.subtree).0 + 1) % 3).await;
        assert_eq!(try_both_locks(b, X).await, refused);
        c.rename(X, "/x").await.unwrap();
        cache_path(b, "/x").await;
        // B's map does not say whether the holder lives, so the rank decides (R70).
        assert_eq!(try_both_locks(b, "/x").await, refused);
        holder.unmount().await.unwrap();
        let locking = async {
            while try_both_locks(b, "/x").await != [None; 2] {
                sleep(TICK).await
            }
        };
        takes(..SECOND, locking).await;
        assert_eq!(try_both_locks(a, "/x").await, [Some(b.cache.client().id().0); 2]);
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s26_locks_of_a_killed_client_end_with_its_session() {
    scenario_with(4 * TICK, async |world @ World { b, .. }| {
        let holder = &mount(&world.cluster, "others").await;
        assert_eq!(try_lock(holder, X, true).await, None);
        assert!(try_lock(b, X, true).await.is_some());
        world.inject(Fault::Crash, "others").await;
        while try_lock(b, X, true).await.is_some() {
            sleep(CALL_TIME).await;
        }
        assert!(world.c.map().session_has_ended(holder.cache.client().id()));
    });
}

/// Runs transactions as SQLite does: it polls for the lock, and syncs under it. Returns the longest wait for the lock.
async fn transact_until(mount: &Mount, end: Instant) -> Duration {
    let unlock = FileLock { owner: 1, end: u64::MAX, ..FileLock::default() };
    let mut longest = Duration::ZERO;
    while Instant::now() < end {
        let began = Instant::now();
        while try_lock(mount, X, false).await.is_some() {
            sleep(Duration::from_millis(100)).await;
        }
        longest = longest.max(began.elapsed());
        for call in [Put("/s/d/journal", "old"), Sync, Unlink("/s/d/journal")] {
            ok(mount, call).await;
        }
        mount.with_inode(X, async |file| file.lock(unlock, false).await).await.unwrap();
    }
    longest
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r67_each_of_five_mounts_that_poll_for_a_lock_gets_it_soon() {
    scenario_with(Duration::from_millis(1), async |World { cluster, .. }| {
        let mounts = futures_util::future::join_all((0..5).map(|_| mount(cluster, "others"))).await;
        let run = async |seconds: u32| {
            let end = Instant::now() + seconds * SECOND;
            futures_util::future::join_all(mounts.iter().map(|mount| transact_until(mount, end))).await
        };
        // The rank learns that the directory has locks.
        run(2).await;
        let waits = run(4).await;
        assert!(waits.iter().all(|wait| *wait < 2 * SECOND), "{waits:?}");
        for mount in mounts {
            mount.unmount().await.unwrap();
        }
    });
}
