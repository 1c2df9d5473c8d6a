//! State of a cache, and the checks that a call may use the copy.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lru::LruCache;
use pando_mds_core::api::BatchId;
use pando_mds_core::leases::{LeasedCopy, MAX_LOG_ENTRIES, covering_dir};
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::{Acquire, InodeRecord, Placement, WantedRecords};
use pando_proto::{Ino, Rank, SubtreeId};
use tokio::sync::Semaphore;
use tonic::transport::Channel;

use super::buffers::WriteBuffers;
use super::leases::{Lease, Leases};
use super::log::Log;
use super::losses::Losses;
use super::read_ahead;
use super::stream::Stream;
use super::tokens::Tokens;
use super::types::{CacheOptions, Coverage, Need};
use crate::session::{ReadHandle, Session};

/// Time between two checks for leases that have ended by time.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Number of inodes whose subtree the cache remembers.
const MAX_HINTS: NonZeroUsize = NonZeroUsize::new(16 * 1024).unwrap();
/// Largest size of all logs, in bytes (R42).
const MAX_LOG_BYTES: usize = 16 << 20;
/// Largest size of all logs while the cluster has little space. They have to fit into the reserve of a full disk (R42).
const LOW_SPACE_LOG_BYTES: usize = 1 << 20;
/// The logs take at most this part of the free space, but may always take so many bytes. A small cluster fills up
/// between two questions about its space, and its reserve has to take the logs of several clients.
const FREE_SPACE_DIVISOR: u64 = 256;
const MIN_LOG_BYTES: usize = 128 << 10;
/// The cluster has little space if fewer bytes are free, and less than half of it (R42).
const MIN_FREE_BYTES: u64 = 2 << 30;
/// Largest number of entries in all logs while data wait for space. Only deletes and locks are added then (R61).
const MAX_ENTRIES_WHILE_FULL: usize = 3 * MAX_LOG_ENTRIES;

/// A file that is open through the cache.
#[derive(Default)]
pub(super) struct OpenInode {
    /// The number of opens.
    pub count: usize,
    /// The handle that keeps the file after its removal, once no lease does that (R33).
    pub handle: Option<Arc<ReadHandle>>,
    /// A lock on the file was lost with a log.
    pub has_lost_locks: bool,
    /// The file was removed with data that waited for space. Its content is wrong, so reads and writes fail (R61).
    pub is_discarded: bool,
}

/// State of a cache. All calls and tasks share it under one lock.
pub(super) struct State {
    /// The session of the cache.
    pub session: Arc<Session>,
    options: CacheOptions,
    /// The records that the leases cover.
    pub copy: LeasedCopy,
    /// The leases on directories.
    pub leases: Leases,
    /// The data that are neither in the log nor in objects.
    pub buffers: WriteBuffers,
    /// The chunks that open files may still read ahead.
    pub read_ahead_memory: Arc<Semaphore>,
    /// The changes that could not be stored.
    pub losses: Losses,
    /// The signed tokens for objects.
    pub tokens: Tokens,
    /// The open files.
    pub open: BTreeMap<Ino, OpenInode>,
    /// The streams to the owners of subtrees, with their logs.
    pub streams: BTreeMap<SubtreeId, Stream>,
    /// The number of the last stream.
    pub last_stream: u64,
    /// The connections that carry the streams, each with the incarnation of its rank.
    pub channels: BTreeMap<Rank, (u64, Channel)>,
    /// The subtrees in which inodes were seen last.
    pub hints: LruCache<Ino, SubtreeId>,
    /// The number of the last entry of all logs.
    pub last_batch: BatchId,
    /// The data pool may refuse writes soon, so they are not buffered (R42).
    pub is_space_low: bool,
    /// The largest size of all logs that the free space of the cluster allows (R42).
    max_log_bytes: usize,
    /// The last time at which the cache has downgraded idle leases for a reader.
    pub made_way_at: Duration,
    /// The cache has given up its leases for good.
    pub is_closed: bool,
}

impl State {
    pub fn new(session: Arc<Session>, options: CacheOptions) -> Self {
        Self {
            copy: LeasedCopy::new(session.client, options.bytes / 2),
            session,
            options,
            leases: Leases::default(),
            buffers: WriteBuffers::default(),
            read_ahead_memory: read_ahead::memory_for(options.bytes),
            losses: Losses::new(),
            tokens: Tokens::new(),
            open: BTreeMap::new(),
            streams: BTreeMap::new(),
            last_stream: 0,
            channels: BTreeMap::new(),
            hints: LruCache::new(MAX_HINTS),
            last_batch: BatchId(0),
            is_space_low: false,
            made_way_at: Duration::ZERO,
            max_log_bytes: MAX_LOG_BYTES,
            is_closed: false,
        }
    }

    /// Frees the records and leases of a session that has ended. Open files may keep the state for a long time.
    pub fn clear(&mut self) {
        self.copy = LeasedCopy::new(self.session.client, 0);
        self.leases.clear();
        self.streams.clear();
        self.channels.clear();
    }

    /// Gives up all leases for good.
    pub fn detach_all(&mut self) {
        self.is_closed = true;
        self.streams.values_mut().for_each(Stream::detach);
    }

    /// Stops using the present stream to a subtree.
    pub fn disconnect(&mut self, subtree: SubtreeId) {
        let Some(stream) = self.streams.get_mut(&subtree) else { return };
        for token in stream.disconnect() {
            self.copy.end_fetch(token);
        }
    }

    pub fn now(&self) -> Duration {
        self.session.clock.boottime()
    }

    /// Returns the memory for written data, and again for the leases and their index, in bytes.
    pub fn eighth_of_budget(&self) -> usize {
        usize::try_from(self.options.bytes / 8).unwrap_or(usize::MAX)
    }

    pub fn log(&self, subtree: SubtreeId) -> Option<&Log> {
        self.streams.get(&subtree).map(|stream| &stream.log)
    }

    /// Returns the lease that covers an inode of the copy. The lease may have ended by time.
    pub fn lease_of(&self, ino: Ino) -> Option<Lease> {
        self.leases.get(self.copy.covering_dir(ino)?).copied()
    }

    /// Returns the subtree of the first of these inodes whose subtree is known, or else the root subtree.
    pub fn subtree_of(&mut self, inodes: &[Ino]) -> SubtreeId {
        let mut find =
            |ino: &Ino| self.lease_of(*ino).map(|lease| lease.subtree).or_else(|| self.hints.get(ino).copied());
        let known = inodes.iter().find_map(&mut find);
        known.and_then(|subtree| self.session.map.current().successor(subtree)).unwrap_or(ROOT_SUBTREE)
    }

    /// Returns the files in these directories that have written data.
    pub fn dirty_files_in(&self, dirs: &[Ino]) -> Vec<Ino> {
        let is_in_dirs = |ino: &Ino| self.copy.covering_dir(*ino).is_some_and(|dir| dirs.contains(&dir));
        self.buffers.files().filter(is_in_dirs).collect()
    }

    /// Returns true if one of these directories has written data, or entries in the log that are not durable.
    pub fn has_unstored_changes(&self, dirs: &[Ino]) -> bool {
        let is_in_log = |lease: &Lease| {
            self.log(lease.subtree)
                .is_some_and(|log| !log.is_durable(lease.last_entry) || log.has_ahead(lease.last_delete_ahead))
        };
        dirs.iter().filter_map(|dir| self.leases.get(*dir)).any(is_in_log) || !self.dirty_files_in(dirs).is_empty()
    }

    /// Checks that the leases on these directories allow a read. The caller has read the copy before (R31).
    pub fn check_read(&mut self, dirs: &[Ino]) -> Result<Option<Coverage>, Need> {
        if dirs.is_empty() {
            return Err(Need::Rank);
        }
        let now = self.now();
        let mut is_covered = true;
        for dir in dirs {
            if self.leases.suspended(*dir).is_some() {
                return Err(Need::Lease(Acquire { ino: dir.0, ..Acquire::default() }));
            }
            let lease = self.leases.touch(*dir, now).ok_or(Need::Rank)?;
            let stream = self.streams.get(&lease.subtree).ok_or(Need::Rank)?;
            if lease.ends_at.is_some_and(|end| now >= end) {
                return Err(Need::Progress("the end of a lease"));
            }
            if lease.grant.exclusive && now >= stream.exclusive_until {
                return Err(Need::Progress("the renewal of a lease"));
            }
            if !lease.grant.exclusive && now >= stream.shared_until {
                return Err(Need::Rank);
            }
            // The outer cache may keep the answer only if the next check still comes in time.
            is_covered &= lease.ends_at.is_none() && now + CHECK_INTERVAL < stream.shared_until;
            is_covered &= now >= lease.covers_from;
        }
        Ok(is_covered.then_some(Coverage(self.leases.invalidations())))
    }

    /// Checks that the leases on these directories, and the log, allow a change. Returns the subtree of the log.
    pub fn check_change(&mut self, dirs: &[Ino]) -> Result<SubtreeId, Need> {
        self.check_read(dirs)?;
        let subtree = self.leases.get(dirs[0]).ok_or(Need::Rank)?.subtree;
        let is_elsewhere = |dir: &Ino| self.leases.get(*dir).is_none_or(|lease| lease.subtree != subtree);
        if !self.options.writes_back || dirs.iter().any(is_elsewhere) {
            return Err(Need::Rank);
        }
        for &dir in dirs {
            // R61: a recall that waits for space must not block the deletes that make space.
            let waits_for_space = self.buffers.waits_for_space_in(subtree) && self.has_unstored_changes(&[dir]);
            if self.leases.is_recalled(dir) && !waits_for_space {
                return Err(Need::Progress("the recall of a lease"));
            }
            if !self.leases.get(dir).is_some_and(|lease| lease.grant.exclusive) {
                return Err(Need::Lease(Acquire { ino: dir.0, exclusive: true, ..Acquire::default() }));
            }
            self.leases.touch_for_change(dir);
        }
        let is_ending = self.streams.get(&subtree).is_some_and(|stream| self.now() < stream.ending_until);
        if is_ending && !self.buffers.waits_for_space_in(subtree) {
            return Err(Need::Progress("the recall of a lease"));
        }
        self.check_log_room(subtree)?;
        Ok(subtree)
    }

    /// Limits buffers and logs to what the cluster can still store (R42).
    pub fn note_space(&mut self, free_bytes: u64, total_bytes: u64) {
        self.is_space_low = free_bytes < MIN_FREE_BYTES.min(total_bytes / 2);
        let largest = if self.is_space_low { LOW_SPACE_LOG_BYTES } else { MAX_LOG_BYTES };
        let share = usize::try_from(free_bytes / FREE_SPACE_DIVISOR).unwrap_or(largest);
        self.max_log_bytes = share.clamp(MIN_LOG_BYTES, largest);
    }

    /// Checks that the logs can take another change in a subtree.
    fn check_log_room(&self, subtree: SubtreeId) -> Result<(), Need> {
        let entries: usize = self.streams.values().map(|stream| stream.log.len()).sum();
        if self.buffers.waits_for_space() {
            return if entries < MAX_ENTRIES_WHILE_FULL { Ok(()) } else { Err(Need::Space) };
        }
        let bytes: usize = self.streams.values().map(|stream| stream.log.bytes()).sum();
        let has_room = self.streams.get(&subtree).is_none_or(Stream::has_room)
            && entries < MAX_LOG_ENTRIES
            && bytes <= self.max_log_bytes.min(self.eighth_of_budget());
        if has_room { Ok(()) } else { Err(Need::Progress("room in the log")) }
    }

    /// Returns an inode that a lease covers, and the lease.
    pub fn leased_inode(&mut self, ino: Ino) -> Result<(Arc<InodeRecord>, Lease), Need> {
        let inode = self.copy.inode(ino).ok_or(Need::Lease(Acquire { ino: ino.0, ..Acquire::default() }))?;
        let dir = covering_dir(ino, &inode).ok_or(Need::Rank)?;
        self.check_read(&[dir])?;
        Ok((inode, *self.leases.get(dir).ok_or(Need::Rank)?))
    }

    /// Returns the placement of a file in objects, with the token of the stream whose lease covers the file (R54).
    pub fn object_placement(&self, subtree: SubtreeId, inode: &InodeRecord) -> Option<Placement> {
        let placement = LeasedCopy::object_placement(inode)?;
        let token_epoch = self.streams.get(&subtree).map_or(0, |stream| stream.token_epoch);
        Some(Placement { token_epoch, ..placement })
    }

    /// Returns true if the token of a stream does not suffice (R76).
    pub fn needs_signed_tokens(&self, subtree: SubtreeId) -> bool {
        self.streams.get(&subtree).is_some_and(|stream| stream.needs_signed_tokens)
    }

    /// Returns the inline body of a file. The body of a file in objects is empty.
    pub fn inline_body(&mut self, ino: Ino, inode: &InodeRecord) -> Result<Bytes, Need> {
        if inode.size == 0 || LeasedCopy::object_placement(inode).is_some() {
            return Ok(Bytes::new());
        }
        let request = Acquire { ino: ino.0, wanted: WantedRecords::Body.into(), ..Acquire::default() };
        self.copy.body(ino).ok_or(Need::Lease(request))
    }
}
