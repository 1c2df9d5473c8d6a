//! Buckets, objects and uploads as directories and files (R149).

mod buckets;
mod draft;
mod empty_trees;
mod lifecycle;
mod listing;
mod names;
mod parts;
mod reads;
mod slots;
mod sweep;
mod task_locks;
mod temporaries;
#[cfg(test)]
mod tests;
mod uploads;
mod writes;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use lru::LruCache;
use pando_client::internal::{Node, NoneIf, RemovalPurpose, removing_for};
use pando_client::{Client, Digest, Errno};
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{Attr, FileKind, ReaddirRequest, ReaddirResponse};
use parking_lot::Mutex;

pub(crate) use self::buckets::Buckets;
pub(crate) use self::draft::{Draft, WRITE_PIECE_BYTES};
pub(crate) use self::listing::{Listed, Query};
pub(crate) use self::names::{BUCKET_NAME_RULE, Key, is_bucket_name};
pub(crate) use self::parts::{MAX_PARTS, Part, changed_part};
pub(crate) use self::reads::{Content, Object};
pub(crate) use self::slots::SharedFile;
pub(crate) use self::sweep::Sweep;
use self::task_locks::{TaskLock, TaskLocks};
use self::temporaries::Sightings;
pub(crate) use self::uploads::Upload;
use crate::error::{Code, Error, Result, if_present};
use crate::memory::Memory;

/// The digest of a directory that exists only for the keys below it.
const IMPLICIT: Digest = Digest::IMPLICIT;
/// So often a call begins again while others change its key or its directories.
pub(crate) const MAX_ATTEMPTS: usize = 100;
/// The mask of access(2).
const MAY_READ_AND_SEARCH: u32 = 5;

/// The things that all users of a gateway share.
#[derive(Clone)]
pub(crate) struct Store {
    pub root: Arc<Path>,
    pub memory: Memory,
    sightings: Sightings,
    locks: TaskLocks,
    hashes: Hashes,
}

/// The knowledge from reading a file that has no digest.
#[derive(Clone, Copy)]
pub(crate) struct Hashed {
    pub md5: Digest,
    /// The digest of the content if it is uploaded in the way that its headers name, in parts or whole.
    pub stamp: Digest,
}

/// The hashes of files from mounts, by the tags and ctimes of these files.
type Hashes = Arc<Mutex<LruCache<(u128, i64), Hashed>>>;
const MAX_HASHES: NonZeroUsize = NonZeroUsize::new(1 << 16).unwrap();

impl Store {
    pub fn new(root: &Path, memory: Memory) -> Self {
        let hashes = Arc::new(Mutex::new(LruCache::sparse(MAX_HASHES)));
        Self { root: root.into(), memory, sightings: Sightings::default(), locks: TaskLocks::default(), hashes }
    }

    pub fn buckets_of(&self, client: &Client) -> Result<Buckets> {
        let client = removing_for(client.refusing_symlinks()?, RemovalPurpose::ForOthers);
        Ok(Buckets { client, store: self.clone() })
    }
}

/// A bucket as one user sees it. It may not exist.
#[derive(Clone)]
pub(crate) struct Bucket {
    client: Client,
    dir: PathBuf,
    pub store: Store,
}

/// Returns true for a directory that a client has put as the key `name/`.
fn is_directory_object(attr: &Attr) -> bool {
    attr.kind() == FileKind::Directory && attr.digest.is_some_and(|digest| digest != IMPLICIT)
}

/// Returns the name after which the next page begins, unless this page is the last.
fn next_after(page: &ReaddirResponse) -> Option<Bytes> {
    page.entries.last().filter(|_| !page.end).map(|last| last.name.clone())
}

fn now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

fn wrong_answer() -> Error {
    Code::InternalError.because("a rank has given an impossible answer: see its log")
}

impl Bucket {
    /// Returns the bucket for removals that no client has asked for. A restore leaves those in the trash (R116).
    fn for_cleanup(&self) -> Self {
        Self { client: removing_for(self.client.clone(), RemovalPurpose::Cleanup), ..self.clone() }
    }

    /// Returns the path of a checked key, or of a name of the gateway.
    fn path(&self, key: &str) -> PathBuf {
        if key.is_empty() { self.dir.clone() } else { self.dir.join(key.trim_matches('/')) }
    }

    /// Returns the hash of a file, if the gateway has read this content before.
    pub fn known_hash(&self, file: &Attr) -> Option<Hashed> {
        self.store.hashes.lock().get(&(file.tag().bits(), file.ctime)).copied()
    }

    /// Returns the lock for long work on a key, for which a repeated request waits.
    pub fn lock_of(&self, key: &str) -> Arc<TaskLock> {
        self.store.locks.lock_of(self.path(key))
    }

    pub fn note_hash(&self, file: &Attr, hashed: Hashed) {
        self.store.hashes.lock().put((file.tag().bits(), file.ctime), hashed);
    }

    async fn stat(&self, key: &str) -> Result<Option<Attr>> {
        Ok(if_present(self.client.symlink_metadata(self.path(key)).await)?.map(|found| *found.as_proto()))
    }

    /// Returns true if the user may read and search a directory.
    async fn may_enter(&self, dir: &str) -> Result<bool> {
        let checked = self.client.access(self.path(dir), MAY_READ_AND_SEARCH).await;
        Ok(if_present(checked.none_if(&[Errno::EACCES]))?.flatten().is_some())
    }

    /// Returns the attributes of the bucket's directory.
    pub async fn head(&self) -> Result<Attr> {
        let found = self.stat("").await?.filter(|attr| attr.kind() == FileKind::Directory);
        found.ok_or_else(|| Code::NoSuchBucket.because("the bucket does not exist"))
    }

    /// Returns the error for a key or an upload that is missing, perhaps together with its bucket.
    async fn missing(&self, code: Code) -> Error {
        match self.head().await {
            Err(error) if error.code == Code::NoSuchBucket => error,
            _ if code == Code::NoSuchKey => code.because("the key does not exist"),
            _ => code.because("the upload does not exist: it was completed or aborted, or it has expired"),
        }
    }

    /// Reads a page of a directory, with attributes.
    async fn read_page(&self, dir: &str, request: ReaddirRequest) -> Result<ReaddirResponse> {
        self.send_readdir(dir, ReaddirRequest { want_attrs: true, ..request }).await
    }

    async fn send_readdir(&self, dir: &str, request: ReaddirRequest) -> Result<ReaddirResponse> {
        Self::page_of(&Node::at(&self.client, &self.path(dir))?, request).await
    }

    /// Reads a page of a directory. A missing directory is empty.
    async fn page_of(place: &Node, request: ReaddirRequest) -> Result<ReaddirResponse> {
        let (caller, target) = place.caller_and_target();
        let request = ReaddirRequest { caller, target: Some(target), ..request };
        match if_present(place.request(Op::Readdir(request)).await)? {
            Some(Answer::Readdir(page)) if page.end || !page.entries.is_empty() => Ok(page),
            Some(_) => Err(wrong_answer()),
            None => Ok(ReaddirResponse { end: true, ..Default::default() }),
        }
    }
}
