//! Listings against a sorted map, and races of puts and deletes. `tests/` has the tests with real clients.

use std::collections::BTreeSet;
use std::path::Path;

use futures_util::future::join_all;
use pando_client::{Client, Digest};
use pando_local_cluster::{LocalCluster, Options};
use rand::prelude::*;

use super::{Bucket, Draft, Key, Query, Store};
use crate::error::{Code, Result};
use crate::headers::Headers;
use crate::memory::Memory;

async fn start() -> (LocalCluster, Bucket) {
    let options = Options { osds: 1, replicas: 1, metadata_pgs: 2, data_pgs: 2, ..Default::default() };
    let cluster = LocalCluster::start(options.memory()).await.unwrap();
    let client = Client::connect(&cluster.mon_addresses()).await.unwrap();
    let store = Store { root: Path::new("/").into(), memory: Memory::new(32 << 20) };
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
        let mut top = String::new();
        if seed % 4 == 3 {
            bucket.client.create_snapshot("/bucket", &format!("v{seed}")).await.unwrap();
            top = format!(".snapshots/v{seed}/");
        }
        for _ in 0..100 {
            check_listing(&bucket, &top, &keys, dice).await;
        }
        join_all(keys.iter().map(async |key| bucket.delete(Key(key), None).await.unwrap())).await;
        assert_eq!(bucket.head().await.unwrap().entries, 0);
    }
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
