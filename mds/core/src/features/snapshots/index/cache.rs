//! The heads, pages and shared bodies that a rank has read last. They never change, so all its clones share them.

use std::hash::Hash;

use bytes::Bytes;
use lru::LruCache;
use pando_proto::{Ino, ShardId};
use rustc_hash::FxBuildHasher;

use crate::Namespace;
use crate::store::records::Key;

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

/// The records of one kind.
#[derive(Debug)]
struct Part<K: Hash + Eq> {
    records: LruCache<K, Bytes, FxBuildHasher>,
    bytes: usize,
}

impl<K: Hash + Eq> Part<K> {
    fn new() -> Self {
        Self { records: LruCache::unbounded_with_hasher(FxBuildHasher), bytes: 0 }
    }

    fn insert(&mut self, key: K, value: &[u8]) {
        self.bytes += RECORD_BYTES + value.len();
        // The copy does not keep a whole answer of the pool alive.
        let before = self.records.put(key, Bytes::copy_from_slice(value));
        self.bytes -= before.map_or(0, |before| RECORD_BYTES + before.len());
    }

    fn drop_oldest(&mut self) {
        self.bytes -= self.records.pop_lru().map_or(0, |(_, oldest)| RECORD_BYTES + oldest.len());
    }
}

/// See the [module](self).
#[derive(Debug)]
pub struct IndexCache {
    indexes: Part<Key>,
    bodies: Part<SharedBody>,
    max_bytes: usize,
}

impl IndexCache {
    /// Returns an empty cache that may grow to this size (I8).
    pub fn new(max_bytes: usize) -> Self {
        Self { indexes: Part::new(), bodies: Part::new(), max_bytes }
    }

    pub(super) fn get(&mut self, key: &Key) -> Option<Bytes> {
        self.indexes.records.get(key).cloned()
    }

    /// Returns the record of a body.
    pub fn body(&mut self, body: SharedBody) -> Option<Bytes> {
        self.bodies.records.get(&body).cloned()
    }

    /// Adds a head or a page that the pool has.
    pub fn add(&mut self, key: Key, value: &[u8]) {
        self.indexes.insert(key, value);
        self.evict();
    }

    /// Adds the record of a body.
    pub fn add_body(&mut self, body: SharedBody, value: &[u8]) {
        self.bodies.insert(body, value);
        self.evict();
    }

    /// The larger part gives way. A job walks its tree first, so in one list its bodies would push all pages out.
    fn evict(&mut self) {
        while self.indexes.bytes + self.bodies.bytes > self.max_bytes {
            if self.indexes.bytes > self.bodies.bytes { self.indexes.drop_oldest() } else { self.bodies.drop_oldest() }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::features::snapshots::IndexedDir;

    #[test]
    fn r127_the_bodies_of_a_job_leave_the_pages_for_the_next_one() {
        let mut cache = IndexCache::new(100_000);
        let page = |dir| IndexedDir { snapshot: 1, loss_number: 0, dir: Ino(dir) }.page(0);
        let body = |ino| SharedBody { snapshot: 1, shard: ShardId(0), ino: Ino(ino), vintage: 0 };
        (0..30).for_each(|dir| cache.add(page(dir), &[0; 1000]));
        (0..300).for_each(|ino| cache.add_body(body(ino), &[0; 1000]));
        assert!((0..30).all(|dir| cache.get(&page(dir)).is_some()));
        assert_eq!((0..300).filter(|ino| cache.body(body(*ino)).is_some()).count(), 56);
    }
}
