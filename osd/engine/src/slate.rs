//! Engine on a SlateDB database in a bucket. A commit is one PUT.
//!
//! A key is the byte of its [`Space`] and the key of [`mod@format`]. Each block has a second key with its length, because a
//! listing of the blocks themselves would download them.

mod clock;
mod shrink;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use object_store::ObjectStore;
use object_store::path::Path;
use pando_proto::PgId;
use pando_rpc::Shutdown;
use parking_lot::Mutex;
use slatedb::admin::Admin;
use slatedb::config::{
    CompactionWorkerOptions, CompactorOptions, CompressionCodec, GarbageCollectorOptions, ScanOptions,
};
use slatedb::db_cache::moka::{MokaCache, MokaCacheOptions};
use slatedb::{Db, DbSnapshot, ErrorKind, Settings, WriteBatch};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use self::clock::DatabaseClock;
use self::shrink::{Activity, DELETED_KEY, Shrinker, flush_table};
use super::format::{self, MAX_OBJECT_BYTES, MAX_READ_BYTES, Space};
use super::stage::stage;
use super::view::{KeyRange, KeyValues, KvView, View, Visitor};
use super::{Engine, EngineError, ObjectKey, ReadScope, Transaction, Usage, ViewReader};
use crate::Result;

/// First byte of the key of a block's length.
const LENGTHS: u8 = b'l';
/// New data that a database keeps in memory before it writes a table. Commits wait at four times as much.
const TABLE_BYTES: usize = 16 << 20;
/// Commits after which a table is written in any case. The next OSD reads one object for each later commit.
const COMMITS_PER_TABLE: u64 = 512;
/// Tables that may wait for a compaction. A database learns of compactions only once in a [`POLL_INTERVAL`].
const MAX_NEW_TABLES: usize = 64;
/// Time between two requests of each background task of an idle database.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// A database without a commit for this time is idle.
const IDLE_TIME: Duration = Duration::from_secs(30);
/// The size that is assumed for a deleted record.
const RECORD_BYTES: u64 = 4096;
/// Largest GET for the blocks of an object, and for other ranges.
const BLOCKS_READ_AHEAD_BYTES: usize = 8 << 20;
const READ_AHEAD_BYTES: usize = 256 << 10;
/// A read that reaches a multiple of this size fetches the object up to the next multiple into the cache. A mount reads
/// 128 KiB at a time, which would be a GET each.
const PREFETCH_BYTES: u64 = 1 << 20;
const CACHE_BYTES: u64 = 256 << 20;

/// The cache of all databases of this process for parts of tables.
static CACHE: LazyLock<Arc<MokaCache>> = LazyLock::new(|| {
    Arc::new(MokaCache::new_with_opts(MokaCacheOptions { max_capacity: CACHE_BYTES, ..MokaCacheOptions::default() }))
});

/// Engine on a SlateDB database in a bucket. A commit is one PUT.
pub struct SlateEngine {
    db: Db,
    /// The state after the last durable commit. The database itself shows a commit before it is durable (I2).
    durable: watch::Sender<Arc<DbSnapshot>>,
    /// A commit holds this lock.
    committing: Mutex<()>,
    activity: Arc<Activity>,
    /// The task that frees the space of deleted data.
    shrinker: AbortHandle,
    /// An estimate of the bytes that are only in the log, and in no table.
    logged_bytes: AtomicU64,
    runtime: Handle,
    /// This signal ends the calls that wait for the bucket.
    closed: Shutdown,
}

fn settings(poll_interval: Duration, compresses: bool) -> Settings {
    // Each table names its own codec, so a database may have both kinds.
    let compression_codec = compresses.then_some(CompressionCodec::Lz4);
    let worker = CompactionWorkerOptions {
        compactions_poll_interval: poll_interval,
        // An OSD has many databases, which compact at the same time.
        max_concurrent_compactions: 2,
        max_subcompactions: 1,
        max_fetch_tasks: 2,
        min_filter_keys: 1,
        compression_codec,
        ..Default::default()
    };
    Settings {
        flush_interval: None,
        manifest_poll_interval: poll_interval,
        min_filter_keys: 1,
        compression_codec,
        l0_sst_size_bytes: TABLE_BYTES,
        max_unflushed_bytes: 4 * TABLE_BYTES,
        l0_max_ssts: MAX_NEW_TABLES,
        l0_max_ssts_per_key: MAX_NEW_TABLES,
        compactor_options: Some(CompactorOptions {
            poll_interval,
            commit_compacted_interval: poll_interval,
            worker: Some(worker),
            ..Default::default()
        }),
        // The empty objects that fence earlier writers stay for ever (R52).
        garbage_collector_options: Some(GarbageCollectorOptions { wal_fence_options: None, ..Default::default() }),
        ..Settings::default()
    }
}

impl SlateEngine {
    /// Opens or creates a database, and fences its earlier writers. The database runs on the current runtime.
    pub async fn open(store: Arc<dyn ObjectStore>, path: Path, compresses: bool, closed: Shutdown) -> Result<Self> {
        Self::open_with(store, path, closed, settings(POLL_INTERVAL, compresses), IDLE_TIME).await
    }

    async fn open_with(
        store: Arc<dyn ObjectStore>,
        path: Path,
        closed: Shutdown,
        settings: Settings,
        idle_time: Duration,
    ) -> Result<Self> {
        let clock = Arc::new(DatabaseClock::read(&store, &path).await.map_err(engine_error)?);
        let admin = Admin::builder(path.clone(), Arc::clone(&store)).with_system_clock(clock.clone()).build();
        let cache_id = uuid::Uuid::new_v4().as_u64_pair().0;
        let building = Db::builder(path, store).with_settings(settings).with_system_clock(clock);
        let db = building.with_db_cache(CACHE.clone(), cache_id).build().await.map_err(engine_error)?;
        let durable = watch::Sender::new(db.snapshot().map_err(engine_error)?);
        let deleted_bytes = shrink::deleted_bytes(&db).await.map_err(engine_error)?.into();
        let activity = Arc::new(Activity { deleted_bytes, ..Activity::default() });
        let shrinker =
            pando_rpc::spawn(Shrinker { db: db.clone(), admin, activity: Arc::clone(&activity), idle_time }.run())
                .abort_handle();
        Ok(Self {
            db,
            durable,
            committing: Mutex::default(),
            activity,
            shrinker,
            logged_bytes: 0.into(),
            runtime: Handle::current(),
            closed,
        })
    }

    fn block_on<T>(&self, call: impl Future<Output = Result<T, slatedb::Error>>) -> Result<T> {
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                () = self.closed.stopped() => Err(EngineError::Closed),
                result = call => result.map_err(engine_error),
            }
        })
    }

    fn view(&self) -> KvView<Snapshot<'_>> {
        KvView(Snapshot { engine: self, state: self.durable.borrow().clone(), blocks: None })
    }
}

impl Drop for SlateEngine {
    fn drop(&mut self) {
        self.shrinker.abort();
        let db = self.db.clone();
        self.runtime.spawn(async move { db.close().await });
    }
}

fn engine_error(error: slatedb::Error) -> EngineError {
    match error.kind() {
        ErrorKind::Data => EngineError::Corrupt { what: format!("the bucket ({error})") },
        _ => EngineError::Io(error.to_string()),
    }
}

fn full_key(first: u8, key: &[u8]) -> Bytes {
    [&[first], key].concat().into()
}

/// One durable state of the database.
struct Snapshot<'a> {
    engine: &'a SlateEngine,
    state: Arc<DbSnapshot>,
    /// All blocks that a read needs, if they were fetched together.
    blocks: Option<BTreeMap<Bytes, Bytes>>,
}

impl Snapshot<'_> {
    /// Fetches all blocks for a read with one scan, instead of one request for each block.
    fn fetch_blocks(&mut self, pg: PgId, object: ObjectKey, offset: u64, length: u64) -> Result<()> {
        let key = |offset: u64| format::block_key(pg, object, format::block_of(offset.min(MAX_OBJECT_BYTES)));
        let mut last = offset.saturating_add(length.clamp(1, MAX_READ_BYTES) - 1);
        if last - last % PREFETCH_BYTES >= offset {
            last |= PREFETCH_BYTES - 1;
        }
        // The smallest key after that of the last block has a zero byte at its end.
        let end = [key(last), vec![0]].concat();
        let mut blocks = BTreeMap::new();
        self.range(KeyRange::new(Space::Blocks, &key(offset), Some(&end)), &mut |key, value| {
            blocks.insert(key, value);
            Ok(true)
        })?;
        self.blocks = Some(blocks);
        Ok(())
    }

    fn scan(&self, first: u8, start: &[u8], end: Option<&[u8]>, visit: Visitor<'_, Bytes>) -> Result<()> {
        let range = full_key(first, start)..end.map_or_else(|| full_key(first + 1, &[]), |end| full_key(first, end));
        if range.is_empty() {
            return Ok(());
        }
        let read_ahead_bytes = if first == Space::Blocks as u8 { BLOCKS_READ_AHEAD_BYTES } else { READ_AHEAD_BYTES };
        let options = ScanOptions { read_ahead_bytes, cache_blocks: true, ..ScanOptions::default() };
        let mut entries = self.engine.block_on(self.state.scan_with_options(range, &options))?;
        while let Some(entry) = self.engine.block_on(entries.next())? {
            if !visit(entry.key.slice(1..), entry.value)? {
                break;
            }
        }
        Ok(())
    }
}

impl KeyValues for Snapshot<'_> {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>> {
        match &self.blocks {
            Some(blocks) if space == Space::Blocks => Ok(blocks.get(key).cloned()),
            _ => self.engine.block_on(self.state.get(full_key(space as u8, key))),
        }
    }

    fn range(&self, keys: KeyRange<'_>, visit: Visitor<'_, Bytes>) -> Result<()> {
        self.scan(keys.space as u8, keys.start, keys.end, visit)
    }

    fn lengths(&self, keys: KeyRange<'_>, visit: Visitor<'_, usize>) -> Result<()> {
        if keys.space != Space::Blocks {
            return self.range(keys, &mut |key, value| visit(key, value.len()));
        }
        self.scan(LENGTHS, keys.start, keys.end, &mut |key, value| {
            let length = value[..].try_into().map_err(|_| format::corrupt(keys.space, &key))?;
            visit(key, u32::from_le_bytes(length) as usize)
        })
    }
}

impl Engine for SlateEngine {
    fn commit(&self, transactions: &[Transaction]) -> Result<()> {
        let _committing = self.committing.lock();
        let mut batch = WriteBatch::new();
        let mut set = |key, value| match value {
            Some(value) => batch.put_bytes(key, value),
            None => batch.delete(key),
        };
        let staged = stage(&self.view(), transactions)?;
        staged.for_each(|space, key, value| {
            set(full_key(space as u8, &key), value.map(|value| format::seal(space, &key, value)));
            if space == Space::Blocks {
                let length = value.map(|value| format::sealed_len(value).to_le_bytes().to_vec().into());
                set(full_key(LENGTHS, &key), length);
            }
        });
        if batch.is_empty() {
            return Ok(());
        }
        let deleted_records = staged.records.values().filter(|value| value.is_none()).count() as u64;
        let newly_deleted = staged.replaced_bytes + deleted_records * RECORD_BYTES;
        let deleted_bytes = self.activity.deleted_bytes.load(Relaxed).saturating_add(newly_deleted);
        batch.put(DELETED_KEY, deleted_bytes.to_be_bytes());
        // The flush uploads the batch at once. Reads get the new snapshot only after the bucket has the batch.
        let written = self.block_on(async {
            let write = self.db.write(batch).await?;
            self.db.flush().await?;
            write.await_durable().await?;
            self.db.snapshot()
        });
        // Any other kind of error would mean that nothing was written.
        self.durable.send_replace(written.map_err(|error| match error {
            EngineError::Corrupt { what } => EngineError::Io(what),
            error => error,
        })?);
        self.logged_bytes.fetch_add(transactions.iter().map(Transaction::bytes).sum::<usize>() as u64, Relaxed);
        self.activity.deleted_bytes.store(deleted_bytes, Relaxed);
        let commits = self.activity.commits.fetch_add(1, Relaxed) + 1;
        if commits.is_multiple_of(COMMITS_PER_TABLE) {
            self.logged_bytes.store(0, Relaxed);
            let db = self.db.clone();
            self.runtime.spawn(async move { flush_table(&db).await });
        }
        Ok(())
    }

    fn get(&self, pg: PgId, key: &[u8]) -> Result<Option<Bytes>> {
        self.view().record(pg, key)
    }

    fn with_view(&self, scope: ReadScope<'_>, read: &mut ViewReader<'_>) -> Result<()> {
        let mut view = self.view();
        if let ReadScope::Data { pg, object, offset, length } = scope {
            view.0.fetch_blocks(pg, object, offset, length)?;
        }
        read(&view)
    }

    fn usage(&self) -> Result<Usage> {
        Ok(Usage { total_bytes: u64::MAX, used_bytes: self.held_bytes()?, needed_bytes: 0 })
    }

    /// The estimate needs no request, so that the network thread may ask for it.
    fn held_bytes(&self) -> Result<u64> {
        let in_tables: u64 = self.db.manifest().all_sst_views().map(|table| table.estimate_size()).sum();
        Ok(in_tables + self.logged_bytes.load(Relaxed) % TABLE_BYTES as u64)
    }

    /// A commit waits for the network, so it never runs on the network thread.
    fn is_busy(&self) -> bool {
        true
    }

    fn needs_reopening(&self) -> bool {
        self.db.status().close_reason.is_some()
    }
}
