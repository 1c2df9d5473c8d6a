//! The fetches for the readers of the core, whose records no cache holds. See [`pando_mds_core::excerpt`].

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::{try_join, try_join_all};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_mds_core::excerpt::{Excerpt, Scan};
use pando_mds_core::records::Key;
use pando_proto::{Error, Reason, ShardId};

use crate::backends::Records;

/// Keys in one call to the pool.
const MAX_KEYS: usize = 256;
/// Pages that one reader fetches at the same time.
const PARALLEL_PAGES: usize = 64;
/// So many inodes fit into one answer of the pool, whatever extended attributes they have.
const SAFE_KEYS: usize = 64;

/// Runs a reader of the core, and fetches the records that it misses, until it has a result.
pub(crate) async fn read_pool<T>(
    records: &dyn Records,
    mut read: impl FnMut(&mut Excerpt) -> Result<Option<T>, Error>,
) -> Result<T, Error> {
    let mut excerpt = Excerpt::default();
    loop {
        if let Some(found) = read(&mut excerpt)? {
            return Ok(found);
        }
        while let Some((keys, scans)) = excerpt.take_missing()? {
            fetch_round(records, &mut excerpt, keys, scans).await?;
        }
    }
}

async fn fetch_round(
    records: &dyn Records,
    excerpt: &mut Excerpt,
    keys: Vec<Key>,
    scans: Vec<Scan>,
) -> Result<(), Error> {
    let get = |keys: &[Key]| get_all(records, keys.to_vec());
    let getting = async {
        match get(&keys).await {
            Err(error) if error.reason == Reason::TooLarge => {
                stream::iter(keys.chunks(SAFE_KEYS)).then(get).try_concat().await
            }
            values => values,
        }
    };
    let calls = scans.iter().map(|it| records.scan(it.shard, it.start.clone(), it.end.clone(), it.limit));
    let (values, pages) =
        try_join(getting, stream::iter(calls).buffered(PARALLEL_PAGES).try_collect::<Vec<_>>()).await?;
    let count = values.len() + pages.iter().map(|(page, _)| page.len()).sum::<usize>();
    tracing::debug!(count, "fetched records");
    for (key, value) in keys.into_iter().zip(values) {
        excerpt.add_value(key, value);
    }
    for (scan, (page, next)) in scans.into_iter().zip(pages) {
        // A reader goes on after the last key of a page.
        if page.is_empty() && next.is_some() {
            return Err(Error::new(Reason::Internal, "the store has returned an empty page within a range"));
        }
        excerpt.add_page(scan, page, next.is_some());
    }
    Ok(())
}

/// Returns the values of keys in any shards, in the same order.
async fn get_all(records: &dyn Records, keys: Vec<Key>) -> Result<Vec<Option<Bytes>>, Error> {
    let mut by_shard = BTreeMap::<ShardId, Vec<(usize, Bytes)>>::new();
    let mut values = Vec::new();
    for key in keys {
        by_shard.entry(key.shard()).or_default().push((values.len(), key.encode()));
        values.push(None);
    }
    let calls = by_shard.iter().flat_map(|(shard, keys)| keys.chunks(MAX_KEYS).map(|keys| (*shard, keys)));
    let calls = calls.map(|(shard, keys)| records.get(shard, keys.iter().map(|(_, key)| key.clone()).collect()));
    let found = try_join_all(calls).await?.into_iter().flatten();
    for ((at, _), value) in by_shard.values().flatten().zip(found) {
        values[*at] = value;
    }
    Ok(values)
}
