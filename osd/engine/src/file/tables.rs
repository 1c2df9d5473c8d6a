//! Database of the file engine: its tables, and a view of one state of them.

use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, BufMut, Bytes};
use pando_proto::PgId;
use pando_rpc::directory::sync as sync_directory;
use redb::{Database, ReadOnlyTable, ReadableDatabase, ReadableTable as _, Table, TableDefinition, WriteTransaction};

use super::files::Files;
use crate::directory::allocated_bytes;
use crate::disk::disk_usage;
use crate::format::{self, Space};
use crate::view::{KeyRange, KeyValues, KvView, View, Visitor};
use crate::{DirectoryError, EngineError, ObjectKey, Result, Usage, io_error};

const DATABASE: &str = "records.redb";

type Definition = TableDefinition<'static, &'static [u8], &'static [u8]>;
type Reader = ReadOnlyTable<&'static [u8], &'static [u8]>;
pub(super) type Writer<'t> = Table<'t, &'static [u8], &'static [u8]>;

const RECORDS: Definition = TableDefinition::new("records");
const HEADERS: Definition = TableDefinition::new("headers");
/// The existing blocks: checksum and length of each.
const BLOCKS: Definition = TableDefinition::new("blocks");
/// The bytes of blocks that are not in their file yet.
const DEFERRED: Definition = TableDefinition::new("deferred");
/// The unused bytes of the database, as its only value.
const UNUSED: TableDefinition<'static, (), u64> = TableDefinition::new("unused");

/// Free bytes that the engine needs: for deferred blocks, and for the pages that a commit copies.
const NEEDED_BYTES: u64 = 12 << 20;
/// The database is compacted if at least so many bytes, and one part in so many, are unused.
const COMPACTION_THRESHOLD: (u64, u64) = (16 << 20, 4);
/// The threshold for a compaction on a disk that is nearly full.
const NEARLY_FULL_COMPACTION_THRESHOLD: (u64, u64) = (1 << 20, 64);

pub(super) struct Tables {
    database: Database,
    path: PathBuf,
    /// Bytes of deleted values whose place no new value has taken. Only a compaction returns them to the file system.
    unused_bytes: AtomicU64,
}

/// All tables, open for one atomic and durable change.
pub(super) struct Writers<'t> {
    pub records: Writer<'t>,
    pub headers: Writer<'t>,
    pub blocks: Writer<'t>,
    pub deferred: Writer<'t>,
    /// Bytes by which the change makes the keys and values larger, without deferred blocks.
    pub growth_bytes: i64,
}

impl Tables {
    pub fn open(dir: &Path, cache_bytes: u64) -> Result<Self> {
        let path = dir.join(DATABASE);
        let cache_bytes = usize::try_from(cache_bytes).unwrap_or(usize::MAX);
        let database = Database::builder().set_cache_size(cache_bytes).create(&path).map_err(|error| match error {
            redb::DatabaseError::DatabaseAlreadyOpen => DirectoryError::Locked { dir: dir.to_owned() }.into(),
            redb::DatabaseError::UpgradeRequired(version) => {
                DirectoryError::NewerFormat { dir: dir.to_owned(), found: format!("redb {version}") }.into()
            }
            other => redb_error(other),
        })?;
        let mut tables = Self { database, path, unused_bytes: AtomicU64::default() };
        tables.create_tables()?;
        // The database may exist, but not durably, after an interrupted start.
        sync_directory(dir).map_err(|e| io_error(&e))?;
        if tables.is_worth_compacting() {
            tables.compact()?;
        }
        Ok(tables)
    }

    /// Creates the tables, so that readers always find them, and reads the unused bytes.
    fn create_tables(&mut self) -> Result<()> {
        let transaction = self.database.begin_write().map_err(redb_error)?;
        drop(writers(&transaction).map_err(redb_error)?);
        let unused = transaction.open_table(UNUSED).map_err(redb_error)?;
        let stored = unused.get(()).map_err(redb_error)?.map(|bytes| bytes.value());
        drop(unused);
        // An older version did not count. Its database is compacted when the disk is nearly full.
        let suspected = self.file_bytes() / (2 * COMPACTION_THRESHOLD.1);
        self.unused_bytes = AtomicU64::new(stored.unwrap_or(suspected));
        transaction.commit().map_err(redb_error)
    }

    fn file_bytes(&self) -> u64 {
        self.path.metadata().map_or(0, |metadata| allocated_bytes(&metadata))
    }

    /// Returns the space of the disk.
    pub fn usage(&self) -> Result<Usage> {
        Ok(Usage { needed_bytes: NEEDED_BYTES, ..disk_usage(&self.path)? })
    }

    /// Returns whether the disk has less room for writes than a compaction would free.
    pub fn is_space_needed(&self) -> bool {
        self.usage().is_ok_and(|usage| usage.bytes_until_nearly_full() <= self.unused_bytes.load(Ordering::Relaxed))
    }

    /// Returns whether a compaction frees enough. It needs the database for itself, so it runs when that is opened.
    pub fn is_worth_compacting(&self) -> bool {
        let is_nearly_full = self.usage().is_ok_and(|usage| usage.is_nearly_full());
        let (min_bytes, divisor) = if is_nearly_full { NEARLY_FULL_COMPACTION_THRESHOLD } else { COMPACTION_THRESHOLD };
        self.unused_bytes.load(Ordering::Relaxed) >= min_bytes.max(self.file_bytes() / divisor)
    }

    /// Moves pages from the end of the file into unused places, and truncates the file.
    fn compact(&mut self) -> Result<()> {
        // The counter is reset first, so that a compaction that fails does not prevent the next start.
        let unused_bytes = self.unused_bytes.load(Ordering::Relaxed);
        self.change(|writers| {
            writers.growth_bytes = i64::try_from(unused_bytes).unwrap_or(i64::MAX);
            Ok(())
        })?;
        self.database.compact(redb::CompactionMode::Balanced).map(drop).map_err(redb_error)
    }

    /// Runs `change`, and commits its changes atomically and durably.
    pub fn change(&self, change: impl FnOnce(&mut Writers<'_>) -> Result<(), redb::StorageError>) -> Result<()> {
        let transaction = self.database.begin_write().map_err(redb_error)?;
        let mut writers = writers(&transaction).map_err(redb_error)?;
        change(&mut writers).map_err(redb_error)?;
        let unused_before = self.unused_bytes.load(Ordering::Relaxed);
        let unused_bytes = unused_before.saturating_add_signed(-writers.growth_bytes);
        drop(writers);
        if unused_bytes != unused_before {
            transaction.open_table(UNUSED).map_err(redb_error)?.insert((), unused_bytes).map_err(redb_error)?;
        }
        // The default durability is `Immediate`: synced on return.
        transaction.commit().map_err(redb_error)?;
        self.unused_bytes.store(unused_bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Returns one record, without opening the other tables.
    pub fn record(&self, pg: PgId, key: &[u8]) -> Result<Option<Bytes>> {
        let transaction = self.database.begin_read().map_err(redb_error)?;
        let table = transaction.open_table(RECORDS).map_err(redb_error)?;
        let key = format::record_key(pg, key);
        let sealed = get(&table, &key)?;
        sealed.map(|sealed| format::unseal(Space::Records, &key, &sealed)).transpose()
    }

    pub fn view<'f>(&self, files: &'f Files) -> Result<FileView<'f>> {
        let transaction = self.database.begin_read().map_err(redb_error)?;
        let open = |definition| transaction.open_table(definition).map_err(redb_error);
        let readers = Readers { spaces: [open(RECORDS)?, open(HEADERS)?, open(BLOCKS)?], deferred: open(DEFERRED)? };
        Ok(FileView { tables: KvView(readers), files })
    }
}

fn writers(transaction: &WriteTransaction) -> Result<Writers<'_>, redb::TableError> {
    Ok(Writers {
        records: transaction.open_table(RECORDS)?,
        headers: transaction.open_table(HEADERS)?,
        blocks: transaction.open_table(BLOCKS)?,
        deferred: transaction.open_table(DEFERRED)?,
        growth_bytes: 0,
    })
}

struct Readers {
    spaces: [Reader; 3],
    deferred: Reader,
}

/// A row of the block table.
#[derive(Clone, Copy)]
pub(super) struct BlockRow {
    pub checksum: u32,
    pub length: u32,
}

impl BlockRow {
    pub fn of(key: &[u8], content: &[u8]) -> Self {
        Self { checksum: format::checksum(Space::Blocks, key, content), length: content.len() as u32 }
    }

    pub fn encode(self) -> [u8; 8] {
        let mut bytes = [0; 8];
        let mut out = &mut bytes[..];
        out.put_u32_le(self.checksum);
        out.put_u32_le(self.length);
        bytes
    }

    fn decode(key: &[u8], mut bytes: &[u8]) -> Result<Self> {
        if bytes.len() != 8 {
            return Err(format::corrupt(Space::Blocks, key));
        }
        let row = Self { checksum: bytes.get_u32_le(), length: bytes.get_u32_le() };
        if row.length as usize > format::BLOCK_BYTES {
            return Err(format::corrupt(Space::Blocks, key));
        }
        Ok(row)
    }
}

/// One state of the tables, with the files that they refer to.
pub(super) struct FileView<'f> {
    tables: KvView<Readers>,
    files: &'f Files,
}

impl FileView<'_> {
    pub fn row(&self, key: &[u8]) -> Result<Option<BlockRow>> {
        let row = get(&self.tables.0.spaces[Space::Blocks.index()], key)?;
        row.map(|row| BlockRow::decode(key, &row)).transpose()
    }

    /// Returns keys and bytes of deferred blocks, in order. Stops after about `max_bytes`.
    pub fn deferred(&self, max_bytes: usize) -> Result<Vec<(Bytes, Bytes)>> {
        let mut found = Vec::new();
        let mut bytes = 0;
        visit(&self.tables.0.deferred, &[], None, &mut |key, value| {
            let value = Bytes::copy_from_slice(value);
            bytes += value.len();
            found.push((Bytes::copy_from_slice(key), value));
            Ok(bytes < max_bytes)
        })?;
        Ok(found)
    }
}

impl View for FileView<'_> {
    fn values(&self) -> &dyn KeyValues {
        &self.tables.0
    }

    fn block(&self, pg: PgId, object: ObjectKey, block: u32) -> Result<Option<Bytes>> {
        let key = format::block_key(pg, object, block);
        let Some(row) = self.row(&key)? else { return Ok(None) };
        let content = match get(&self.tables.0.deferred, &key)? {
            Some(deferred) => deferred,
            None => {
                let stored = self.files.read(pg, object, format::block_start(block), row.length as usize)?;
                stored.ok_or_else(|| format::corrupt(Space::Blocks, &key))?
            }
        };
        if content.len() != row.length as usize || BlockRow::of(&key, &content).checksum != row.checksum {
            return Err(format::corrupt(Space::Blocks, &key));
        }
        format::unless_lost(&key, content).map(Some)
    }

    fn block_checksum(&self, pg: PgId, object: ObjectKey, block: u32) -> Result<Option<u32>> {
        Ok(self.row(&format::block_key(pg, object, block))?.map(|row| row.checksum))
    }

    fn blocks(&self, pg: PgId, object: ObjectKey, first: u32, last: u32) -> Result<Vec<(u32, u32)>> {
        let start = format::block_key(pg, object, first);
        let end = [format::block_key(pg, object, last), vec![0]].concat();
        let mut found = Vec::new();
        visit(&self.tables.0.spaces[Space::Blocks.index()], &start, Some(&end), &mut |key, row| {
            found.push((format::decode_block_number(key)?, BlockRow::decode(key, row)?.length));
            Ok(true)
        })?;
        Ok(found)
    }
}

impl KeyValues for Readers {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>> {
        get(&self.spaces[space.index()], key)
    }

    fn range(&self, keys: KeyRange<'_>, each: Visitor<'_, Bytes>) -> Result<()> {
        let copy = Bytes::copy_from_slice;
        visit(&self.spaces[keys.space.index()], keys.start, keys.end, &mut |key, value| each(copy(key), copy(value)))
    }

    fn lengths(&self, keys: KeyRange<'_>, each: Visitor<'_, usize>) -> Result<()> {
        visit(&self.spaces[keys.space.index()], keys.start, keys.end, &mut |key, value| {
            each(Bytes::copy_from_slice(key), value.len())
        })
    }
}

fn get(table: &Reader, key: &[u8]) -> Result<Option<Bytes>> {
    let value = table.get(key).map_err(redb_error)?;
    Ok(value.map(|value| Bytes::copy_from_slice(value.value())))
}

/// A function that gets a key and its value, and returns false to stop.
type EachRow<'a> = dyn FnMut(&[u8], &[u8]) -> Result<bool> + 'a;

fn visit(table: &Reader, start: &[u8], end: Option<&[u8]>, each: &mut EachRow<'_>) -> Result<()> {
    if end.is_some_and(|end| end <= start) {
        return Ok(());
    }
    let bounds = (Bound::Included(start), end.map_or(Bound::Unbounded, Bound::Excluded));
    for row in table.range(bounds).map_err(redb_error)? {
        let (key, value) = row.map_err(redb_error)?;
        if !each(key.value(), value.value())? {
            break;
        }
    }
    Ok(())
}

pub(super) fn redb_error(error: impl Into<redb::Error>) -> EngineError {
    match error.into() {
        redb::Error::Io(e) => io_error(&e),
        redb::Error::Corrupted(why) => EngineError::Corrupt { what: format!("the database ({why})") },
        redb::Error::PreviousIo => EngineError::Io("an earlier write failed: start the osd again".to_owned()),
        other => EngineError::Io(other.to_string()),
    }
}
