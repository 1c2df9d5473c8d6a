//! The default engine, `--engine fjall`: an LSM tree with a write-ahead log in front of it, and object data in files of
//! their own.
//!
//! | part | content |
//! |---|---|
//! | `log`, `direct` | the write-ahead log; direct I/O |
//! | `extents` | object data and bodies of small files in segment files, and the format of their index |
//! | `tree` | records, headers and that index in the LSM tree of the crate `fjall`, and the collection of its garbage |
//! | `pending` | the changes that are in the log, and not in the tree yet |
//! | `writer`, `page_supply` | the order of the writes of one commit, and the space for its new pages |
//! | `flusher`, `reclaimer` | the threads that write pending changes into the tree, and that free deleted pages |
//!
//! A commit writes its changes into the log with one direct write, and keeps them in memory as *pending* changes. A
//! thread writes them into the tree, thousands at a time and in the order of their keys. Many of them were replaced or
//! deleted by then, and never reach the tree.
//!
//! - The log has two segments. When one is full, the thread writes its changes into the tree, while commits use the
//!   other one.
//! - The tree stores the number of the last log entry that it contains, together with the changes. After a crash, the
//!   later entries are pending again.
//! - A commit with many records goes directly to the tree. If one of its keys has a pending change, the pending changes
//!   are written first, because the log would bring back the older value after a crash.
//! - Reads combine the tree with the pending changes.
//! - Only commits use the log. The thread has no access to it, so a commit may wait for the thread while it holds the
//!   log.

mod direct;
mod extents;
mod flusher;
mod log;
mod page_supply;
mod pending;
mod position;
mod reclaimer;
mod sealed;
mod tree;
mod writer;

use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use pando_proto::PgId;

pub use self::extents::PAGE_BYTES;
pub(crate) use self::extents::PlacedWrite;
use self::extents::{Allocator, PageChanges, PagedView, PlacedWrites, Reservations, Segments, WithBodies};
use self::flusher::{BufferedTree, Flusher};
use self::log::{MAX_FILE_BYTES, WriteAheadLog};
use self::pending::{MergedValues, Pending};
pub use self::tree::Tree;
use self::writer::CommitWriter;
use super::format::{self, Space};
use super::stage::stage_except;
use super::view::KvView;
use super::{
    Breakdown, Compression, DirectoryError, Engine, EngineError, EngineOptions, ObjectKey, Prepared, ReadScope,
    Transaction, Usage, ViewReader,
};
use crate::Result;
use crate::background::BackgroundThread;
use crate::view::KeyRange;

/// Free bytes that a disk keeps when frames are dissolved. That frees space only later, so deletes must not lack any.
const DISSOLVING_MARGIN_BYTES: u64 = 2 * crate::RESERVE_BYTES;

/// See the [module](self).
pub struct FjallEngine {
    /// The thread that writes pending changes into the tree. It ends before the tree is closed.
    _flusher: Flusher,
    /// The thread that frees pages. It ends before the tree is closed.
    _reclaimer: BackgroundThread,
    /// The stored content, which commits, reads and both threads use.
    buffered: Arc<BufferedTree>,
    /// The lock allows one commit at a time.
    writer: Mutex<CommitWriter>,
    /// Length of the log's file, for callers that must not wait for a commit.
    log_bytes: AtomicU64,
    /// The bytes that compression saves in objects, for the same callers.
    saved_object_bytes: AtomicU64,
    /// The log has lacked space for an entry, and has to be read again.
    is_log_in_doubt: AtomicBool,
    /// The store has object data of an older format.
    has_blocks: bool,
}

impl FjallEngine {
    /// Opens the database in `dir`, which exists.
    ///
    /// # Errors
    /// [`DirectoryError::DamagedStore`] for a damaged log, and all errors of [`Tree::open`].
    pub fn open(dir: &Path, options: &EngineOptions) -> Result<Self> {
        let tree_dir = dir.join("fjall");
        let name_damage = |error| match error {
            EngineError::Corrupt { what } => {
                DirectoryError::damaged_store(&tree_dir, &tree_dir, format!("is damaged ({what})")).into()
            }
            other => other,
        };

        // 1. The tree recovers from its own journal. The tree then has the number of the last log entry that it
        // contains.
        let tree = Tree::open(&tree_dir, options)?;

        // 2. The later log entries become pending again. The flush thread writes them into the tree when it starts.
        let (log, entries) = WriteAheadLog::open(dir, tree.log_number().map_err(name_damage)?)?;
        let mut pending = Pending::default();
        for entry in entries {
            pending.newest.add(entry);
        }
        pending.newest.log_number = log.last();

        // 3. The newest state of the allocator may be only in the log, so this read includes the pending changes.
        let [objects, bodies] = Allocator::load(&MergedValues::new(&tree, &pending)).map_err(name_damage)?;
        // A tree that cannot answer may have a damaged block, so reads have to look for blocks.
        let has_blocks = extents::has_blocks(&MergedValues::new(&tree, &pending)).unwrap_or(true);
        let reservations = Reservations::load(&MergedValues::new(&tree, &pending)).map_err(name_damage)?;
        let segments = Segments::open(dir, [objects, bodies], &reservations)?;
        let buffered = BufferedTree::new(tree, segments, reservations, bodies, pending, options.compression.clone());
        let buffered = Arc::new(buffered.map_err(name_damage)?);
        Ok(Self {
            _flusher: Flusher::start(Arc::clone(&buffered), options.idle_flush_delay)?,
            _reclaimer: reclaimer::start(Arc::clone(&buffered))?,
            log_bytes: AtomicU64::new(log.file_bytes()),
            writer: Mutex::new(CommitWriter::new(Arc::clone(&buffered), log, objects)),
            saved_object_bytes: AtomicU64::new(objects.saved_bytes),
            is_log_in_doubt: AtomicBool::new(false),
            buffered,
            has_blocks,
        })
    }

    fn paged<'v, 'p>(&'v self, values: &'v KvView<MergedValues<'p>>) -> PagedView<'v, MergedValues<'p>> {
        PagedView { values, segments: &self.buffered.segments, has_blocks: self.has_blocks }
    }

    /// Passes one state of these ranges to `read`.
    fn with_ranges<T>(&self, ranges: &[KeyRange<'_>], read: impl FnOnce(&KvView<MergedValues<'_>>) -> T) -> T {
        let pending = self.buffered.pending();
        // The lock keeps pending changes from being removed before the tree's state with these changes is fixed.
        let part = pending.part(ranges);
        let snapshot = self.buffered.tree.snapshot();
        drop(pending);
        read(&KvView(MergedValues::with_snapshot(&self.buffered.tree, &part, snapshot)))
    }

    /// Passes one state of these bytes of an object to `read`.
    fn with_object(&self, pg: PgId, object: ObjectKey, bytes: Range<u64>, read: &mut ViewReader<'_>) -> Result<()> {
        // No other header has a key between these two.
        let header = format::object_key(pg, object);
        let after_header = format::block_key(pg, object, 0);
        let data = extents::ranges_of(pg, object, bytes);
        let mut ranges = vec![KeyRange::new(Space::Headers, &header[..], Some(&after_header[..]))];
        ranges.extend(data.iter().map(|keys| KeyRange::new(Space::Blocks, &keys.start[..], Some(&keys.end[..]))));
        // The lock comes before the view, so that no page that the view names is overwritten or freed meanwhile.
        let _reading = self.buffered.segments.object_readers.begin();
        self.with_ranges(&ranges, |values| read(&self.paged(values)))
    }
}

impl Engine for FjallEngine {
    fn commit(&self, transactions: &[Transaction]) -> Result<()> {
        transactions.iter().try_for_each(Transaction::check)?;
        let prepared = Vec::from_iter(transactions.iter().map(|transaction| self.prepare(transaction)));
        self.commit_prepared(transactions, &Vec::from_iter(&prepared))
    }

    fn prepare(&self, transaction: &Transaction) -> Prepared {
        let BufferedTree { tree, segments, reservations, compression, .. } = &*self.buffered;
        let frames = if compression.is_on() { transaction.pack() } else { Vec::new() };
        // Near the end of the disk, only commits take space, so that deletes keep their share of it (I9).
        let has_room =
            |bytes: u64| self.usage().is_ok_and(|it| it.bytes_until_reserve() >= 2 * bytes + it.reserve_bytes());
        let claim = |bytes: u64| has_room(bytes) && tree.claim_space(bytes).is_ok();
        let place = |write| PlacedWrite::new((segments, reservations), transaction.pg, write, &frames, &claim);
        // After an error, the commit writes the data itself, and meets the error again if it lasts.
        let placed = transaction.writes().filter(|write| write.is_large()).flat_map(place).collect();
        Prepared { frames, placed }
    }

    fn compression(&self) -> Option<Compression> {
        Some(self.buffered.compression.clone())
    }

    fn commit_prepared(&self, transactions: &[Transaction], prepared: &[&Prepared]) -> Result<()> {
        let mut writer = self.writer.lock().map_err(|_| EngineError::Io("an earlier commit panicked".to_owned()))?;
        self.buffered.check()?;

        // 1. Staging computes the new values from the present state, and writes nothing. The other threads change only
        //    pages that are pending or freed, so these reads need no lock of the segments.
        let pending = self.buffered.pending();
        let values = KvView(MergedValues::new(&self.buffered.tree, &pending));
        let view = self.paged(&values);
        let placed = PlacedWrites::new(&self.buffered.reservations, prepared, transactions, self.has_blocks)?;
        let mut staged = stage_except(&view, transactions, |data| placed.is_undisturbed(data))?;
        let mut pages = PageChanges::new(&view, std::mem::take(&mut staged.blocks), &placed)?;
        let settlement = pages.use_placed(&self.buffered.reservations, &placed)?;
        pages.use_frames(prepared.iter().flat_map(|prepared| &prepared.frames));
        let spare_bytes = std::cell::LazyCell::new(|| self.buffered.tree.spare_bytes());
        pages.trim_frames(&view, |bytes| bytes + DISSOLVING_MARGIN_BYTES <= *spare_bytes);
        // The writer changes the pending changes, and may wait for the flush thread. Both need their write lock.
        drop(values);
        drop(pending);

        // 2. The writer makes the result durable, and then visible.
        let outcome = writer.write(&staged, &pages);
        if let (Ok(()), Some(settlement)) = (&outcome, &settlement) {
            self.buffered.reservations.confirm(settlement);
        }
        self.log_bytes.store(writer.log_bytes(), Ordering::Relaxed);
        self.saved_object_bytes.store(writer.saved_bytes(), Ordering::Relaxed);
        self.is_log_in_doubt.store(writer.is_in_doubt(), Ordering::Relaxed);
        outcome
    }

    fn get(&self, pg: PgId, key: &[u8]) -> Result<Option<Bytes>> {
        let full = format::record_key(pg, key);
        let pending = self.buffered.pending().get(Space::Records, &full).cloned();
        let sealed = match pending {
            Some(change) => change.value,
            // The tree contains a change before it is removed from the pending ones.
            None if format::is_body(&full) => {
                let segments = &self.buffered.segments;
                let _reading = segments.body_readers.begin();
                let stored = self.buffered.tree.stored_record(&full)?;
                stored.map(|stored| extents::whole_body(&full, stored, segments)).transpose()?
            }
            None => self.buffered.tree.stored_record(&full)?,
        };
        sealed.map(|sealed| format::unseal(Space::Records, &full, &sealed)).transpose()
    }

    fn with_view(&self, scope: ReadScope<'_>, read: &mut ViewReader<'_>) -> Result<()> {
        match scope {
            ReadScope::Records { pg, start, end, cuts_bodies } => {
                let (start, end) = format::record_range(pg, start, end);
                let segments = &self.buffered.segments;
                let _reading = segments.body_readers.begin();
                self.with_ranges(&[KeyRange::new(Space::Records, &start, end.as_deref())], |KvView(values)| {
                    read(&KvView(WithBodies { values, segments, cuts_bodies }))
                })
            }
            ReadScope::Header { pg, object } => self.with_object(pg, object, 0..0, read),
            ReadScope::Data { pg, object, offset, length } => {
                self.with_object(pg, object, offset..offset.saturating_add(length), read)
            }
            ReadScope::BlockLengths { pg, object } => self.with_object(pg, object, 0..u64::MAX, read),
            ReadScope::Headers { pg } => {
                let start = format::pg_key(pg);
                let end = format::pg_end(pg);
                self.with_ranges(&[KeyRange::new(Space::Headers, &start, end.as_deref())], |values| read(values))
            }
            ReadScope::Pgs => {
                let ranges = [Space::Records, Space::Headers].map(|space| KeyRange::new(space, &[], None));
                self.with_ranges(&ranges, |values| read(values))
            }
        }
    }

    fn held_bytes(&self) -> Result<u64> {
        Ok(self.buffered.tree.held_bytes()? + self.buffered.segments.held_bytes()?.all)
    }

    fn breakdown(&self) -> Result<Breakdown> {
        // The tree of an older format has objects too.
        let object_bytes = if self.has_blocks { None } else { Some(self.buffered.segments.held_bytes()?.of_objects) };
        let saved_bytes =
            self.saved_object_bytes.load(Ordering::Relaxed) + self.buffered.saved_body_bytes.load(Ordering::Relaxed);
        Ok(Breakdown { object_bytes, saved_bytes })
    }

    fn usage(&self) -> Result<Usage> {
        let usage = self.buffered.tree.usage()?;
        // Pending changes still have to be written into fjall's journal, and then into a table.
        let pending = self.buffered.pending().bytes() as u64;
        let log_growth = MAX_FILE_BYTES.saturating_sub(self.log_bytes.load(Ordering::Relaxed));
        Ok(Usage { needed_bytes: usage.needed_bytes + 2 * pending + log_growth, ..usage })
    }

    fn is_busy(&self) -> bool {
        self.writer.try_lock().is_err() || self.buffered.is_flushing()
    }

    fn needs_reopening(&self) -> bool {
        let has_failed = self.is_log_in_doubt.load(Ordering::Relaxed) || self.buffered.tree.needs_reopening();
        has_failed && !self.buffered.has_final_error()
    }

    fn frees_space_by_reopening(&self) -> bool {
        !self.buffered.has_final_error() && self.buffered.tree.frees_space_by_reopening()
    }
}
