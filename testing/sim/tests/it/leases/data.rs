//! Open files, data and attributes.

use futures_util::future::join_all;
use pando_client::{AttributeChanges, FileKind, SetTime, XattrMode};

use super::*;

/// Lets A open `x` without a request. The file must stay readable after B has deleted it.
async fn read_after_delete(world: &World, is_exclusive: bool, before: impl Future<Output = ()>) {
    let World { a, b, c, .. } = world;
    c.write(X, large("x")).await.unwrap();
    if is_exclusive {
        lease_exclusively(a, D).await;
    }
    cache_path(a, X).await;
    local(a, Open(0, X));
    before.await;
    ok(b, Unlink(X)).await;
    ok(b, Sync).await;
    // A purge would end within this time.
    sleep(CALL_TIME).await;
    assert!(ok(a, Read(0)).await == large("x"));
    ok(a, Close(0)).await;
}

#[test]
fn s10_a_file_that_was_opened_locally_outlives_its_name() {
    scenario(async |world| {
        read_after_delete(world, true, async {}).await;
        read_after_delete(world, false, async {}).await;
        // The purge must not need the end of the session.
        world.c.metadata(D).await.unwrap();
        world.cluster.verify(&world.c).await.unwrap();
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s10_the_file_also_outlives_a_broken_stream_a_move_and_a_failover() {
    scenario(async |world| {
        read_after_delete(world, false, world.inject(Fault::Reset, "a")).await;
        read_after_delete(world, true, world.move_to(2)).await;
        read_after_delete(world, false, world.fail_over()).await;
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r19_an_orphan_is_removed_if_its_session_ends_during_the_grace_period() {
    scenario(async |world @ World { c, .. }| {
        let reader = world.cluster.connect().await.unwrap();
        let _open = reader.open(X).await.unwrap();
        // The next owner waits for the reclaims of A.
        world.inject(Fault::Freeze, "a").await;
        world.move_to(2).await;
        sleep(CALL_TIME).await;
        c.remove_file(X).await.unwrap();
        reader.close().await.unwrap();
        sleep(CALL_TIME).await;
        world.inject(Fault::Thaw, "a").await;
    });
}

#[test]
fn s11_an_overwrite_with_the_old_size_and_mtime_changes_the_version() {
    scenario(async |World { a, b, c, .. }| {
        for (old, new) in [("old".to_owned(), "new".to_owned()), (large("o"), large("n"))] {
            c.write(X, &old).await.unwrap();
            cache_path(a, X).await;
            assert!(ok(a, Get(X)).await == old);
            let before = c.metadata(X).await.unwrap();
            for call in [Open(0, X), Write(0, Some(0), &new), Close(0)] {
                ok(b, call).await;
            }
            let restore = AttributeChanges { modified: SetTime::At(before.modified()), ..Default::default() };
            b.with_inode(X, async |x| x.set_attributes(restore, false).await).await.unwrap();
            assert!(!a.is_in_kernel(X) && ok(a, Get(X)).await == new);
            let after = a.with_inode(X, async |x| x.metadata().await).await.unwrap().value;
            assert!(after.modified() == before.modified() && after.version() > before.version());
        }
    });
}

/// Appends numbered records to `x`, with pauses. Returns the number of appends that did not wait.
async fn append(call: impl AsyncFn(Syscall<'_>) -> pando_client::Result<String>, name: &str, count: usize) -> usize {
    call(Open(0, X)).await.unwrap();
    let mut local_appends = 0;
    for number in 0..count {
        let began = Instant::now();
        call(Write(0, None, &format!(" {name}{number}"))).await.unwrap();
        local_appends += usize::from(began.elapsed().is_zero());
        sleep(TICK * (number % 3) as u32).await;
    }
    call(Close(0)).await.unwrap();
    local_appends
}

/// Lets A, B and C append so many records at the same time.
async fn append_together(World { a, b, c, .. }: &World, start: &str, counts: [usize; 3]) {
    c.write(X, start).await.unwrap();
    lease_exclusively(a, D).await;
    let plain = PlainClient::new(c.clone());
    let mounts = [(a, "a", counts[0]), (b, "b", counts[1])];
    let mounts = join_all(mounts.map(|(mount, name, count)| append(async |call| mount.call(call).await, name, count)));
    let (local_appends, _) = tokio::join!(mounts, append(async |call| plain.call(call).await, "c", counts[2]));
    assert!((1..counts[0]).contains(&local_appends[0]), "{local_appends:?}");
    let content = c.read_to_string(X).await.unwrap();
    assert_eq!(content.split(' ').next(), Some(start));
    for (name, count) in ["a", "b", "c"].into_iter().zip(counts) {
        let records: Vec<_> = content.split(' ').filter_map(|record| record.strip_prefix(name)).collect();
        assert_eq!(records, Vec::from_iter((0..count).map(|number| number.to_string())), "{name}");
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s12_two_mounts_append_to_a_file_that_outgrows_its_inode() {
    scenario(async |world| append_together(world, &"-".repeat(INLINE_BYTES - 600), [100, 100, 0]).await);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s27_three_clients_append_to_a_file_in_objects() {
    scenario(async |world| append_together(world, &large("-"), [40, 40, 20]).await);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s29_a_cache_that_is_smaller_than_the_tree_gives_the_same_answers() {
    scenario(async |world| {
        let options = CacheOptions { bytes: 16 << 10, ..CacheOptions::default() };
        let tiny = &Mount::start(world.cluster.machine("others"), options).await.unwrap();
        let dirs = Vec::from_iter((0..10).map(|number| numbered(T, number)));
        let files = Vec::from_iter(dirs.iter().flat_map(|dir| (0..5).map(|number| numbered(dir, number))));
        let content = |path: &str| path.repeat(if path.ends_with('0') { 500 } else { 20 });
        lease_exclusively(tiny, T).await;
        for dir in &dirs {
            ok(tiny, Mkdir(dir)).await;
        }
        for path in &files {
            ok(tiny, Put(path, &content(path))).await;
        }
        for path in &files {
            assert!(ok(tiny, Get(path)).await == content(path), "{path}");
        }
        let cached = files.iter().filter(|path| tiny.is_in_kernel(path)).count();
        assert!(cached < files.len(), "the mount has given no lease back");
        world.c.remove_dir_all(T).await.unwrap();
        join_all(files.iter().map(|path| fails(tiny, Stat(path), Errno::ENOENT))).await;
        tiny.unmount().await.unwrap();
    });
}

#[test]
fn s30_the_copy_and_the_rank_compute_the_same_attributes() {
    scenario(async |World { a, c, .. }| {
        let paths = ["/s/t/d", "/s/t/d/f", "/s/t/d/l", "/s/t/d/p", "/s/t/e", "/s/t/g", "/s/t/h", "/s/t/i", "/s/t/j", T];
        let ([d, f, l, _, e, g, h, i, j, _], data) = (paths, &large("x"));
        lease_exclusively(a, T).await;
        let setgid = AttributeChanges { mode: Some(0o2775), gid: Some(7), ..Default::default() };
        a.with_inode(T, async |dir| dir.set_attributes(setgid, false).await).await.unwrap();
        let names = [Mkdir(e), Rename(e, d), Mkdir(e), Put(f, "inline"), Symlink(l, "f"), Link(f, g), Put(h, data)];
        let sizes = [Truncate(h, 5000), Put(i, "spilled"), Truncate(i, 50_000), Put(j, "sparse"), Exchange(h, i)];
        let writes = [Open(0, j), Write(0, Some(90_000), data), Fsync(0), Write(0, None, "end"), Close(0)];
        for call in [&names[..], &sizes, &writes].concat() {
            ok(a, call).await;
            sleep(TICK).await;
        }
        a.with_inode(d, async |dir| dir.create_node(b"p", FileKind::Fifo, 0o600, 0).await).await.unwrap();
        a.with_inode(f, async |file| file.set_xattr(b"user.a", b"1", XattrMode::default()).await).await.unwrap();
        ok(a, Sync).await;
        // The spill was an ordinary request, and the end of its handle has changed the file again (R110).
        sleep(TICK * 250).await;
        ok(a, Stat(j)).await;
        let in_copy = paths.map(|path| a.with_inode(path, async |inode| inode.metadata().await).now_or_never());
        for (path, in_copy) in paths.into_iter().zip(in_copy) {
            assert_eq!(in_copy.expect(path).unwrap().value, c.symlink_metadata(path).await.unwrap(), "{path}");
        }
    });
}

/// Removes many large files in one of two ways. Returns the most purge records that existed at once.
async fn most_purges(world: &World, remove: impl AsyncFnOnce(&[String])) -> usize {
    let World { c, cluster, .. } = world;
    let paths: Vec<_> = (0..300).map(|number| format!("{D}/{number}")).collect();
    join_all(paths.iter().map(async |path| c.write(path, large("x")).await.unwrap())).await;
    let mut removing = std::pin::pin!(remove(&paths));
    let mut most = 0;
    loop {
        let has_ended = tokio::time::timeout(TICK, &mut removing).await.is_ok();
        most = most.max(cluster.count_purges(c).unwrap());
        if has_ended {
            return most;
        }
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r86_removals_leave_few_purges_for_a_takeover() {
    scenario(async |world @ World { a, c, .. }| {
        let by_requests = async |paths: &[String]| {
            for paths in paths.chunks(100) {
                join_all(paths.iter().map(async |path| c.remove_file(path).await.unwrap())).await;
            }
        };
        let by_log = async |paths: &[String]| {
            lease_exclusively(a, D).await;
            for path in paths {
                ok(a, Unlink(path)).await;
            }
            ok(a, Sync).await;
        };
        // 16 purges run, 16 are queued, and the records of others are being deleted.
        let most = [most_purges(world, by_requests).await, most_purges(world, by_log).await];
        assert!(most.iter().all(|most| (16..=64).contains(most)), "{most:?}");
    });
}
