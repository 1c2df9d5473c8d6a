//! [`S3Bucket`]: a prefix in a bucket of an S3 server.
//!
//! | object | content |
//! |---|---|
//! | `cluster` | the id of the cluster that owns the prefix |
//! | `maps/<id of a data directory>` | the cluster map that an OSD has saved, for `pando-mon --recover` |
//! | `<cluster id>/<pool>.<pg>/` | the SlateDB database of a placement group |
//! | `<cluster id>/checks/` | objects with which the OSDs test the bucket |

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock, Once};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use object_store::path::Path;
use object_store::{Error as StoreError, ObjectStore, ObjectStoreExt as _, PutMode, PutResult, RetryConfig};
use pando_proto::ids::hex_id;
use pando_proto::{Error, PgId, Reason, Result};
use pando_rpc::Shutdown;
use tokio::runtime::Runtime;

use super::Bucket;
use super::client::Client;
use super::environment::Environment;
use super::refusal::explain;
use crate::engine::{Engine, SlateEngine};

const CHECK_TIMEOUT: Duration = Duration::from_secs(15);
/// Retries of one HTTP request. SlateDB repeats failed requests itself, without limit.
const MAX_RETRIES: usize = 3;

/// Threads for all requests and compactions of this process, which must not delay the heartbeats of an OSD.
static RUNTIME: LazyLock<std::io::Result<Runtime>> =
    LazyLock::new(|| tokio::runtime::Builder::new_multi_thread().thread_name("pando-bucket").enable_all().build());

/// The log describes the variables once for all OSDs of this process.
static DESCRIBED: Once = Once::new();

/// A prefix in a bucket of an S3 server.
#[derive(Debug)]
pub struct S3Bucket {
    url: String,
    client: Arc<Client>,
    /// The id of the cluster in hexadecimal digits.
    cluster: String,
    /// The server has passed the test of conditional writes.
    obeys_conditions: AtomicBool,
}

/// Returns the bucket and the prefix of a URL.
fn split(url: &str) -> (&str, &str) {
    let rest = url.trim_start_matches("s3://");
    rest.split_once('/').unwrap_or((rest, ""))
}

impl S3Bucket {
    /// Creates a client with the endpoint and the keys in the variables `AWS_*`.
    pub(super) fn from_env(url: &str, cluster_id: [u8; 16]) -> Result<Self> {
        // The error means that the process has a provider already.
        #[allow(deprecated, reason = "aws-lc, which has post-quantum algorithms, adds minutes to a build")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let retry = RetryConfig { max_retries: MAX_RETRIES, ..RetryConfig::default() };
        let invalid = |cause: String| Error::new(Reason::Storage, format!("cannot use {url}: {cause}"));
        let variables =
            std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let environment = Environment::read(variables).map_err(invalid)?;
        DESCRIBED.call_once(|| {
            tracing::info!("the keys for {url} come from {}", environment.key_source());
            for warning in &environment.warnings {
                tracing::warn!("{warning}");
            }
        });
        // Only an endpoint that the administrator has named can begin with `http://`.
        let built = environment.builder.with_bucket_name(split(url).0).with_allow_http(true).with_retry(retry).build();
        let store = built.map_err(|error| invalid(format!("{error}: check the variables AWS_*")))?;
        Ok(Self::new(Arc::new(store), url, cluster_id))
    }

    /// Uses the prefix of `url` in a given store.
    pub fn new(store: Arc<dyn ObjectStore>, url: &str, cluster_id: [u8; 16]) -> Self {
        let cluster = hex_id(&cluster_id);
        Self { url: url.to_owned(), client: Arc::new(Client::new(store)), cluster, obeys_conditions: false.into() }
    }

    fn own_path(&self, name: &str) -> Path {
        Path::from(format!("{}/{}/{name}", split(&self.url).1, self.cluster))
    }

    /// The folder of the saved maps. A recovery finds it without the id of the cluster.
    fn maps_folder(&self) -> String {
        format!("{}/maps", split(&self.url).1)
    }

    async fn read_maps(&self) -> Result<Vec<Bytes>, StoreError> {
        let mut maps = Vec::new();
        for object in self.client.list_with_delimiter(Some(&Path::from(self.maps_folder()))).await?.objects {
            maps.push(self.client.get(&object.location).await?.bytes().await?);
        }
        Ok(maps)
    }

    /// Writes an object. `None` means that the server has refused the condition.
    async fn put(&self, path: &Path, content: &str, mode: PutMode) -> Result<Option<PutResult>> {
        match self.client.put_opts(path, content.to_owned().into(), mode.into()).await {
            Err(StoreError::AlreadyExists { .. } | StoreError::Precondition { .. }) => {}
            written => return written.map(Some).map_err(explain),
        }
        // The server may have stored an earlier attempt, and have answered it with an error.
        let stored = self.client.get(path).await.map_err(explain)?;
        let result = PutResult {
            e_tag: stored.meta.e_tag.clone(),
            version: stored.meta.version.clone(),
            extensions: Default::default(),
        };
        Ok((stored.bytes().await.map_err(explain)? == content).then_some(result))
    }

    async fn run_checks(&self, is_in_use: bool) -> Result<()> {
        if self.obeys_conditions.load(Relaxed) {
            self.put(&self.own_path("checks/write"), "", PutMode::Overwrite).await?;
        } else {
            // Some servers create a missing bucket at the first write, which would hide a typing error.
            self.client.list_with_delimiter(Some(&self.own_path("checks"))).await.map_err(explain)?;
            let path = self.own_path(&format!("checks/{}", uuid::Uuid::new_v4()));
            let obeys_conditions = self.test_conditions(&path).await?;
            self.client.delete(&path).await.map_err(explain)?;
            if !obeys_conditions {
                let message = "the server ignores conditional writes, so two OSDs could overwrite each other: use a server \
                               with If-None-Match and If-Match";
                return Err(Error::new(Reason::Storage, message));
            }
            self.obeys_conditions.store(true, Relaxed);
        }
        self.check_owner(is_in_use).await
    }

    /// Runs a check with a time limit, and adds the URL to its error.
    async fn limit(&self, check: impl Future<Output = Result<()>>) -> Result<()> {
        let silent =
            |_| Err(Error::new(Reason::Unavailable, "the server does not answer: check it and the variables AWS_*"));
        let checked = tokio::time::timeout(CHECK_TIMEOUT, check).await.unwrap_or_else(silent);
        checked.map_err(|error| Error::new(error.reason, format!("cannot use {}: {}", self.url, error.message)))
    }

    /// Returns true if the server accepts writes whose condition holds, and refuses the others.
    async fn test_conditions(&self, path: &Path) -> Result<bool> {
        let Some(first) = self.put(path, "1", PutMode::Create).await? else { return Ok(false) };
        if self.put(path, "2", PutMode::Create).await?.is_some() {
            return Ok(false);
        }
        for is_bare in [false, true] {
            self.client.needs_bare_etags.store(is_bare, Relaxed);
            if self.put(path, "3", PutMode::Update(first.clone().into())).await?.is_some() {
                return Ok(self.put(path, "4", PutMode::Update(first.into())).await?.is_none());
            }
        }
        Ok(false)
    }

    async fn check_owner(&self, is_in_use: bool) -> Result<()> {
        let path = Path::from(format!("{}/cluster", split(&self.url).1));
        if !is_in_use {
            self.put(&path, &self.cluster, PutMode::Create).await?;
        }
        let message = match self.client.get_range(&path, 0..self.cluster.len() as u64).await {
            Ok(owner) if owner == self.cluster => return Ok(()),
            Ok(owner) => format!(
                "the prefix belongs to cluster {}, and this is cluster {}: use another prefix",
                owner.escape_ascii(),
                self.cluster
            ),
            Err(StoreError::NotFound { .. }) => {
                "the data of this cluster are not there: check $AWS_ENDPOINT, or restore the bucket".to_owned()
            }
            Err(error) => return Err(explain(error)),
        };
        Err(Error::new(Reason::WrongCluster, message))
    }
}

impl Bucket for S3Bucket {
    fn check(self: Arc<Self>, is_in_use: bool) -> BoxFuture<'static, Result<()>> {
        spawn(async move { self.limit(self.run_checks(is_in_use)).await })
    }

    fn check_reads(self: Arc<Self>) -> BoxFuture<'static, Result<()>> {
        spawn(async move { self.limit(self.check_owner(true)).await })
    }

    fn is_full(&self) -> bool {
        self.client.is_full()
    }

    fn open(
        self: Arc<Self>,
        pg: PgId,
        must_exist: bool,
        compresses: bool,
        closed: Shutdown,
    ) -> BoxFuture<'static, Result<Arc<dyn Engine>>> {
        spawn(async move {
            let path = self.own_path(&format!("{}.{}", pg.pool.0, pg.index));
            if must_exist
                && self.client.list_with_delimiter(Some(&path)).await.map_err(explain)?.common_prefixes.is_empty()
            {
                let message = format!("the bucket lacks {path}: give all OSDs the same $AWS_ENDPOINT, or restore it");
                return Err(Error::new(Reason::Storage, message));
            }
            let opened = SlateEngine::open(self.client.clone(), path, compresses, closed).await;
            Ok(Arc::new(opened.map_err(|error| Error::new(Reason::Storage, error.to_string()))?) as Arc<dyn Engine>)
        })
    }

    fn save_map(self: Arc<Self>, uuid: [u8; 16], map: Bytes) -> BoxFuture<'static, Result<()>> {
        spawn(async move {
            let path = Path::from(format!("{}/{}", self.maps_folder(), hex_id(&uuid)));
            self.client.put(&path, map.into()).await.map(drop).map_err(explain)
        })
    }

    fn saved_maps(self: Arc<Self>) -> BoxFuture<'static, Result<Vec<Bytes>>> {
        spawn(async move {
            let maps = self.read_maps().await.map_err(explain);
            maps.map_err(|error| Error::new(error.reason, format!("cannot use {}: {}", self.url, error.message)))
        })
    }

    fn requests(&self) -> (u64, u64) {
        (self.client.reads.load(Relaxed), self.client.writes.load(Relaxed))
    }
}

/// Runs a call on the threads of the bucket. The call goes on if the result is dropped.
fn spawn<T: Send + 'static>(call: impl Future<Output = Result<T>> + Send + 'static) -> BoxFuture<'static, Result<T>> {
    let failed = |cause: String| Error::new(Reason::Internal, format!("a call to the bucket failed: {cause}"));
    Box::pin(async move {
        let runtime = RUNTIME.as_ref().map_err(|error| failed(error.to_string()))?;
        runtime.spawn(call).await.map_err(|error| failed(error.to_string()))?
    })
}
