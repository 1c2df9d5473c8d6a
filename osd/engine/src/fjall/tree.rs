//! LSM tree of the default engine. Without log and extents, the tree is the engine of directory format 1. Tests use it
//! that way to write old directories.
//!
//! One commit is one batch over three keyspaces. fjall writes the batch to its journal and syncs it with fdatasync
//! before it becomes visible. So commits are atomic and durable, and no reader sees what can still be lost. Blocks are
//! stored apart from their keys (key-value separation), so that compaction does not rewrite file data.

mod collection;
mod collector;
mod disk_share;
mod file_sizes;
mod files;
mod garbage;
mod journal;
mod merger;
mod merges;
mod reserve;
mod rewrite;
mod settings;
mod store;

use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use fjall::{
    CompressionType, Database, Keyspace, KeyspaceCreateOptions, KvSeparationOptions, LsmError, PersistMode, Readable,
    Snapshot,
};
use pando_proto::PgId;
use pando_rpc::directory::{create_data_directory, sync};
use parking_lot::Mutex;

use self::collector::Collector;
use self::disk_share::DiskShare;
use self::file_sizes::{FileSizes, planned_table_bytes};
use self::files::open_error;
use self::garbage::DeletedData;
use self::reserve::Reserve;
use self::store::{OWN_KEYS, Store};
use super::position::{JournalPosition, Position};
use super::sealed::{SealedChange, SealedChanges};
use crate::background::BackgroundThread;
use crate::format::{self, Space};
use crate::stage::stage;
use crate::view::{KeyRange, KeyValues, KvView, Visitor};
use crate::{DirectoryError, Engine, EngineError, EngineOptions, ReadScope, Result, Transaction, Usage, ViewReader};

/// Threads that write memtables into tables. One of them may wait for a merge of all tables.
const WORKER_THREADS: usize = 2;
/// Bytes of the journals at which fjall writes memtables into tables. fjall's smallest value keeps reopening quick.
const MAX_JOURNAL_BYTES: u64 = 256 << 20;

/// Free bytes that a commit leaves beside those for new tables and merges.
const MARGIN_BYTES: u64 = 2 << 20;
/// The smaller margin of a batch with deletes, which has to fit when writes have taken all they can.
const DELETE_MARGIN_BYTES: u64 = 1 << 20;
/// The time for which commits leave the space alone that merges need.
const MERGE_SPACE_TIMEOUT: Duration = Duration::from_secs(2);

/// A journal of at least this size is replaced by a new one when the database is opened.
const MIN_SEALED_JOURNAL_BYTES: u64 = 2 << 20;
/// The journal may take this part of a disk on which files have no space left.
const JOURNAL_DIVISOR: u64 = 128;
/// Free bytes with which the database is opened, if the reserve has them. fjall writes what it recovers into tables.
const OPEN_BYTES: u64 = 8 << 20;

/// A merge of tables rewrites at most this part of the value files that contain many deleted values. A full disk has no
/// space for more.
const MAX_MOVED_FRACTION: f32 = 0.05;

/// The part of the default engine that keeps its keys in an LSM tree of fjall.
pub struct Tree {
    /// The thread that frees space. It ends before the database is closed.
    collector: Collector,
    /// The thread that merges tables. It ends before the database is closed.
    merger: BackgroundThread,
    /// The open database.
    store: Store,
    /// The directory of the database.
    dir: PathBuf,
    /// The time since which commits are refused for lack of space.
    full_since: Mutex<Option<Instant>>,
    /// The state before the batch that is being written. A new snapshot could have a part of that batch, because each
    /// new table of fjall's workers makes all earlier sequence numbers visible.
    before_batch: Mutex<Option<Snapshot>>,
}

impl Tree {
    /// Opens the database in `dir`, which is created if it does not exist.
    ///
    /// # Errors
    /// [`EngineError::Corrupt`] if its files are damaged; [`EngineError::Directory`] if another process uses the
    /// database, or if a journal is damaged and acknowledged commits would be lost.
    pub fn open(dir: &Path, options: &EngineOptions) -> Result<Self> {
        let io = |error: std::io::Error| DirectoryError::from_io(dir, &error);
        // fjall syncs the entries in `dir`, but not the entry of `dir` in its parent directory.
        create_data_directory(dir).map_err(io)?;
        // fjall would accept missing files and a damaged journal, and lose commits. So these checks come first.
        files::check(dir)?;
        let is_whole = journal::check(dir)?;
        let reserve = Arc::new(Reserve::open(dir));
        reserve.provide(OPEN_BYTES)?;
        // fjall deletes only sealed journals. So a long journal is sealed now, and the flush below frees its space.
        let seals_journal = is_whole && journal::newest_bytes(dir).map_err(io)? >= MIN_SEALED_JOURNAL_BYTES;
        // A full disk may lack the space for an empty file. The database then opens with the old journal.
        if seals_journal
            && let Err(error) = journal::seal(dir)
            && crate::io_error(&error) != EngineError::Full
        {
            return Err(io(error).into());
        }
        let mut store = open_store(dir, options, &reserve)?;
        if settings::are_old(&store.records) {
            drop(store);
            if let Err(error) = settings::update(dir) {
                tracing::warn!(%error, "the database keeps the settings of an older release until it is opened again");
            }
            store = open_store(dir, options, &reserve)?;
        }
        // fjall does not sync the directories of new keyspaces either.
        sync(&dir.join("keyspaces")).map_err(io)?;
        if seals_journal && let Err(error) = store.flush() {
            tracing::warn!(%error, "the old journal stays until its content can be written into tables");
        }
        let collector = Collector::start(store.clone())?;
        Ok(Self {
            collector,
            merger: merger::start(store.clone())?,
            store,
            dir: dir.to_owned(),
            full_since: Mutex::default(),
            before_batch: Mutex::default(),
        })
    }

    /// Writes the memtables into tables now, so that later reads come from there. For tests and measurements.
    ///
    /// # Errors
    /// As [`Engine::commit`].
    pub fn flush(&self) -> Result<()> {
        self.store.flush()
    }

    fn view(&self) -> KvView<TreeSnapshot<'_>> {
        KvView(self.snapshot())
    }

    /// Returns the current state of the tree.
    pub(super) fn snapshot(&self) -> TreeSnapshot<'_> {
        // The lock keeps a batch from beginning before the snapshot is taken.
        let before_batch = self.before_batch.lock();
        TreeSnapshot { tree: self, snapshot: before_batch.clone().unwrap_or_else(|| self.store.database.snapshot()) }
    }

    fn space(&self, space: Space) -> &Keyspace {
        match space {
            Space::Records => &self.store.records,
            Space::Headers => &self.store.headers,
            Space::Blocks => &self.store.blocks,
        }
    }

    /// Writes changes in one synced batch, in the given order. `log_number` is the number of the last log entry that the
    /// changes complete in the tree.
    ///
    /// # Errors
    /// All errors of [`Engine::commit`], except [`EngineError::Corrupt`].
    pub(super) fn apply<'c>(
        &self,
        changes: impl Iterator<Item = &'c SealedChange>,
        replaced_bytes: u64,
        log_number: Option<u64>,
    ) -> Result<()> {
        self.write(&mut *self.store.lock_commits()?, changes, replaced_bytes, log_number)
    }

    fn write<'c>(
        &self,
        position: &mut JournalPosition,
        changes: impl Iterator<Item = &'c SealedChange>,
        replaced_bytes: u64,
        log_number: Option<u64>,
    ) -> Result<()> {
        let mut batch = self.store.database.batch().durability(Some(PersistMode::SyncData));
        let mut written = 0;
        let mut records = 0;
        let mut deleted_key_bytes = 0;
        for SealedChange { space, key, value } in changes {
            match value {
                Some(value) => {
                    written += value.len() as u64;
                    // The tree keeps copies, because parts of a shared buffer would keep all of it in memory.
                    batch.insert(self.space(*space), &key[..], &value[..]);
                }
                None => {
                    records += u64::from(*space == Space::Records);
                    deleted_key_bytes += key.len() as u64;
                    batch.remove(self.space(*space), &key[..]);
                }
            }
        }
        // The number is in the same batch as the changes, so a crash keeps both or neither.
        if let Some(number) = log_number {
            batch.insert(&self.store.headers, OWN_KEYS.log_number, number.to_be_bytes());
        }
        if batch.is_empty() {
            return Ok(());
        }
        // The data is written into the journal, and later into a table.
        let margin = if deleted_key_bytes > 0 { DELETE_MARGIN_BYTES + 2 * deleted_key_bytes } else { MARGIN_BYTES };
        self.claim_with_margin(2 * written + margin.min(MARGIN_BYTES))?;
        // The counter of deleted data is in the batch too, so that the collector knows the garbage after a crash.
        let activity = self.collector.activity();
        let newly_deleted = DeletedData { block_bytes: replaced_bytes, records };
        let deleted = activity.deleted().plus(newly_deleted);
        if newly_deleted != DeletedData::default() {
            batch.insert(&self.store.headers, OWN_KEYS.deleted, deleted.encode());
        }
        // The batch gets this number or a later one.
        let next = Position { journal: position.journal(), batch: self.store.database.seqno() };
        *self.before_batch.lock() = Some(self.store.database.snapshot());
        let outcome = batch.commit();
        *self.before_batch.lock() = None;
        outcome.map_err(|error| match engine_error(error) {
            // `Corrupt` would mean that nothing was done, and only staging can say that.
            EngineError::Corrupt { what } => EngineError::Io(format!("cannot write to {what}")),
            other => other,
        })?;
        activity.written_bytes.fetch_add(written, Ordering::Relaxed);
        activity.set_deleted(deleted);
        position.note(next);
        Ok(())
    }

    /// Returns the value under the full key of a record, as it is stored. A read of one value needs no snapshot, because
    /// a batch becomes visible only after its sync.
    pub(super) fn stored_record(&self, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.store.records.get(key).map_err(|e| value_error(Space::Records, key, e))?.map(Bytes::from))
    }

    /// Returns the number of the last log entry whose changes are in the tree; 0 if there was no log.
    pub(super) fn log_number(&self) -> Result<u64> {
        let stored = self.store.headers.get(OWN_KEYS.log_number).map_err(engine_error)?;
        Ok(stored.and_then(|bytes| bytes[..].try_into().ok()).map_or(0, u64::from_be_bytes))
    }

    /// Refuses to take so many bytes of the disk if new tables and merges would lack space then. A failed write of a table
    /// makes the database unusable until it is opened again.
    pub(super) fn claim_space(&self, bytes: u64) -> Result<()> {
        self.claim_with_margin(bytes + MARGIN_BYTES)
    }

    /// Returns the bytes that [`claim_space`](Self::claim_space) would grant at once. Nothing waits or changes.
    pub(super) fn spare_bytes(&self) -> u64 {
        let kept_bytes = MARGIN_BYTES + self.store.worker_bytes();
        self.store.reserve.usage().map_or(0, |usage| usage.free_bytes().saturating_sub(kept_bytes))
    }

    /// Returns the size of the [`Reserve`], which counts as spare.
    pub(super) fn reserved_bytes(&self) -> u64 {
        self.store.reserve.bytes()
    }

    /// Claims the bytes of a commit, which include its margin.
    fn claim_with_margin(&self, commit: u64) -> Result<()> {
        self.store.wait_for_workers()?;
        let free_bytes = self.store.reserve.usage()?.free_bytes();
        let wanted = commit + self.store.worker_bytes();
        let mut full_since = self.full_since.lock();
        if free_bytes >= wanted {
            *full_since = None;
            return self.store.reserve.provide(wanted);
        }
        // The disk is short of space. Commits are refused for a while, so that merges and the collector can free some.
        self.collector.request_collection();
        // A merge that lacks space can be repeated, and deletes may free space for it.
        let has_waited = full_since.get_or_insert_with(Instant::now).elapsed() >= MERGE_SPACE_TIMEOUT;
        let least = commit + self.store.database.write_buffer_size();
        if has_waited && free_bytes >= least {
            return self.store.reserve.provide(least);
        }
        Err(EngineError::Full)
    }
}

impl Drop for Tree {
    /// The collector may take long to end. A merge that began meanwhile would take as long again.
    fn drop(&mut self) {
        self.merger.stop();
    }
}

/// Opens the database in `dir`, and creates its keyspaces if necessary.
fn open_store(dir: &Path, options: &EngineOptions, reserve: &Arc<Reserve>) -> Result<Store> {
    let database = Database::builder(dir)
        .cache_size(options.cache_bytes)
        .worker_threads(WORKER_THREADS)
        .max_journaling_size(MAX_JOURNAL_BYTES)
        // File data is mostly compressed or small already, and each commit waits for the journal.
        .journal_compression(CompressionType::None)
        .open()
        .map_err(|e| open_error(dir, e))?;
    let sizes = FileSizes::of(crate::disk::disk_usage(dir)?.total_bytes, options);
    let config = || settings::for_new_keyspace(&sizes);
    let keyspace =
        |name, config: KeyspaceCreateOptions| database.keyspace(name, || config).map_err(|e| open_error(dir, e));
    let separate = KvSeparationOptions::default()
        .compression(CompressionType::None)
        .file_target_size(sizes.value_file)
        .age_cutoff(MAX_MOVED_FRACTION);
    let position = journal::newest(dir)
        .and_then(|journal| JournalPosition::open(dir, journal))
        .map_err(|error| DirectoryError::from_io(dir, &error))?;
    let records = keyspace("records", config())?;
    Ok(Store {
        table_bytes: planned_table_bytes(&records, &sizes),
        records,
        headers: keyspace("headers", config())?,
        blocks: keyspace("blocks", config().with_kv_separation(Some(separate)))?,
        database,
        reserve: Arc::clone(reserve),
        disk: Arc::new(DiskShare::register(dir)),
        committing: Arc::new(position.into()),
        merging: Arc::default(),
        has_failed_merge: Arc::default(),
        largest_merge: Arc::default(),
    })
}

/// One state of the tree.
pub(super) struct TreeSnapshot<'e> {
    tree: &'e Tree,
    snapshot: Snapshot,
}

impl TreeSnapshot<'_> {
    fn iter(&self, KeyRange { space, start, end }: KeyRange<'_>) -> Option<fjall::Iter> {
        if end.is_some_and(|end| end <= start) {
            return None;
        }
        let bounds = (Bound::Included(start), end.map_or(Bound::Unbounded, Bound::Excluded));
        Some(self.snapshot.range::<&[u8], _>(self.tree.space(space), bounds))
    }
}

impl KeyValues for TreeSnapshot<'_> {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>> {
        let value = self.snapshot.get(self.tree.space(space), key);
        Ok(value.map_err(|e| value_error(space, key, e))?.map(Bytes::from))
    }

    fn range(&self, keys: KeyRange<'_>, visit: Visitor<'_, Bytes>) -> Result<()> {
        for guard in self.iter(keys).into_iter().flatten() {
            let (key, value) = guard.into_inner().map_err(|e| value_error(keys.space, keys.start, e))?;
            if !visit(key.into(), value.into())? {
                break;
            }
        }
        Ok(())
    }

    fn lengths(&self, keys: KeyRange<'_>, visit: Visitor<'_, usize>) -> Result<()> {
        for guard in self.iter(keys).into_iter().flatten() {
            let (key, length) =
                key_and_length(self, keys.space, guard).map_err(|e| value_error(keys.space, keys.start, e))?;
            if !visit(key, length)? {
                break;
            }
        }
        Ok(())
    }
}

/// Returns a key and the length of its value. Separated values are not read: their length is stored beside the key.
fn key_and_length(view: &TreeSnapshot<'_>, space: Space, guard: fjall::Guard) -> fjall::Result<(Bytes, usize)> {
    if space != Space::Blocks {
        let (key, value) = guard.into_inner()?;
        return Ok((key.into(), value.len()));
    }
    let key = guard.key()?;
    let length = view.snapshot.size_of(view.tree.space(space), &key)?;
    Ok((key.into(), length.unwrap_or_default() as usize))
}

impl Engine for Tree {
    fn commit(&self, transactions: &[Transaction]) -> Result<()> {
        let mut position = self.store.lock_commits()?;
        let changes = SealedChanges::new(&stage(&self.view(), transactions)?);
        self.write(&mut position, changes.changes.iter(), changes.replaced_bytes, None)
    }

    fn get(&self, pg: PgId, key: &[u8]) -> Result<Option<Bytes>> {
        let key = format::record_key(pg, key);
        self.stored_record(&key)?.map(|sealed| format::unseal(Space::Records, &key, &sealed)).transpose()
    }

    fn with_view(&self, _: ReadScope<'_>, read: &mut ViewReader<'_>) -> Result<()> {
        read(&self.view())
    }

    fn held_bytes(&self) -> Result<u64> {
        // fjall's figure for the database has the whole length of the journal, most of which is a hole.
        let journal_bytes = journal::held_bytes(&self.dir).map_err(|error| EngineError::Io(error.to_string()))?;
        Ok(journal_bytes + self.store.keyspaces().into_iter().map(Keyspace::disk_space).sum::<u64>())
    }

    fn usage(&self) -> Result<Usage> {
        self.store.usage()
    }

    fn is_busy(&self) -> bool {
        self.store.committing.try_lock().is_err() || self.store.is_busy()
    }

    fn needs_reopening(&self) -> bool {
        self.store.check().is_err()
    }

    /// fjall lets a journal grow to 64 MB, also by deletes. That may be more than a full disk has left.
    fn frees_space_by_reopening(&self) -> bool {
        let (Ok(usage), Ok(journal_bytes)) = (self.store.usage(), journal::newest_bytes(&self.dir)) else {
            return false;
        };
        let databases = self.store.disk.databases();
        let spare_bytes = (usage.free_bytes() / databases).saturating_sub(self.store.worker_bytes());
        // On a small disk, the journal also must not take much of the space that files could have. That is not worth
        // stopping all reads until a large merge has ended.
        let tolerated_bytes = (usage.total_bytes / JOURNAL_DIVISOR).max(usage.bytes_until_reserve() / 3) / databases;
        let is_in_the_way = journal_bytes >= tolerated_bytes && !self.collector.is_merging_early();
        let is_too_long = is_in_the_way || journal_bytes >= spare_bytes / 3;
        self.collector.needs_restart() || (journal_bytes >= MIN_SEALED_JOURNAL_BYTES && is_too_long)
    }
}

/// Converts an error in reading a value. fjall's own checksums have the same meaning as those of the engine.
fn value_error(space: Space, key: &[u8], error: fjall::Error) -> EngineError {
    match engine_error(error) {
        EngineError::Corrupt { .. } => format::corrupt(space, key),
        other => other,
    }
}

fn tree_error(error: LsmError) -> EngineError {
    engine_error(error.into())
}

fn engine_error(error: fjall::Error) -> EngineError {
    let corrupt = |error: &fjall::Error| EngineError::Corrupt { what: format!("the database ({error})") };
    match &error {
        fjall::Error::Io(e) | fjall::Error::Storage(LsmError::Io(e)) => crate::io_error(e),
        fjall::Error::Storage(_)
        | fjall::Error::JournalRecovery(_)
        | fjall::Error::Decompress(_)
        | fjall::Error::InvalidTrailer
        | fjall::Error::InvalidTag(_)
        | fjall::Error::Unrecoverable => corrupt(&error),
        // fjall does not report why one of its workers has failed. Most often the disk was full, perhaps only for a
        // moment. The attempt to open the database again shows the cause.
        fjall::Error::Poisoned => EngineError::Full,
        _ => EngineError::Io(error.to_string()),
    }
}

#[cfg(test)]
mod tests;
