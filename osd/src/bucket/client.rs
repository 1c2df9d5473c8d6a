//! Wrapper of an object store that counts requests, notices a quota, and removes the quotes of ETags for servers that need this.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use futures_util::stream::BoxStream;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, PutMode,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, UpdateVersion,
};
use parking_lot::Mutex;

/// Requests of a typical multipart upload: its start, two parts, and its end.
const MULTIPART_REQUESTS: u64 = 4;
/// A bucket counts as full for so long after a refusal. Checks and refused commits are repeated more often.
const FULL_TIME: Duration = Duration::from_secs(4);

#[derive(Debug, derive_more::Display)]
#[display("{store}")]
pub(super) struct Client {
    store: Arc<dyn ObjectStore>,
    /// The server accepts `If-Match` only without quotes, as Ceph 16.2 does.
    pub needs_bare_etags: AtomicBool,
    /// The number of GET and HEAD requests.
    pub reads: AtomicU64,
    /// The number of PUT and LIST requests, which have the same price.
    pub writes: AtomicU64,
    /// The last time at which the server refused a write for lack of space.
    full_at: Mutex<Option<Instant>>,
}

impl Client {
    pub fn new(store: Arc<dyn ObjectStore>) -> Self {
        Self { store, needs_bare_etags: false.into(), reads: 0.into(), writes: 0.into(), full_at: None.into() }
    }

    pub fn is_full(&self) -> bool {
        self.full_at.lock().is_some_and(|at| at.elapsed() < FULL_TIME)
    }

    fn count_writes(&self, requests: u64) -> &dyn ObjectStore {
        self.writes.fetch_add(requests, Relaxed);
        &*self.store
    }
}

#[tonic::async_trait]
impl ObjectStore for Client {
    async fn put_opts(&self, path: &Path, payload: PutPayload, mut options: PutOptions) -> Result<PutResult> {
        if let PutMode::Update(UpdateVersion { e_tag: Some(tag), .. }) = &mut options.mode
            && self.needs_bare_etags.load(Relaxed)
        {
            tag.retain(|character| character != '"');
        }
        let outcome = self.count_writes(1).put_opts(path, payload, options).await;
        if outcome.as_ref().is_err_and(super::refusal::is_full) {
            *self.full_at.lock() = Some(Instant::now());
        }
        outcome
    }

    async fn put_multipart_opts(&self, path: &Path, options: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        self.count_writes(MULTIPART_REQUESTS).put_multipart_opts(path, options).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.reads.fetch_add(1, Relaxed);
        self.store.get_opts(path, options).await
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.store.delete_stream(paths)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.count_writes(1).list(prefix)
    }

    fn list_with_offset(&self, prefix: Option<&Path>, offset: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        self.count_writes(1).list_with_offset(prefix, offset)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.count_writes(1).list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.count_writes(1).copy_opts(from, to, options).await
    }
}
