//! Work that saves round trips: guesses, entries that overtake or join others, and scratch files (R41, R92-R94).

use bytes::Bytes;
use futures_util::future::join_all;
use pando_client::{AttributeChanges, Inode, SetTime};

use super::*;

const LEAVES: usize = 12;

fn leaf(number: usize) -> String {
    format!("{T}/tree/{number}/leaf")
}

/// Creates a tree below T, and lets a mount walk into its first branch.
async fn begin_walk(World { c, .. }: &World, mount: &Mount, before: impl Future<Output = ()>) {
    for number in 0..LEAVES {
        c.create_dir_all(leaf(number)).await.unwrap();
        c.write(format!("{}/file", leaf(number)), "old").await.unwrap();
    }
    before.await;
    for dir in [T, "/s/t/tree", "/s/t/tree/0"] {
        ok(mount, List(dir)).await;
    }
    sleep(CALL_TIME).await;
}

#[test]
fn r92_a_walk_finds_guessed_directories_and_a_change_recalls_them() {
    scenario(async |world @ World { a, c, .. }| {
        begin_walk(world, a, async {}).await;
        assert_eq!(local(a, List(&leaf(1))), "file");
        c.write(format!("{}/new", leaf(2)), "").await.unwrap();
        assert_eq!(ok(a, List(&leaf(2))).await, "file new");
    });
}

#[test]
fn r92_a_guess_leaves_the_exclusive_lease_of_another_mount_alone() {
    scenario(async |world @ World { a, b, .. }| {
        begin_walk(world, a, lease_exclusively(b, &leaf(1))).await;
        assert_eq!(local(a, List(&leaf(2))), "file");
        local(b, Put(&format!("{}/new", leaf(1)), ""));
        assert_eq!(ok(a, List(&leaf(1))).await, "file new");
    });
}

/// Runs calls one after the other. Returns the number of those that have waited for the cluster.
async fn count_waits(mount: &Mount, calls: impl Iterator<Item = Syscall<'_>>) -> usize {
    let mut waits = 0;
    for call in calls {
        let mut running = std::pin::pin!(ok(mount, call));
        if running.as_mut().now_or_never().is_none() {
            waits += 1;
            running.await;
            sleep(TICK * 10).await;
        }
    }
    waits
}

#[test]
fn r92_lookups_in_a_large_directory_get_pages_and_a_change_recalls_them() {
    scenario(async |World { a, b, c, .. }| {
        let paths = Vec::from_iter((0..1100).map(|number| numbered(T, number)));
        for path in &paths {
            ok(b, Put(path, "")).await;
        }
        let waits = count_waits(a, paths.iter().map(|path| Stat(path))).await;
        assert!(waits <= 12, "{waits} lookups have waited");
        let between = format!("{}x", paths[500]);
        fails(a, Stat(&between), Errno::ENOENT).await;
        c.rename(&paths[600], &between).await.unwrap();
        ok(a, Stat(&between)).await;
        fails(a, Stat(&paths[600]), Errno::ENOENT).await;
    });
}

#[test]
fn r69_sources_that_nobody_reads_leave_the_credit_to_the_files_beside_them() {
    scenario(async |World { cluster, b, .. }| {
        let paths = Vec::from_iter((0..MANY).map(|it| numbered(T, it) + if it % 6 == 0 { ".d" } else { ".c" }));
        for path in &paths {
            ok(b, Put(path, "x")).await;
        }
        let options = CacheOptions { bytes: 4 << 20, ..CacheOptions::default() };
        let make = Mount::start(cluster.machine("others"), options).await.unwrap();
        let waits = count_waits(&make, paths.iter().step_by(6).map(|path| Get(path))).await;
        assert!(waits <= 10, "{waits} reads have waited");
        make.unmount().await.unwrap();
    });
}

/// Removes the files of some leaves, as `rm -r` does, and lets the guesses get their answers.
async fn empty_leaves(mount: &Mount, numbers: std::ops::Range<usize>) {
    for number in numbers {
        for dir in [T, "/s/t/tree", &format!("{T}/tree/{number}"), &leaf(number)] {
            ok(mount, List(dir)).await;
        }
        ok(mount, Unlink(&format!("{}/file", leaf(number)))).await;
    }
    sleep(TICK * 20).await;
}

#[test]
fn r92_a_slow_removal_keeps_its_guessed_leases() {
    scenario(async |world @ World { a, .. }| {
        begin_walk(world, a, async {}).await;
        empty_leaves(a, 0..2).await;
        for number in 2..LEAVES {
            sleep(Duration::from_secs(4)).await;
            local(a, Unlink(&format!("{}/file", leaf(number))));
        }
    });
}

#[test]
fn r92_an_exclusive_lease_is_guessed_in_vain_only_once() {
    scenario(async |world @ World { a, .. }| {
        begin_walk(world, a, async {}).await;
        empty_leaves(a, 0..2).await;
        sleep(Duration::from_secs(8)).await;
        empty_leaves(a, 2..4).await;
        let last = format!("{}/file", leaf(5));
        let mut removal = std::pin::pin!(ok(a, Unlink(&last)));
        assert!(removal.as_mut().now_or_never().is_none(), "the lease was guessed again");
        removal.await;
    });
}

#[test]
fn r92_removals_guess_exclusive_leases_only_where_nobody_reads() {
    scenario(async |world @ World { a, b, .. }| {
        let read = format!("{}/file", leaf(4));
        begin_walk(world, a, cache_path(b, &read)).await;
        empty_leaves(a, 0..2).await;
        local(a, Unlink(&format!("{}/file", leaf(3))));
        assert_eq!(local(b, Stat(&read)), "1 3");
        ok(a, Unlink(&read)).await;
        fails(b, Stat(&read), Errno::ENOENT).await;
    });
}

/// Returns all attributes of a path, as a mount has them. Only the rank knows the time at which a late log has arrived (R165).
async fn attributes(mount: &Mount, path: &str) -> String {
    let found = mount.with_inode(path, async |inode| inode.metadata().await).await.unwrap().value;
    format!("{:?}", pando_proto::mds::Attr { received_at: 0, ..*found.as_proto() })
}

#[test]
fn r41_large_files_overtake_small_ones_also_across_a_failover() {
    scenario(async |world @ World { a, b, c, .. }| {
        lease_exclusively(a, T).await;
        // The first object write opens the connections to the OSDs.
        for call in [Put("/s/t/first", &large("o")), Sync] {
            ok(a, call).await;
        }
        join_all(OSDS.map(|osd| world.inject_between(Fault::Hold, "a", osd))).await;
        let files = Vec::from_iter(
            (0..7).map(|number| (numbered(T, number), if number % 2 == 0 { large("x") } else { "y".into() })),
        );
        for (path, content) in &files {
            local(a, Put(path, content));
            sleep(TICK).await;
        }
        sleep(CALL_TIME).await;
        // The next owner has to know the inode numbers that the log has left out.
        world.fail_over().await;
        let expected = attributes(a, T).await;
        join_all(OSDS.map(|osd| world.inject_between(Fault::Release, "a", osd))).await;
        ok(a, Sync).await;
        assert_eq!(attributes(b, T).await, expected);
        for (path, content) in &files {
            assert_eq!(c.read(path).await.unwrap(), content);
        }
    });
}

#[test]
fn r93_merged_changes_leave_the_attributes_of_the_copy() {
    scenario(async |World { a, b, .. }| {
        const FILE: &str = "/s/t/file";
        lease_exclusively(a, T).await;
        local(a, Put(FILE, "content"));
        let none = AttributeChanges::default();
        let changes = [
            AttributeChanges { mode: Some(0o4755), ..none },
            AttributeChanges { modified: SetTime::Now, ..none },
            AttributeChanges { uid: Some(7), ..none },
        ];
        for change in changes {
            sleep(TICK).await;
            a.with_inode(FILE, async |inode| inode.set_attributes(change, false).await).await.unwrap();
        }
        let expected = attributes(a, FILE).await;
        assert_eq!(attributes(b, FILE).await, expected);
    });
}

/// Creates a file in a directory, runs `between`, and removes the name.
async fn unlinked(dir: &Inode<'_>, between: impl Future<Output = ()>) -> pando_client::CachedFile {
    let (file, _) = dir.create(b"file", 0o600).await.unwrap();
    between.await;
    dir.remove_file(b"file").await.unwrap();
    file
}

#[test]
fn r94_writes_to_a_file_that_nobody_else_has_seen_need_no_request() {
    scenario(async |World { a, .. }| {
        lease_exclusively(a, T).await;
        let file = a.with_inode(T, async |dir| Ok(unlinked(&dir, async {}).await)).await.unwrap();
        file.write(Some(2), Bytes::from("first")).await.unwrap();
        file.write(None, Bytes::from("second")).now_or_never().unwrap().unwrap();
        assert_eq!(file.inode().metadata().now_or_never().unwrap().unwrap().value.len(), 13);
        assert_eq!(file.read_at(0, 99).now_or_never().unwrap().unwrap(), "\0\0firstsecond");
        file.inode().set_attributes(AttributeChanges { size: Some(5), ..Default::default() }, true).await.unwrap();
        file.write(Some(6), Bytes::from("third")).await.unwrap();
        assert_eq!(file.read_at(0, 99).await.unwrap(), "\0\0fir\0third");
        assert_eq!(file.uncached().await.unwrap().read_at(0, 99).await.unwrap(), "\0\0fir\0third");
    });
}

#[test]
fn r94_another_mount_that_has_the_file_open_sees_each_write() {
    scenario(async |World { a, b, .. }| {
        lease_exclusively(a, T).await;
        let opening = async {
            ok(b, Open(0, "/s/t/file")).await;
            lease_exclusively(a, T).await;
        };
        let file = a.with_inode(T, async |dir| Ok(unlinked(&dir, opening).await)).await.unwrap();
        file.write(None, Bytes::from("seen")).await.unwrap();
        assert_eq!(ok(b, Read(0)).await, "seen");
        ok(b, Close(0)).await;
    });
}
