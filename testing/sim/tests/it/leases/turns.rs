//! Directories that several mounts need: turns (R67), and bodies that are fetched ahead (R69).

use futures_util::future::join_all;

use super::*;

/// Writes a file each millisecond or so. Returns the number of files, and of those that have needed no message.
async fn write_until(mount: &Mount, prefix: &str, end: Instant) -> (usize, usize) {
    let mut count = 0;
    let mut at_once = 0;
    while Instant::now() < end {
        let path = format!("{D}/{prefix}{count}");
        let began = Instant::now();
        takes(..SECOND, ok(mount, Put(&path, &path))).await;
        count += 1;
        at_once += usize::from(began.elapsed().is_zero());
        sleep(Duration::from_millis(1)).await;
    }
    (count, at_once)
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s42_two_writers_in_one_directory_make_most_changes_without_a_message() {
    scenario_with(Duration::from_millis(1), async |World { a, b, c, .. }| {
        let end = Instant::now() + 2 * SECOND;
        let written = join_all([write_until(a, "a", end), write_until(b, "b", end)]).await;
        assert!(written.iter().all(|(count, at_once)| *at_once > count * 9 / 10 && *count > 100), "{written:?}");
        let files = written[0].0 + written[1].0 + 1;
        for mount in [a, b] {
            assert_eq!(ok(mount, List(D)).await.split(' ').count(), files);
        }
        assert_eq!(c.metadata(D).await.unwrap().entries(), files as u64);
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s42_a_writer_keeps_most_of_its_time_while_another_mount_polls() {
    scenario_with(Duration::from_millis(1), async |World { a, b, .. }| {
        let end = Instant::now() + 2 * SECOND;
        let polling = async {
            while Instant::now() < end {
                takes(..CALL_TIME, fails(b, Stat("/s/d/done"), Errno::ENOENT)).await;
                sleep(Duration::from_millis(50)).await;
            }
        };
        let ((count, at_once), ()) = tokio::join!(write_until(a, "a", end), polling);
        assert!(at_once > count * 9 / 10, "{at_once} of {count}");
        ok(a, Put("/s/d/done", "done")).await;
        assert_eq!(ok(b, Get("/s/d/done")).await, "done");
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s42_a_writer_that_stops_in_its_turn_delays_the_other_only_until_its_lease_ends() {
    scenario(async |world @ World { a, b, .. }| {
        let end = Instant::now() + SECOND;
        tokio::join!(write_until(a, "a", end), write_until(b, "b", end));
        lease_exclusively(a, D).await;
        world.inject(Fault::Freeze, "a").await;
        takes(SECOND..40 * SECOND, ok(b, Put(X, "new"))).await;
        world.inject(Fault::Thaw, "a").await;
        assert_eq!(ok(a, Get(X)).await, "new");
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s44_a_directory_that_is_read_through_needs_few_requests() {
    scenario(async |World { a, c, .. }| {
        let paths: Vec<_> = (0..MANY).map(|number| numbered(D, number)).collect();
        assert!(c.write_many(paths.iter().map(|path| (path, path.clone().into()))).await.iter().all(Result::is_ok));
        ok(a, List(D)).await;
        let mut waits = 0;
        for path in &paths {
            let began = Instant::now();
            assert_eq!(ok(a, Get(path)).await, *path);
            waits += usize::from(!began.elapsed().is_zero());
        }
        assert!(waits < MANY / 20, "{waits}");
        c.write(&paths[MANY - 1], "changed").await.unwrap();
        assert_eq!(ok(a, Get(&paths[MANY - 1])).await, "changed");
    });
}

#[test]
fn s44_a_tiny_directory_brings_its_entries_along() {
    scenario(async |World { a, c, .. }| {
        cache_path(a, D).await;
        assert_eq!([local(a, List(D)), local(a, Stat(X))], ["x", "1 3"]);
        c.rename(X, "/s/d/y").await.unwrap();
        assert_eq!(ok(a, List(D)).await, "y");
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s44_a_scan_of_a_directory_that_exceeds_the_copy_needs_few_requests() {
    scenario(async |world| {
        // The names take a third of the copy, and the inodes more than all of it.
        let options = CacheOptions { bytes: 800 << 10, ..CacheOptions::default() };
        let small = &Mount::start(world.cluster.machine("others"), options).await.unwrap();
        lease_exclusively(small, T).await;
        let paths: Vec<_> = (0..MANY).map(|number| numbered(T, number)).collect();
        let count_waits = async |call: fn(&str) -> Syscall<'_>| {
            let mut waits = 0;
            for path in &paths {
                let began = Instant::now();
                ok(small, call(path)).await;
                waits += usize::from(!began.elapsed().is_zero());
            }
            ok(small, Sync).await;
            waits
        };
        let waits = [count_waits(|path| Put(path, path)).await, count_waits(|path| Unlink(path)).await];
        assert!(waits.iter().all(|waits| *waits < MANY / 20), "{waits:?}");
        small.unmount().await.unwrap();
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r35_a_reader_of_a_finished_tree_waits_for_one_recall() {
    scenario(async |World { a, b, c, .. }| {
        lease_exclusively(a, T).await;
        let dirs: Vec<_> = (0..10).map(|number| numbered(T, number)).collect();
        for dir in &dirs {
            ok(a, Mkdir(dir)).await;
        }
        sleep(2 * SECOND).await;
        ok(b, List(T)).await;
        sleep(CALL_TIME).await;
        let began = Instant::now();
        c.metadata(D).await.unwrap();
        let request_time = began.elapsed();
        for dir in &dirs {
            takes(..request_time * 3 / 2, c.metadata(dir)).await.unwrap();
        }
    });
}
