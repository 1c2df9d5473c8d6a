//! The bucket of the shared placement groups: each of them is one database there (R52).

#[cfg(feature = "s3")]
mod client;
#[cfg(feature = "s3")]
pub(crate) mod environment;
#[cfg(feature = "s3")]
mod refusal;
#[cfg(feature = "s3")]
mod s3;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use pando_cluster_map::{ClusterMap, SavedMap};
use pando_proto::mon::StoreReport;
use pando_proto::{Error, PgId, Reason, Result};
use pando_rpc::{Retry, Shutdown};
use tokio::time::Instant;

#[cfg(feature = "s3")]
pub use self::s3::S3Bucket;
use crate::Config;
use crate::engine::Engine;
use crate::pgs::Osd;

/// Time between two checks of a bucket that works. A check is one GET and one PUT.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Time between two reports, and between two checks of a bucket that does not work.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Open databases are closed when the bucket has answered no read for this time.
const OUTAGE_TIME: Duration = Duration::from_secs(5);
/// Time for which an OSD that starts repeats the requests that a server throttles.
const THROTTLED_START_TIME: Duration = Duration::from_secs(60);

/// A store that all OSDs reach.
pub trait Bucket: std::fmt::Debug + Send + Sync + 'static {
    /// Checks that the bucket belongs to this cluster and takes writes. Unless `is_in_use`, an empty bucket is claimed.
    ///
    /// Errors: the problem with its cure. The error is retryable unless an administrator has to change the setup.
    fn check(self: Arc<Self>, is_in_use: bool) -> BoxFuture<'static, Result<()>>;

    /// Checks only that the data of this cluster can be read.
    fn check_reads(self: Arc<Self>) -> BoxFuture<'static, Result<()>> {
        self.check(true)
    }

    /// Returns true if the bucket has just refused a write for its quota, or for lack of space.
    fn is_full(&self) -> bool {
        false
    }

    /// Opens the database of a placement group. From then on, all commits of engines that were opened earlier fail.
    /// Calls of the engine that wait for the bucket fail after `closed`. A missing database is created unless it `must_exist`.
    fn open(
        self: Arc<Self>,
        pg: PgId,
        must_exist: bool,
        compresses: bool,
        closed: Shutdown,
    ) -> BoxFuture<'static, Result<Arc<dyn Engine>>>;

    /// Replaces the copy of the cluster map that the OSD with this data directory keeps in the bucket (R58).
    fn save_map(self: Arc<Self>, uuid: [u8; 16], map: Bytes) -> BoxFuture<'static, Result<()>>;

    /// Returns the copies of the cluster map of all OSDs. The bucket may belong to any cluster.
    fn saved_maps(self: Arc<Self>) -> BoxFuture<'static, Result<Vec<Bytes>>>;

    /// Returns the numbers of GET requests, and of PUT and LIST requests.
    fn requests(&self) -> (u64, u64);
}

/// The bucket if it works, or else its problem.
pub(crate) type BucketState = Result<Arc<dyn Bucket>>;

/// Returns the state before the first check.
pub fn unchecked() -> BucketState {
    Err(Error::new(Reason::Unavailable, "this OSD has not checked the bucket yet: try again"))
}

fn connect(config: &Config, map: &ClusterMap) -> BucketState {
    connect_to(config, &map.stores.bucket, map.cluster_id)
}

/// Returns the newest cluster map that any OSD has saved in a bucket.
pub(crate) async fn newest_saved_map(config: &Config, url: &str) -> Result<Option<ClusterMap>> {
    let bucket = connect_to(config, url, [0; 16])?;
    let saved = despite_throttling(|| Arc::clone(&bucket).saved_maps()).await?;
    let maps: Vec<ClusterMap> = saved.into_iter().map(SavedMap::decode_map).collect::<Result<_, _>>()?;
    Ok(maps.into_iter().max_by_key(|map| map.epoch))
}

fn connect_to(config: &Config, url: &str, cluster_id: [u8; 16]) -> BucketState {
    config.bucket.clone().map_or_else(|| from_environment(url, cluster_id), Ok)
}

#[cfg(feature = "s3")]
fn from_environment(url: &str, cluster_id: [u8; 16]) -> BucketState {
    Ok(Arc::new(S3Bucket::from_env(url, cluster_id)?))
}

#[cfg(not(feature = "s3"))]
fn from_environment(url: &str, _: [u8; 16]) -> BucketState {
    Err(Error::new(Reason::Storage, format!("cannot use {url}: build this program with `--features s3`")))
}

/// Checks without a request that this program and its variables can describe a client for a bucket.
pub fn check_environment(url: &str) -> Result<()> {
    from_environment(url, [0; 16]).map(drop)
}

/// Checks the bucket before an OSD registers. An OSD that the map knows starts also during an outage.
pub(crate) async fn check_at_start(config: &Config, map: &ClusterMap, uuid: [u8; 16]) -> Result<()> {
    if !map.stores.metadata_in_bucket && !map.stores.data_in_bucket {
        return Ok(());
    }
    let bucket = connect(config, map)?;
    let check = || Arc::clone(&bucket).check(map.is_bucket_in_use());
    if map.osds.values().any(|osd| osd.uuid == uuid) {
        return check().await.or_else(|error| if error.is_retryable() { Ok(()) } else { Err(error) });
    }
    despite_throttling(check).await
}

async fn despite_throttling<T>(call: impl Fn() -> BoxFuture<'static, Result<T>>) -> Result<T> {
    let is_throttled = |error: &Error| {
        let is_throttled = error.reason == Reason::Overloaded;
        if is_throttled {
            tracing::warn!("{}", error.message);
        }
        is_throttled
    };
    Retry::every(REPORT_INTERVAL).for_time(THROTTLED_START_TIME).run(is_throttled, call).await
}

/// Returns true if open databases have to be closed after a failed check. `unreadable_since` keeps the state between
/// two checks.
async fn has_outage(bucket: &BucketState, unreadable_since: &mut Option<Instant>) -> bool {
    let began = Instant::now();
    match async { bucket.clone()?.check_reads().await }.await {
        Ok(()) => {
            *unreadable_since = None;
            false
        }
        Err(error) => !error.is_retryable() || unreadable_since.get_or_insert(began).elapsed() >= OUTAGE_TIME,
    }
}

/// Checks the bucket of the map regularly, and reports its state to the placement groups and the mons.
pub(crate) async fn watch(osd: &Osd) {
    let mut maps = osd.map.clone();
    let mut url = String::new();
    let mut bucket = unchecked();
    let mut next_check = Instant::now();
    let mut report = StoreReport::default();
    let mut changed_at = Instant::now();
    let mut unreadable_since = None;
    loop {
        let map = maps.current();
        if url != map.stores.bucket {
            url = map.stores.bucket.clone();
            next_check = Instant::now();
            report = StoreReport::default();
            bucket = if url.is_empty() { unchecked() } else { connect(&osd.config, &map) };
            drop(osd.bucket.send_replace(unchecked()));
            osd.has_bucket_outage.store(true, Relaxed);
        }
        if !url.is_empty() && Instant::now() >= next_check {
            let state = async { bucket.clone()?.check(map.is_bucket_in_use()).await.and(bucket.clone()) }.await;
            let problem = state.as_ref().err().map(|error| error.message.clone()).unwrap_or_default();
            if state.is_err() && problem != report.problem {
                tracing::warn!(osd = %osd.me, "{problem}");
            }
            next_check = Instant::now() + if state.is_ok() { CHECK_INTERVAL } else { REPORT_INTERVAL };
            if report.is_usable != state.is_ok() {
                changed_at = Instant::now();
            }
            report.is_usable = state.is_ok();
            report.problem = problem;
            if report.is_usable {
                unreadable_since = None;
                osd.has_bucket_outage.store(false, Relaxed);
            }
            drop(osd.bucket.send_replace(state));
            if !report.is_usable {
                osd.has_bucket_outage.store(has_outage(&bucket, &mut unreadable_since).await, Relaxed);
            }
        }
        osd.is_bucket_full.store(bucket.as_ref().is_ok_and(|bucket| bucket.is_full()), Relaxed);
        report.unchanged_seconds = changed_at.elapsed().as_secs();
        let (reads, writes) = bucket.as_ref().map_or((0, 0), |bucket| bucket.requests());
        let mut current = StoreReport { version: map.stores.version, reads, writes, ..report.clone() };
        if let Some(first) = osd.bucket_problems.iter().min_by_key(|entry| *entry.key()).filter(|_| report.is_usable) {
            current.problem = format!("PG {}: {}", first.key(), first.value());
        }
        osd.mon.report_store(current);
        tokio::select! {
            biased;
            _ = maps.changed() => {}
            () = tokio::time::sleep(REPORT_INTERVAL), if !url.is_empty() => {}
        }
    }
}
