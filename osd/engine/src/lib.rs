//! Storage engines of an OSD: one trait, four implementations, and one test suite for all.
//!
//! An engine stores, for each placement group, *records* (an ordered map of bytes) and *objects* (sparse byte arrays
//! with a header). All changes enter through [`Engine::commit`]: a list of transactions, each of them atomic, all
//! durable when the call returns. Engines know nothing of replication, fences or generations: those are records and
//! header fields, which the caller puts into the same transaction.
//!
//! | module | content |
//! |---|---|
//! | [`fjall`] | the default engine: a write-ahead log, extents for object data, and an LSM tree |
//! | [`file`](mod@file), [`memory`], `slate` | the engines with one file for each object, in memory, and in a bucket |
//! | `view`, `stage` | the meaning of reads and of changes, which all engines share |
//! | [`format`](mod@format) | keys, headers and checksums |
//! | `compression`, `prepared` | the codec; the work on large writes before their commit |
//! | [`directory`] | the data directory: its identity, format and lock |
//! | `reopen` | the wrapper that opens an engine again after its disk was full |
//! | `background` | the handle of a thread that ends with its engine |
//! | [`commit`], [`read_pool`] | the threads through which an OSD calls its engine |
//!
//! This crate is internal to Pando: its interface may change in any release.

#![forbid(unsafe_code)]

mod background;
pub mod commit;
mod compression;
pub mod directory;
pub mod disk;
pub mod file;
pub mod fjall;
pub mod format;
pub mod memory;
mod prepared;
pub mod read_pool;
mod reopen;
#[cfg(feature = "s3")]
mod slate;
mod stage;
mod view;

use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_proto::{PgId, PoolId};
use smart_default::SmartDefault;

pub use self::fjall::PAGE_BYTES;
pub use commit::{CommitError, GroupCommit};
pub use compression::Compression;
pub use directory::{Directory, DirectoryError};
pub use prepared::Prepared;
pub use read_pool::ReadPool;
#[cfg(feature = "s3")]
pub use slate::SlateEngine;

pub use view::{ReadScope, View, ViewReader};

pub use pando_osd_core::{Change, ObjectHeader, ObjectKey, Place, Seal};

/// The placement group under which an OSD stores the records of its saved cluster map. No map has this one.
pub const SAVED_MAP_PG: PgId = PgId { pool: PoolId(0), index: 0 };

/// A disk is nearly full if less than this part of it is free, beside the space that the engine needs.
const NEARLY_FULL_DIVISOR: u64 = 10;

/// Changes of one PG that become durable together or not at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// The placement group.
    pub pg: PgId,
    /// The changes, in order.
    pub changes: Vec<Change>,
}

/// One page of a range scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanPage {
    /// Records in key order.
    pub records: Vec<(Bytes, Bytes)>,
    /// The start of the next page; `None` at the end.
    pub next: Option<Bytes>,
}

/// Free bytes of a full disk. On a small disk, this part of the disk is reserved instead. One half is for batches that
/// ranks had accepted before they knew that the disk is full, the other half for deletes. A large merge of tables may
/// borrow a part of the first half while it runs.
const RESERVE_BYTES: u64 = 64 << 20;
const RESERVE_DIVISOR: u64 = 16;

/// Space of the engine's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Capacity in bytes.
    pub total_bytes: u64,
    /// Bytes in use.
    pub used_bytes: u64,
    /// Free bytes that the engine needs itself: to write what it holds in memory, and to merge its files.
    pub needed_bytes: u64,
}

impl Usage {
    /// Bytes that can still be written.
    pub fn free_bytes(&self) -> u64 {
        self.total_bytes.saturating_sub(self.used_bytes)
    }

    /// Returns the free bytes at which an OSD is full, beside those that the engine needs.
    pub fn reserve_bytes(&self) -> u64 {
        RESERVE_BYTES.min(self.total_bytes / RESERVE_DIVISOR)
    }

    fn bytes_until_reserve(&self) -> u64 {
        self.free_bytes().saturating_sub(self.needed_bytes + self.reserve_bytes())
    }

    /// Returns whether the OSD refuses writes, or soon will. Freeing space is then worth almost any cost.
    fn is_nearly_full(&self) -> bool {
        self.bytes_until_nearly_full() == 0
    }

    fn bytes_until_nearly_full(&self) -> u64 {
        self.free_bytes().saturating_sub(self.needed_bytes + self.total_bytes / NEARLY_FULL_DIVISOR)
    }
}

/// Details of the space that an engine holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Breakdown {
    /// The part of [`Engine::held_bytes`] that objects take; `None` if the engine cannot tell.
    pub object_bytes: Option<u64>,
    /// Bytes that compression saves.
    pub saved_bytes: u64,
}

/// A result whose error is usually an [`EngineError`].
pub type Result<T, E = EngineError> = std::result::Result<T, E>;

/// Error of an engine.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EngineError {
    /// The operating system or the store failed. After a failed commit, the engine must not be used any more.
    #[error("storage engine failed: {0}")]
    Io(String),
    /// A checksum does not match (I10): the bytes on disk are not those that were written.
    #[error("stored bytes of {what} are corrupt: `pando scrub start` repairs them if a good copy exists")]
    Corrupt {
        /// Record key or object block.
        what: String,
    },
    /// The disk is full. The caller may repeat the same commit, which was applied completely or not at all.
    #[error("the disk of the data directory is full: free some space on it")]
    Full,
    /// The OSD has closed the database in the bucket while the call waited, so a commit may have been applied. Or a read
    /// has found the engine closed, because its disk is too full to open it again.
    #[error("the storage engine is closed at the moment")]
    Closed,
    /// The request exceeds the limits of the disk format ([`format`](mod@format)). Nothing was done.
    #[error("refused {0}")]
    Invalid(String),
    /// This program cannot use the data directory.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
}

/// A storage engine. Calls block, so they run on the commit and read threads of the OSD, never on its network thread.
///
/// An engine implements [`get`](Self::get) and [`with_view`](Self::with_view). All other reads are built on the view.
pub trait Engine: Send + Sync + 'static {
    /// Applies transactions in order. Each of them is atomic, and all are durable (fdatasync) on return.
    ///
    /// # Errors
    /// [`EngineError::Invalid`], and [`EngineError::Corrupt`] if a transaction builds on a damaged block: nothing was
    /// done. [`EngineError::Full`]: the next commit has to be the same one. After any other error, the content of the
    /// disk is unknown until the engine is opened again.
    fn commit(&self, transactions: &[Transaction]) -> Result<()>;

    /// Compresses the data of a checked transaction, and writes the large ones to the disk. Any thread may call this.
    fn prepare(&self, _transaction: &Transaction) -> Prepared {
        Prepared::default()
    }

    /// Commits as [`commit`](Self::commit) does, with the work that other threads have done. No other write is
    /// compressed.
    fn commit_prepared(&self, transactions: &[Transaction], _prepared: &[&Prepared]) -> Result<()> {
        self.commit(transactions)
    }

    /// Returns the switch of the compression, if the engine has one. Only such an engine prepares anything.
    fn compression(&self) -> Option<Compression> {
        None
    }

    /// Returns a record. This read is the most frequent one, and an engine can answer it without the cost of a view.
    fn get(&self, pg: PgId, key: &[u8]) -> Result<Option<Bytes>>;

    /// Calls `read` once with one state of the store, and returns its outcome. The view is valid only for `scope`.
    fn with_view(&self, scope: ReadScope<'_>, read: &mut ViewReader<'_>) -> Result<()>;

    /// Returns records with `start <= key < end`; an empty `end` means the end of the PG. The page has at most `limit`
    /// records and about `max_bytes`, but at least one record if there is any.
    fn scan(&self, pg: PgId, start: &[u8], end: &[u8], limit: usize, max_bytes: usize) -> Result<ScanPage> {
        read_view(self, ReadScope::Records { pg, start, end, cuts_bodies: false }, |view| {
            view::scan(view, pg, start, end, limit, max_bytes, false)
        })
    }

    /// Does the same as [`scan`](Self::scan), but cuts the bodies of small files after
    /// [`BODY_HEAD_BYTES`](pando_osd_core::keys::BODY_HEAD_BYTES).
    fn scan_heads(&self, pg: PgId, start: &[u8], end: &[u8], limit: usize, max_bytes: usize) -> Result<ScanPage> {
        read_view(self, ReadScope::Records { pg, start, end, cuts_bodies: true }, |view| {
            view::scan(view, pg, start, end, limit, max_bytes, true)
        })
    }

    /// Returns the first `limit` keys of a range of records, but at least one if there is any. Damaged values do no harm.
    fn record_keys(&self, pg: PgId, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<Bytes>> {
        let scope = ReadScope::Records { pg, start, end, cuts_bodies: true };
        read_view(self, scope, |view| view.record_keys(pg, start, end, limit))
    }

    /// Returns the header of an object, also if it is a tombstone.
    fn header(&self, pg: PgId, object: ObjectKey) -> Result<Option<ObjectHeader>> {
        read_view(self, ReadScope::Header { pg, object }, |view| view.header(pg, object))
    }

    /// Returns the bytes `[offset, offset + length)`, up to the object's size. Holes are zeros. The read verifies the
    /// CRC32C of each block.
    fn read(&self, pg: PgId, object: ObjectKey, offset: u64, length: u64) -> Result<Bytes> {
        read_view(self, ReadScope::Data { pg, object, offset, length }, |view| view.read(pg, object, offset, length))
    }

    /// Reads as [`read`](Self::read) does, and adds the [checksums of the pages](pando_proto::checksum::of_pages).
    fn read_with_checksums(&self, pg: PgId, object: ObjectKey, offset: u64, length: u64) -> Result<(Bytes, Bytes)> {
        let scope = ReadScope::Data { pg, object, offset, length };
        read_view(self, scope, |view| view.read_with_checksums(pg, object, offset, length))
    }

    /// Returns the checksum for the [`Seal`] of a page or a body, without a look at its bytes.
    fn stored_checksum(&self, pg: PgId, place: &Place) -> Result<Option<u32>> {
        match place {
            Place::Page(object, offset) => {
                read_view(self, ReadScope::Data { pg, object: *object, offset: *offset, length: 1 }, |view| {
                    view.block_checksum(pg, *object, (offset / view.block_bytes() as u64) as u32)
                })
            }
            Place::Body(key) => {
                let end = [&key[..], &[0]].concat();
                read_view(self, ReadScope::Records { pg, start: key, end: &end, cuts_bodies: false }, |view| {
                    view.values().checksum(format::Space::Records, &format::record_key(pg, key))
                })
            }
        }
    }

    /// Changes nothing, but fails as the commit of this write would if it changes a part of a damaged block.
    fn try_write(&self, pg: PgId, object: ObjectKey, offset: u64, data: &Bytes) -> Result<()> {
        let transaction = [Transaction { pg, changes: vec![Change::write(object, offset, data.clone())] }];
        let scope = ReadScope::Data { pg, object, offset, length: data.len() as u64 };
        read_view(self, scope, |view| stage::stage(view, &transaction).map(drop))
    }

    /// Returns the number of bytes that are stored for an object.
    fn stored_bytes(&self, pg: PgId, object: ObjectKey) -> Result<u64> {
        read_view(self, ReadScope::BlockLengths { pg, object }, |view| view::stored_bytes(view, pg, object))
    }

    /// Returns at most `limit` objects after `after`, in order, including tombstones.
    fn list_objects(&self, pg: PgId, after: Option<ObjectKey>, limit: usize) -> Result<Vec<(ObjectKey, ObjectHeader)>> {
        read_view(self, ReadScope::Headers { pg }, |view| view.headers(pg, after, limit))
    }

    /// Returns the PGs that have any content.
    fn pgs(&self) -> Result<Vec<PgId>> {
        read_view(self, ReadScope::Pgs, view::pgs)
    }

    /// Returns the space of the disk.
    fn usage(&self) -> Result<Usage>;

    /// Returns the bytes that the stored data take on the disk. The call may take long.
    ///
    /// # Errors
    /// As [`usage`](Self::usage).
    fn held_bytes(&self) -> Result<u64>;

    /// Returns details of [`held_bytes`](Self::held_bytes).
    fn breakdown(&self) -> Result<Breakdown> {
        Ok(Breakdown::default())
    }

    /// Returns whether a commit may have to wait for other work of the engine, beside its own sync.
    fn is_busy(&self) -> bool {
        false
    }

    /// Returns whether the engine accepts no writes until it is opened again: a write failed on a full disk, or another
    /// OSD has opened the same database.
    fn needs_reopening(&self) -> bool {
        false
    }

    /// Returns whether the engine holds much space that it frees only when it is opened again (I9).
    fn frees_space_by_reopening(&self) -> bool {
        false
    }
}

/// Runs `read` on a view of the engine, and returns its result.
fn read_view<T>(
    engine: &(impl Engine + ?Sized),
    scope: ReadScope<'_>,
    read: impl Fn(&dyn View) -> Result<T>,
) -> Result<T> {
    // A method of a trait object cannot be generic over the result, so the closure stores it here.
    let mut result = None;
    engine.with_view(scope, &mut |view| {
        result = Some(read(view)?);
        Ok(())
    })?;
    Ok(result.expect("an engine that reports success has called the reader"))
}

/// Kind of storage engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum EngineKind {
    /// An LSM tree with a write-ahead log, and object data in segment files: [`fjall::FjallEngine`].
    #[default]
    Fjall,
    /// Objects are plain files: [`file::FileEngine`].
    File,
    /// Everything is in memory, and lost when the process ends: [`memory::MemoryEngine`].
    Memory,
}

impl FromStr for EngineKind {
    type Err = EngineError;

    fn from_str(name: &str) -> Result<Self> {
        let unknown = || EngineError::Invalid(format!("engine `{name}`: there are `fjall`, `file` and `memory`"));
        [Self::Fjall, Self::File, Self::Memory].into_iter().find(|kind| kind.to_string() == name).ok_or_else(unknown)
    }
}

/// Options for opening an engine. The defaults suit a small machine.
#[derive(Clone, Debug, SmartDefault)]
pub struct EngineOptions {
    /// The cluster that the directory must belong to, if it belongs to one already.
    pub cluster: Option<[u8; 16]>,
    /// Bytes of the cache for data that was read from disk.
    #[default(64 << 20)]
    pub cache_bytes: u64,
    /// Bytes of new writes that fjall keeps in memory, for each of its three keyspaces, before it writes a table.
    #[default(32 << 20)]
    pub memtable_bytes: u64,
    /// Bytes from which on a memory engine is full.
    #[default(1 << 30)]
    pub memory_bytes: u64,
    /// Logged changes are written into the tree when no commit came for this time.
    #[default(Duration::from_secs(1))]
    pub idle_flush_delay: Duration,
    /// The switch for the compression of the default engine.
    pub compression: Compression,
}

/// Opens the engine of a data directory, which is created if it does not exist. The [`Directory`] holds the lock of the
/// directory: keep it as long as the engine.
///
/// # Errors
/// [`EngineError::Directory`] says what is wrong with the directory, and what to do.
pub fn open(kind: EngineKind, dir: &Path, options: &EngineOptions) -> Result<(Arc<dyn Engine>, Directory)> {
    if kind == EngineKind::Memory {
        return Ok((Arc::new(memory::MemoryEngine::new(options.memory_bytes)), Directory::in_memory()));
    }
    let directory = Directory::open(dir, kind, options.cluster)?;
    let path = directory.path().to_owned();
    if disk::disk_usage(&path)?.total_bytes == 0 {
        let error =
            "its file system reports no size, so it would always count as full: use one that does, such as ext4";
        return Err(DirectoryError::Io { dir: path, error: error.to_owned() }.into());
    }
    let options = options.clone();
    let open = move || -> Result<Box<dyn Engine>> {
        Ok(match kind {
            EngineKind::Fjall => Box::new(self::fjall::FjallEngine::open(&path, &options)?),
            EngineKind::File => Box::new(file::FileEngine::open(&path, &options)?),
            EngineKind::Memory => unreachable!("returned above"),
        })
    };
    Ok((Arc::new(reopen::ReopeningEngine::new(Box::new(open))?), directory))
}

/// Converts an error of the operating system.
fn io_error(error: &std::io::Error) -> EngineError {
    use std::io::ErrorKind;
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => EngineError::Full,
        // A file ends too early, or contains what no writer has written.
        ErrorKind::UnexpectedEof | ErrorKind::InvalidData => {
            EngineError::Corrupt { what: format!("the store ({error})") }
        }
        _ => EngineError::Io(error.to_string()),
    }
}
