//! An engine in a temporary directory, which can be closed and opened again.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_osd_engine::{self as engine, Change, Directory, Engine, EngineKind, EngineOptions, ObjectKey, Transaction};
use pando_proto::{Ino, PgId, PoolId};
use pando_test_support::snapshot::copy;
use tempfile::TempDir;

pub const PG: PgId = PgId { pool: PoolId(2), index: 5 };
pub const OTHER_PG: PgId = PgId { pool: PoolId(1), index: u32::MAX };

type OpenInBucket = dyn Fn(bool) -> Arc<dyn Engine>;

pub struct Store {
    kind: EngineKind,
    dir: TempDir,
    /// Opens the engine in a bucket. The store then ignores `kind`.
    open_in_bucket: Option<Box<OpenInBucket>>,
    pub options: EngineOptions,
    open: Option<(Arc<dyn Engine>, Directory)>,
}

impl Store {
    pub fn new(kind: EngineKind) -> Self {
        let mut store =
            Self { kind, open_in_bucket: None, options: options(), dir: tempfile::tempdir().unwrap(), open: None };
        store.reopen();
        store
    }

    pub fn compressing() -> Self {
        let store = Self::new(EngineKind::Fjall);
        store.options.compression.set(true);
        store
    }

    /// Creates a SlateDB engine in a bucket in memory.
    #[cfg(feature = "s3")]
    pub fn in_bucket() -> Self {
        let bucket = crate::bucket::in_memory();
        let mut store = Self::new(EngineKind::Memory);
        store.open_in_bucket = Some(Box::new(move |compresses| crate::bucket::open(&bucket, compresses)));
        store.reopen();
        store
    }

    /// Closes and opens the engine. A memory engine stays open.
    pub fn reopen(&mut self) {
        if let Some(open_in_bucket) = &self.open_in_bucket {
            // The former engine is still open, as after a crash.
            self.open = Some((open_in_bucket(self.options.compression.is_on()), Directory::in_memory()));
        }
        if self.kind == EngineKind::Memory && self.open.is_some() {
            return;
        }
        self.close();
        self.open = Some(engine::open(self.kind, self.dir.path(), &self.options).unwrap());
    }

    /// Opens the engine with the files that a killed process would leave.
    pub fn crash(&mut self) {
        if self.kind != EngineKind::Memory {
            let copied = tempfile::tempdir().unwrap();
            copy(self.dir.path(), copied.path());
            self.close();
            self.dir = copied;
        }
        self.reopen();
    }

    pub fn close(&mut self) {
        self.open = None;
    }

    pub fn engine(&self) -> &Arc<dyn Engine> {
        &self.open.as_ref().unwrap().0
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    pub fn commit(&self, changes: Vec<Change>) {
        self.engine().commit(&[transaction(changes)]).unwrap();
    }

    pub fn read(&self, object: ObjectKey, offset: u64, length: u64) -> Bytes {
        self.engine().read(PG, object, offset, length).unwrap()
    }

    pub fn size(&self, object: ObjectKey) -> u64 {
        self.engine().header(PG, object).unwrap().unwrap().size
    }

    pub fn stored(&self, object: ObjectKey) -> u64 {
        self.engine().stored_bytes(PG, object).unwrap()
    }
}

/// Returns options for small databases. Logged changes stay pending, so that a crash finds them in the log.
pub fn options() -> EngineOptions {
    let idle_flush_delay = Duration::from_secs(3600);
    EngineOptions { cache_bytes: 4 << 20, memtable_bytes: 1 << 20, idle_flush_delay, ..EngineOptions::default() }
}

pub fn transaction(changes: Vec<Change>) -> Transaction {
    Transaction { pg: PG, changes }
}

pub fn object(index: u64) -> ObjectKey {
    ObjectKey { ino: Ino(77), index }
}

pub fn put(key: &[u8], value: &[u8]) -> Change {
    Change::Put { key: Bytes::copy_from_slice(key), value: Bytes::copy_from_slice(value) }
}

pub fn write(object: ObjectKey, offset: u64, data: &[u8]) -> Change {
    Change::write(object, offset, Bytes::copy_from_slice(data))
}

pub fn delete_range(start: &'static [u8], end: &'static [u8]) -> Change {
    Change::DeleteRange { start: Bytes::from_static(start), end: Bytes::from_static(end) }
}
