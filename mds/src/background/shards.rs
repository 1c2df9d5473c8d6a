//! The loop over the pages of a range in all shards.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use pando_mds_core::sweep::Page;
use pando_metadata_pool::Pages;
use pando_proto::{Error, Reason, ShardId};
use tokio::time::{Instant, sleep, timeout};

use super::JobStatus;
use crate::deps::RankDeps;

/// Shards that are read at the same time, and records in one page.
const PARALLEL_SHARDS: usize = 4;
const PAGE_RECORDS: u32 = 256;
/// A shard whose page takes longer is left to the next pass, so that the others free their space.
const PAGE_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs calls to the pools, and gives up after the time for one page.
pub(crate) async fn within_page_time<T>(work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let late = |_| Err(Error::new(Reason::Unavailable, "a placement group does not answer"));
    timeout(PAGE_TIMEOUT, work).await.unwrap_or_else(late)
}

/// Passes each page of a range in all shards to `visit`. A shard that fails does not stop the others. Unless the work
/// `is_urgent`, it takes at most half of the time of a shard. The status gets each failure at once.
pub(crate) async fn for_each_page(
    deps: &RankDeps,
    status: &JobStatus,
    (start, end): (Bytes, Bytes),
    is_urgent: impl Fn() -> bool,
    visit: impl AsyncFn(ShardId, Page) -> Result<(), Error>,
) -> Result<(), Error> {
    let visit_shard = async |shard: ShardId| {
        let mut pages =
            Pages::new(start.clone(), |from| deps.backends.records.scan(shard, from, end.clone(), PAGE_RECORDS));
        while pages.has_more() {
            let began = Instant::now();
            let visiting = async { visit(shard, pages.next().await?.unwrap_or_default()).await };
            status.note(within_page_time(visiting).await)?;
            if pages.has_more() && !is_urgent() {
                sleep(began.elapsed()).await;
                status.note_progress();
            }
        }
        Ok(())
    };
    let shards = stream::iter(deps.map.current().used_shards()).map(visit_shard);
    shards.buffer_unordered(PARALLEL_SHARDS).fold(Ok(()), async |first, next| first.and(next)).await
}
