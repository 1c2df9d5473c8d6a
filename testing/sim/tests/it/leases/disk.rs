//! Mounts with a disk cache (R136, R137).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use pando_client::OpenOptions;
use pando_sim::cache_disk::CacheDisk;

use super::*;

async fn mount_with(cluster: &ScriptHost, disk: &Arc<CacheDisk>) -> Mount {
    Mount::with_disk(cluster.machine("others"), CacheOptions::default(), Some(Arc::clone(disk))).await.unwrap()
}

#[test]
fn r137_a_new_mount_of_a_clone_fetches_only_what_has_changed() {
    scenario(async |World { cluster, c, .. }| {
        let content = |number: usize| if number < 3 { large(&number.to_string()) } else { number.to_string() };
        for number in 0..30 {
            c.write(numbered(T, number), content(number)).await.unwrap();
        }
        let disk = Arc::default();
        let fetched_by_job = async |dir: &str| {
            let mount = mount_with(cluster, &disk).await;
            cache_path(&mount, &numbered(dir, 0)).await;
            for number in (0..30).step_by(2) {
                assert_eq!(ok(&mount, Get(&numbered(dir, number))).await, content(number));
            }
            mount.unmount().await.unwrap();
            disk.miss_bytes.swap(0, Relaxed)
        };
        assert!(fetched_by_job(T).await > 4 * INLINE_BYTES as u64);
        c.write(numbered(T, 10), "10").await.unwrap();
        c.clone_tree(T, "/s/clone").await.unwrap();
        assert_eq!(fetched_by_job("/s/clone").await, 2);
        assert_eq!(fetched_by_job(T).await, 0);
    });
}

#[test]
fn r137_a_write_during_a_read_reaches_neither_a_clone_nor_a_later_read() {
    scenario(async |World { cluster, c, .. }| {
        // The disk has the small file at the time of the write, and lacks the large one.
        let big = format!("{D}/big");
        c.write(&big, large("o")).await.unwrap();
        c.clone_tree(D, "/s/clone").await.unwrap();
        let disk = Arc::default();
        let mount = mount_with(cluster, &disk).await;
        cache_path(&mount, "/s/clone/x").await;
        assert_eq!(ok(&mount, Get("/s/clone/x")).await, "old");
        *disk.delay.lock() = 3 * SECOND;
        for path in [X, &big] {
            cache_path(&mount, path).await;
            let writing = async {
                sleep(CALL_TIME).await;
                OpenOptions::new().write(true).open(c, path).await.unwrap().write_at(0, b"new").await.unwrap();
                cache_path(&mount, path).await;
            };
            tokio::join!(ok(&mount, Get(path)), writing);
            assert!(ok(&mount, Get(path)).await.starts_with("new"));
        }
        cache_path(&mount, "/s/clone/big").await;
        assert_eq!(ok(&mount, Get("/s/clone/big")).await, large("o"));
        mount.unmount().await.unwrap();
    });
}

#[test]
fn r136_a_file_has_no_id_while_a_dropped_write_may_still_arrive() {
    scenario(async |world @ World { cluster, c, .. }| {
        c.write(X, large("o")).await.unwrap();
        let file = OpenOptions::new().write(true).open(c, X).await.unwrap();
        let mount = mount_with(cluster, &Arc::default()).await;
        file.write_at(0, b"o").await.unwrap();
        world.hold_requests_of("script").await;
        tokio::time::timeout(CALL_TIME, file.write_at(0, b"late")).await.unwrap_err();
        drop(file);
        sleep(CALL_TIME).await;
        cache_path(&mount, X).await;
        assert_eq!(ok(&mount, Get(X)).await, large("o"));
        world.deliver_requests().await;
        assert_eq!(ok(&mount, Get(X)).await, c.read_to_string(X).await.unwrap());
        mount.unmount().await.unwrap();
    });
}
