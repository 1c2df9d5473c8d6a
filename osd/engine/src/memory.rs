//! Engine that keeps everything in memory: for tests, for the simulator, and for data that need not survive the
//! process. It stores the same sealed values under the same keys as the engine `fjall`, so tests can damage them.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use pando_proto::PgId;
use parking_lot::{RwLock, RwLockWriteGuard};

use super::format::{self, Space, seal};
use super::stage::stage;
use super::view::{KeyRange, KeyValues, KvView, View, Visitor};
use super::{Change, Engine, EngineError, ObjectKey, ReadScope, Transaction, Usage, ViewReader};
use crate::Result;

/// See the [module](self).
#[derive(Debug)]
pub struct MemoryEngine {
    state: RwLock<StoredValues>,
    capacity: u64,
    /// Bytes that other files take, for tests of full disks.
    occupied: AtomicU64,
}

#[derive(Debug, Default)]
struct StoredValues {
    spaces: [BTreeMap<Bytes, Bytes>; 3],
    used: u64,
    fail: Option<EngineError>,
}

impl MemoryEngine {
    /// Creates an empty engine that is full with `capacity` bytes.
    pub fn new(capacity: u64) -> Self {
        Self { state: RwLock::default(), capacity, occupied: AtomicU64::new(0) }
    }

    /// Makes the next commit do nothing and fail with this error.
    pub fn fail_next_commit(&self, error: EngineError) {
        self.write().fail = Some(error);
    }

    /// Makes other files take all space except `free` bytes.
    pub fn fill_up(&self, free: u64) {
        let used = self.with(|view| view.0.used);
        self.occupied.store(self.capacity.saturating_sub(used + free), Ordering::Relaxed);
    }

    /// Removes the other files.
    pub fn free_up(&self) {
        self.occupied.store(0, Ordering::Relaxed);
    }

    /// Flips a bit of a stored record; false if there is none.
    pub fn corrupt_record(&self, pg: PgId, key: &[u8]) -> bool {
        self.write().corrupt(Space::Records, &format::record_key(pg, key))
    }

    /// Flips a bit of the stored block that holds `offset`; false if there is none.
    pub fn corrupt_block(&self, pg: PgId, object: ObjectKey, offset: u64) -> bool {
        self.write().corrupt(Space::Blocks, &format::block_key(pg, object, format::block_of(offset)))
    }

    /// Flips a bit of each stored block that has these bytes; false if there is none.
    pub fn corrupt_blocks_with(&self, bytes: &[u8]) -> bool {
        self.write().flip_blocks(|_, sealed| sealed.windows(bytes.len()).any(|part| part == bytes))
    }

    /// Flips the bits of all corrupted blocks back.
    pub fn heal_blocks(&self) {
        self.write().flip_blocks(|key, sealed| format::unseal(Space::Blocks, key, sealed).is_err());
    }

    fn with<T>(&self, read: impl FnOnce(&KvView<&StoredValues>) -> T) -> T {
        // A commit only inserts complete values, so a panic leaves no half-written state.
        read(&KvView(&self.state.read()))
    }

    fn write(&self) -> RwLockWriteGuard<'_, StoredValues> {
        self.state.write()
    }
}

impl StoredValues {
    fn set(&mut self, space: Space, key: Vec<u8>, value: Option<&[u8]>) {
        let sealed = value.map(|value| seal(space, &key, value));
        let added = sealed.as_ref().map_or(0, Bytes::len);
        let old = match sealed {
            Some(sealed) => self.spaces[space.index()].insert(key.into(), sealed),
            None => self.spaces[space.index()].remove(&key[..]),
        };
        self.used = self.used + added as u64 - old.map_or(0, |old| old.len() as u64);
    }

    fn flip_blocks(&mut self, is_chosen: impl Fn(&[u8], &Bytes) -> bool) -> bool {
        let blocks = self.spaces[Space::Blocks.index()].iter().filter(|(key, sealed)| is_chosen(key, sealed));
        let keys = Vec::from_iter(blocks.map(|(key, _)| key.clone()));
        keys.iter().filter(|key| self.corrupt(Space::Blocks, key)).count() > 0
    }

    fn corrupt(&mut self, space: Space, key: &[u8]) -> bool {
        let Some(sealed) = self.spaces[space.index()].get_mut(key) else { return false };
        let mut bytes = sealed.to_vec();
        if let Some(last) = bytes.last_mut() {
            *last ^= 1;
        }
        *sealed = bytes.into();
        true
    }
}

impl KeyValues for &StoredValues {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.spaces[space.index()].get(key).cloned())
    }

    fn range(&self, KeyRange { space, start, end }: KeyRange<'_>, visit: Visitor<'_, Bytes>) -> Result<()> {
        if end.is_some_and(|end| end <= start) {
            return Ok(());
        }
        let bounds = (Bound::Included(start), end.map_or(Bound::Unbounded, Bound::Excluded));
        for (key, value) in self.spaces[space.index()].range::<[u8], _>(bounds) {
            if !visit(key.clone(), value.clone())? {
                break;
            }
        }
        Ok(())
    }
}

impl Engine for MemoryEngine {
    fn commit(&self, transactions: &[Transaction]) -> Result<()> {
        let mut state = self.write();
        if let Some(error) = state.fail.take() {
            return Err(error);
        }
        if state.used + self.occupied.load(Ordering::Relaxed) >= self.capacity && transactions.iter().any(grows) {
            return Err(EngineError::Full);
        }
        let staged = stage(&KvView(&*state), transactions)?;
        staged.for_each(|space, key, value| state.set(space, key, value));
        Ok(())
    }

    fn get(&self, pg: PgId, key: &[u8]) -> Result<Option<Bytes>> {
        self.with(|view| view.record(pg, key))
    }

    fn with_view(&self, _: ReadScope<'_>, read: &mut ViewReader<'_>) -> Result<()> {
        self.with(|view| read(view))
    }

    fn held_bytes(&self) -> Result<u64> {
        Ok(self.with(|view| view.0.used))
    }

    fn usage(&self) -> Result<Usage> {
        let used_bytes = self.with(|view| view.0.used) + self.occupied.load(Ordering::Relaxed);
        Ok(Usage { total_bytes: self.capacity, used_bytes: used_bytes.min(self.capacity), needed_bytes: 0 })
    }
}

/// Returns whether a transaction needs space. A full engine still deletes (I9).
fn grows(transaction: &Transaction) -> bool {
    transaction.changes.iter().any(|change| matches!(change, Change::Put { .. } | Change::Write { .. }))
}
