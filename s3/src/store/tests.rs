//! Listings against a sorted map, and races of puts and deletes. `tests/` has the tests with real clients.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use pando_client::{Client, Digest, Ino, PutOptions, ReplaceOptions};
use pando_cluster_map::mirrors::{EndId, Mark, MarkKind, MirrorId};
use pando_local_cluster::{LocalCluster, Options};
use rand::prelude::*;

use super::uploads::empty_part;
use super::{Bucket, Draft, IMPLICIT, Key, Query, Store, Sweep};
use crate::error::{Code, Result};
use crate::headers::Headers;
use crate::memory::Memory;

async fn start() -> (LocalCluster, Bucket) {
    let options = Options { osds: 1, replicas: 1, metadata_pgs: 2, data_pgs: 2, ..Default::default() };
    let cluster = LocalCluster::start(options.memory()).await.unwrap();
    let client = Client::builder(cluster.mon_addresses()).root_user().connect().await.unwrap();
    let store = Store::new(Path::new("/"), Memory::new(32 << 20));
    let bucket = store.buckets_of(&client).unwrap().get("bucket").unwrap();
    bucket.create().await.unwrap();
    (cluster, bucket)
}

async fn put(bucket: &Bucket, key: &str) -> Result<()> {
    bucket.put(Key::to_write(key)?, Draft::default(), (Digest::new(1, 0), &Headers::default()), None).await.map(drop)
}

fn text(dice: &mut StdRng, most: usize) -> String {
    (0..dice.random_range(0..=most))
        .map(|_| *["a", "a", "a", "/", "/", ".", "-", "0", "é"].choose(dice).unwrap())
        .collect()
}

async fn check_listing(bucket: &Bucket, top: &str, keys: &BTreeSet<String>, dice: &mut StdRng) {
    let prefix = &format!("{top}{}", text(dice, 2));
    let delimiter = *["", "", "/", "/", "a", ".", "a/", "/a"].choose(dice).unwrap();
    let mut after = if dice.random() { format!("{top}{}", text(dice, 4)) } else { String::new() };
    let listed_as =
        |key: String| match key.strip_prefix(prefix)?.split_once(delimiter).filter(|_| !delimiter.is_empty()) {
            Some((start, _)) => Some((format!("{prefix}{start}{delimiter}"), false)),
            None => Some((key, true)),
        };
    let expected =
        BTreeSet::from_iter(keys.iter().filter_map(|key| listed_as(format!("{top}{key}"))).filter(|it| it.0 > after));
    let limit = *[1, 2, 5, 1000].choose(dice).unwrap();
    let expected = Vec::from_iter(expected);
    for wanted in expected.chunks(limit).chain([&[][..]]) {
        let query = Query { prefix, delimiter, after: &after };
        let page =
            Vec::from_iter(bucket.list(&query, limit).await.unwrap().into_iter().map(|it| (it.key, it.attr.is_some())));
        assert_eq!(page, wanted, "{query:?} in {keys:?}");
        after = page.last().cloned().unwrap_or_default().0;
    }
}

#[tokio::test]
async fn r149_listings_equal_a_sorted_map_and_deletes_leave_nothing() {
    let (_cluster, bucket) = start().await;
    for seed in 0..8 {
        let dice = &mut StdRng::seed_from_u64(seed);
        let mut keys = BTreeSet::<String>::new();
        for _ in 0..150 {
            let key = text(dice, 6);
            let is_below = |one: &str, other: &str| one.starts_with(&format!("{other}/"));
            let has_conflict = keys.iter().any(|other| is_below(other, &key) || is_below(&key, other));
            match put(&bucket, &key).await.map_err(|error| error.code) {
                Ok(()) if !has_conflict => drop(keys.insert(key)),
                Err(Code::KeyConflict) if has_conflict => {}
                outcome => assert_eq!(outcome, Err(Code::InvalidArgument), "{key} in {keys:?}"),
            }
            if let Some(gone) = keys.iter().choose(dice).filter(|_| dice.random_bool(0.15)).cloned() {
                bucket.delete(Key(&gone), None).await.unwrap();
                keys.remove(&gone);
            }
        }
        // Directories without keys, as a mount makes them, change no listing.
        for _ in 0..if seed % 2 == 0 { 0 } else { 12 } {
            let dir = text(dice, 6);
            if Key::to_write(&dir).is_ok() {
                let _in_conflict = bucket.client.create_dir_all(bucket.path(&dir)).await;
            }
        }
        let mut top = String::new();
        if seed % 4 == 3 {
            bucket.client.create_snapshot("/bucket", &format!("v{seed}")).await.unwrap();
            top = format!(".snapshots/v{seed}/");
        }
        for _ in 0..100 {
            check_listing(&bucket, &top, &keys, dice).await;
        }
        join_all(keys.iter().map(async |key| bucket.delete(Key(key), None).await.unwrap())).await;
        if seed % 2 == 1 {
            for name in bucket.read_page("", Default::default()).await.unwrap().entries {
                let key = str::from_utf8(&name.name).unwrap();
                put(&bucket, key).await.unwrap();
                bucket.delete(Key(key), None).await.unwrap();
            }
        }
        assert_eq!(bucket.head().await.unwrap().entries, 0);
    }
}

#[tokio::test]
async fn r149_the_search_for_a_key_below_a_prefix_is_bounded() {
    let (_cluster, bucket) = start().await;
    for (top, count) in [("few", 3), ("many", 20)] {
        for number in 0..count {
            bucket.client.create_dir_all(format!("/bucket/{top}/{number}/empty")).await.unwrap();
        }
    }
    let listed = bucket.list(&Query { delimiter: "/", ..Query::default() }, 10).await.unwrap();
    assert_eq!(Vec::from_iter(listed.into_iter().map(|it| it.key)), ["many/"]);
}

#[tokio::test]
async fn r149_a_delete_that_empties_a_directory_loses_no_put() {
    let (_cluster, bucket) = start().await;
    let work = async |caller: u64| {
        let dice = &mut StdRng::seed_from_u64(caller);
        for _ in 0..150 {
            let key = &format!(
                "{}/{caller}{}",
                ["a", "a/b", "a/b/c", "d/e"].choose(dice).unwrap(),
                ["", "/"].choose(dice).unwrap()
            );
            put(&bucket, key).await.unwrap();
            bucket.find(Key(key)).await.unwrap();
            bucket.delete(Key(key), None).await.unwrap();
        }
    };
    join_all((0..4).map(work)).await;
    assert_eq!(bucket.head().await.unwrap().entries, 0);
}

/// Leaves the temporary file of a replacement beside each key, in a session that has not ended.
async fn begin_replacements(cluster: &LocalCluster, bucket: &Bucket, keys: &[&str]) -> Client {
    let writer = Client::builder(cluster.mon_addresses()).root_user().connect().await.unwrap();
    for path in keys.iter().map(|key| bucket.path(key)) {
        writer.create_dir_all(path.parent().unwrap()).await.unwrap();
        std::mem::forget(writer.begin_replacement(path, ReplaceOptions::default()).await.unwrap());
    }
    writer
}

async fn sweep(bucket: &Bucket) {
    let buckets = bucket.store.buckets_of(&bucket.client).unwrap();
    Sweep::new(&bucket.store, Duration::ZERO).run_as(&buckets).await.unwrap();
}

#[tokio::test]
async fn r149_the_later_keys_of_a_sweep_visit_only_the_buckets_that_had_something() {
    let (_cluster, with_upload) = start().await;
    let root = with_upload.store.buckets_of(&with_upload.client).unwrap();
    let stranger = with_upload.store.buckets_of(&with_upload.client.as_user(9, 9, [])).unwrap();
    let clean = root.get("clean").unwrap();
    clean.create().await.unwrap();
    for bucket in [&with_upload, &clean] {
        bucket.client.set_permissions(&bucket.dir, 0o755).await.unwrap();
    }
    with_upload.begin_upload(Key("f"), Headers::default()).await.unwrap();

    let mut sweep = Sweep::new(&root.store, Duration::ZERO);
    sweep.run_as(&stranger).await.unwrap();
    assert_eq!(with_upload.head().await.unwrap().entries, 1);
    clean.begin_upload(Key("f"), Headers::default()).await.unwrap();
    sweep.run_as(&root).await.unwrap();
    assert_eq!((with_upload.head().await.unwrap().entries, clean.head().await.unwrap().entries), (0, 1));
}

#[tokio::test]
async fn r149_a_sweep_removes_the_temporary_files_of_ended_sessions() {
    let (cluster, bucket) = start().await;
    bucket.client.write(bucket.path(".pando-put-1"), "of a user").await.unwrap();
    let writer = begin_replacements(&cluster, &bucket, &["f", "listed/f", "uploaded/f"]).await;
    let entries_after_a_sweep = async || {
        bucket.list(&Query { prefix: "listed/", ..Query::default() }, 10).await.unwrap();
        bucket.begin_upload(Key("uploaded/f"), Headers::default()).await.unwrap();
        sweep(&bucket).await;
        join_all(["", "listed", "uploaded"].map(async |dir| bucket.stat(dir).await.unwrap().unwrap().entries)).await
    };
    assert_eq!(entries_after_a_sweep().await, [4, 1, 1]);
    writer.close().await.unwrap();
    assert_eq!(entries_after_a_sweep().await, [3, 0, 0]);
    assert!(bucket.stat(".pando-put-1").await.unwrap().is_some());
}

#[tokio::test]
async fn r149_no_sweep_changes_the_target_of_a_mirror_before_its_promotion() {
    let (cluster, first) = start().await;
    let client = &first.client;
    // The target lies above the buckets, is their root, is a bucket, or lies in one.
    for (top, below) in [("/0", ""), ("/1", "/root"), ("/2", "/root/bucket"), ("/3", "/root/bucket/d")] {
        let store = Store::new(&Path::new(top).join("root"), first.store.memory.clone());
        let bucket = store.buckets_of(client).unwrap().get("bucket").unwrap();
        begin_replacements(&cluster, &bucket, &["d/f"]).await.close().await.unwrap();
        let upload = bucket.begin_upload(Key("f"), Headers::default()).await.unwrap();
        let target = format!("{top}{below}");
        let own = client.map().end_id(Ino(client.metadata(&target).await.unwrap().ino()));
        let id = MirrorId { source: EndId(!own.0), target: own };

        for kind in [MarkKind::State, MarkKind::Promoting, MarkKind::Promoted] {
            client.create_snapshot(&target, &Mark { kind, id, millis: 1, losses: [0, 0] }.to_string()).await.unwrap();
            bucket.list(&Query::default(), 10).await.unwrap();
            sweep(&bucket).await;
            let is_target = kind != MarkKind::Promoted;
            assert_eq!(bucket.stat("d").await.unwrap().unwrap().entries, u64::from(is_target), "{target} {kind:?}");
            let has_upload = bucket.upload(Key("f"), &upload).await.is_ok();
            assert_eq!(has_upload, is_target && bucket.dir.starts_with(&target), "{target} {kind:?}");
        }
    }
}

#[tokio::test]
async fn r149_the_empty_parents_that_release_0_5_has_left_do_no_harm() {
    let (_cluster, bucket) = start().await;
    let implicit = PutOptions::default().digest(IMPLICIT);
    for dir in ["a", "a/b", "c", "c/d"] {
        bucket.client.put_dir(bucket.path(dir), &implicit).await.unwrap();
    }
    assert!(bucket.list(&Query { delimiter: "/", ..Query::default() }, 10).await.unwrap().is_empty());
    put(&bucket, "a").await.unwrap();
    bucket.delete(Key("a"), None).await.unwrap();
    bucket.remove().await.unwrap();
}

#[tokio::test]
async fn r149_a_delete_keeps_a_parent_with_permissions_of_its_own() {
    let (_cluster, bucket) = start().await;
    put(&bucket, "private/a/f").await.unwrap();
    bucket.client.set_permissions(bucket.path("private"), 0o700).await.unwrap();
    bucket.delete(Key("private/a/f"), None).await.unwrap();
    assert_eq!(bucket.stat("private").await.unwrap().map(|it| (it.mode, it.entries)), Some((0o700, 0)));
}

#[tokio::test]
async fn r150_the_removal_of_a_part_empties_no_file_that_has_taken_its_name() {
    let (_cluster, bucket) = start().await;
    let client = &bucket.client;
    put(&bucket, "upload/part").await.unwrap();
    let listed = bucket.stat("upload/part").await.unwrap().unwrap();
    client.write(bucket.path("other"), "bytes").await.unwrap();
    client.rename(bucket.path("other"), bucket.path("upload/part")).await.unwrap();
    empty_part(&client.open_dir(bucket.path("upload")).await.unwrap(), "part", &listed).await;
    assert_eq!(client.read(bucket.path("upload/part")).await.unwrap(), "bytes");
}

#[tokio::test]
async fn r149_a_listing_leaves_out_a_temporary_file() {
    let (_cluster, bucket) = start().await;
    let _replacement = bucket.client.begin_replacement(bucket.path("f"), ReplaceOptions::default()).await.unwrap();
    assert_eq!(bucket.head().await.unwrap().entries, 1);
    assert!(bucket.list(&Query::default(), 10).await.unwrap().is_empty());
}
