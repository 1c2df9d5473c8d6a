//! Durable counters of deleted data, from which the collector knows after a restart how much space it can free.
//!
//! Each commit that deletes something stores how much was deleted since the database was created. Each collection stores
//! how much of that is collected. So each counter has one writer, and the difference is the garbage.

use super::engine_error;
use super::store::{OWN_KEYS, Store};
use crate::{EngineError, Result};

/// Amount of deleted data since the database was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DeletedData {
    /// Bytes of blocks and bodies that were deleted or replaced.
    pub block_bytes: u64,
    /// Records that were deleted.
    pub records: u64,
}

impl DeletedData {
    pub fn plus(self, other: Self) -> Self {
        let block_bytes = self.block_bytes.saturating_add(other.block_bytes);
        Self { block_bytes, records: self.records.saturating_add(other.records) }
    }

    pub fn minus(self, other: Self) -> Self {
        let block_bytes = self.block_bytes.saturating_sub(other.block_bytes);
        Self { block_bytes, records: self.records.saturating_sub(other.records) }
    }

    pub fn encode(self) -> [u8; 16] {
        (u128::from(self.block_bytes) << 64 | u128::from(self.records)).to_be_bytes()
    }

    fn max(self, other: Self) -> Self {
        Self { block_bytes: self.block_bytes.max(other.block_bytes), records: self.records.max(other.records) }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let both = u128::from_be_bytes(bytes.try_into().ok()?);
        Some(Self { block_bytes: (both >> 64) as u64, records: both as u64 })
    }
}

/// The stored counters of a database.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct GarbageCounters {
    pub deleted: DeletedData,
    pub collected: DeletedData,
}

impl GarbageCounters {
    /// Reads the counters. Returns `None` if nothing was counted yet: the database is new, or from an older version.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn load(store: &Store) -> Result<Option<Self>> {
        let read = |key: &[u8]| {
            let value = store.headers.get(key).map_err(engine_error)?;
            Ok::<_, EngineError>(value.and_then(|bytes| DeletedData::decode(&bytes)))
        };
        let deleted = read(OWN_KEYS.deleted)?;
        let collected = read(OWN_KEYS.collected)?;
        let is_known = deleted.is_some() || collected.is_some();
        let deleted = deleted.unwrap_or_default();
        let collected = collected.unwrap_or_default();
        // A collector that only suspects garbage also collects more than the commits have counted.
        Ok(is_known.then(|| Self { deleted: deleted.max(collected), collected }))
    }
}
