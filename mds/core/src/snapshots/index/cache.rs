//! The heads, pages and shared bodies that a rank has read last. They never change, so all its clones share them.

use bytes::Bytes;
use lru::LruCache;
use pando_proto::{Ino, ShardId};
use rustc_hash::FxBuildHasher;

use crate::Namespace;
use crate::records::Key;

/// Memory of a record beside its value.
const RECORD_BYTES: usize = 160;

/// A body that clones share. Its key alone may get another content after the end of the snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SharedBody {
    snapshot: u32,
    shard: ShardId,
    ino: Ino,
    vintage: u32,
}

impl Namespace {
    /// Returns the body with this key, if a file in memory shares it with a snapshot.
    pub fn shared_body(&self, key: &Key) -> Option<SharedBody> {
        let Key::KeptBody { file, shard, ino, vintage } = *key else { return None };
        let inode = self.cache.peek_inode(file).filter(|inode| Key::body_of(file, inode) == *key)?;
        let snapshot = inode.origin.as_ref().map(|origin| origin.snapshot).filter(|number| *number > 0)?;
        Some(SharedBody { snapshot, shard, ino, vintage })
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
enum Cached {
    Index(Key),
    Body(SharedBody),
}

/// See the [module](self).
#[derive(Debug)]
pub struct IndexCache {
    records: LruCache<Cached, Bytes, FxBuildHasher>,
    bytes: usize,
    max_bytes: usize,
}

impl IndexCache {
    /// Returns an empty cache that may grow to this size (I8).
    pub fn new(max_bytes: usize) -> Self {
        Self { records: LruCache::unbounded_with_hasher(FxBuildHasher), bytes: 0, max_bytes }
    }

    pub(super) fn get(&mut self, key: &Key) -> Option<Bytes> {
        self.records.get(&Cached::Index(key.clone())).cloned()
    }

    /// Returns the record of a body.
    pub fn body(&mut self, body: SharedBody) -> Option<Bytes> {
        self.records.get(&Cached::Body(body)).cloned()
    }

    pub(super) fn add(&mut self, key: Key, value: &[u8]) {
        self.insert(Cached::Index(key), value);
    }

    /// Adds the record of a body.
    pub fn add_body(&mut self, body: SharedBody, value: &[u8]) {
        self.insert(Cached::Body(body), value);
    }

    fn insert(&mut self, key: Cached, value: &[u8]) {
        // The copy does not keep a whole answer of the pool alive.
        if self.records.put(key, Bytes::copy_from_slice(value)).is_none() {
            self.bytes += RECORD_BYTES + value.len();
        }
        while self.bytes > self.max_bytes
            && let Some((_, oldest)) = self.records.pop_lru()
        {
            self.bytes -= RECORD_BYTES + oldest.len();
        }
    }
}
