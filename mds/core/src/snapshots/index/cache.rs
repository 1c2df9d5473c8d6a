//! The heads and pages that a rank has read last. They never change, so all its subtrees share them.

use bytes::Bytes;
use lru::LruCache;
use rustc_hash::FxBuildHasher;

use crate::records::Key;

/// Memory of a record beside its value.
const RECORD_BYTES: usize = 160;

/// See the [module](self).
#[derive(Debug)]
pub struct IndexCache {
    records: LruCache<Key, Bytes, FxBuildHasher>,
    bytes: usize,
    max_bytes: usize,
}

impl IndexCache {
    /// Returns an empty cache that may grow to this size (I8).
    pub fn new(max_bytes: usize) -> Self {
        Self { records: LruCache::unbounded_with_hasher(FxBuildHasher), bytes: 0, max_bytes }
    }

    pub(super) fn get(&mut self, key: &Key) -> Option<Bytes> {
        self.records.get(key).cloned()
    }

    /// Adds a record that is not in the cache.
    pub(super) fn add(&mut self, key: Key, value: &[u8]) {
        self.bytes += RECORD_BYTES + value.len();
        // The copy does not keep a whole answer of the pool alive.
        self.records.put(key, Bytes::copy_from_slice(value));
        while self.bytes > self.max_bytes
            && let Some((_, oldest)) = self.records.pop_lru()
        {
            self.bytes -= RECORD_BYTES + oldest.len();
        }
    }
}
