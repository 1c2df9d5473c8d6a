//! [`CacheState`]: all decisions of a cache, without I/O. This file has the checks that a call may use the copy.
//!
//! | file in `state/` | steps |
//! |---|---|
//! | `operations.rs`, `files.rs` | an operation runs on the copy; files are opened, read and closed |
//! | `seal.rs` | written data go into the log, or to the task that writes objects |
//! | `commit.rs` | copy and log change together: new entries, acknowledgements and losses |
//! | `progress.rs` | the conditions for which calls wait |
//! | `streams.rs` | streams begin and end; requests for leases; the events of the rank |
//! | `guesses.rs` | requests for the leases and records that a program will probably need |
//! | `disk.rs` | requests for bodies go to the disk cache first |
//! | `recall.rs` | a recall, from its arrival to its answer |
//! | `separate.rs` | files that are being written get leases of their own |
//! | `claims.rs` | the claims to map files for writing |
//! | `succession.rs` | crash records for a later process, and the losses of an earlier one |
//! | `kept.rs` | the copy of a directory stays between two leases |
//! | `give_back.rs`, `turns.rs` | the cache gives back leases that are idle, too many, or wanted by another session |
//!
//! `parts/` has the types of which the state consists.

mod claims;
mod commit;
mod disk;
mod files;
mod give_back;
mod guesses;
mod kept;
mod operations;
pub(super) mod parts;
mod progress;
mod recall;
mod seal;
mod separate;
mod streams;
mod succession;
mod turns;

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lru::LruCache;
use pando_mds_core::api::BatchId;
use pando_mds_core::leases::{LeasedCopy, MAX_LOG_ENTRIES};
use pando_mon_client::MapWatch;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::{Acquire, InodeRecord, Placement, WantedRecords};
use pando_proto::{ClientId, Ino, SubtreeId};
use pando_rpc::Clock;

pub(super) use self::claims::{Claims, store_claims_in};
use self::files::OpenInode;
use self::give_back::GiveBackTimes;
pub(super) use self::operations::{LocalResult, RequestKind, attr_of, is_allowed_while_full};
use self::parts::buffers::WriteBuffers;
use self::parts::effects::Effect;
use self::parts::leases::{Lease, Leases};
use self::parts::log::Log;
use self::parts::losses::{LossReason, Losses};
use self::parts::mappings::Mappings;
use self::parts::space::SpaceLimits;
use self::parts::stream::Stream;
use self::parts::tokens::Tokens;
use self::parts::unstored::Unstored;
pub(super) use self::progress::Progress;
pub(super) use self::recall::files_to_show;
pub(super) use self::streams::AcquireError;
use super::prefetch::limits::DiskHistory;
use super::prefetch::walks::Walks;
use super::types::{CacheContents, CacheOptions, Coverage, Need};

/// Time between two checks for leases that have ended by time.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Number of inodes whose subtree the cache remembers.
const MAX_HINTS: NonZeroUsize = NonZeroUsize::new(16 * 1024).unwrap();
/// Largest number of entries in all logs while data wait for space. Only deletes and locks are added then (R61).
const MAX_ENTRIES_WHILE_FULL: usize = 3 * MAX_LOG_ENTRIES;

/// The subtree of an inode without a lease.
#[derive(Clone, Copy)]
enum Hint {
    /// The inode was there. A split takes all directories below its border along, so a lease nearby is the better guess.
    Seen(SubtreeId),
    /// A rank has answered a wrong guess with this subtree.
    Named(SubtreeId),
}

/// State of a cache. All calls and tasks share it under one lock.
pub(super) struct CacheState {
    /// The id of the session that has the leases.
    client: ClientId,
    /// The clock for leases and modification times. A step reads it after the copy, so it is no argument (R31).
    clock: Arc<dyn Clock>,
    /// The newest cluster map of the session.
    map: MapWatch,
    /// The settings of the cache.
    options: CacheOptions,
    /// The records that the leases cover.
    copy: LeasedCopy,
    /// The leases on directories.
    leases: Leases,
    /// The recent steps of programs, and the steps that the cache takes ahead of them.
    walks: Walks,
    /// Set if the session has a disk cache.
    disk: Option<DiskHistory>,
    /// The data that are neither in the log nor in objects.
    buffers: WriteBuffers,
    /// The changes that could not be stored.
    losses: Losses,
    /// The changes that a crash would lose.
    pub unstored: Unstored,
    /// The open files that programs may map for writing.
    pub mappings: Mappings,
    /// The signed tokens for objects.
    tokens: Tokens,
    /// The open files.
    open: BTreeMap<Ino, OpenInode>,
    /// The streams to the owners of subtrees, with their logs.
    streams: BTreeMap<SubtreeId, Stream>,
    /// The number of the last stream.
    last_stream: u64,
    /// The subtrees in which inodes were seen last.
    hints: LruCache<Ino, Hint>,
    /// The number of the last entry of all logs.
    last_batch: BatchId,
    /// The limits that follow from the free space of the cluster (R42).
    space: SpaceLimits,
    /// The pace at which leases are given back.
    give_back: GiveBackTimes,
    /// The cache has given up its leases for good.
    is_closed: bool,
    /// The effects of the present step. The shell takes them before it releases the lock.
    effects: Vec<Effect>,
}

impl CacheState {
    pub fn new(client: ClientId, clock: Arc<dyn Clock>, map: MapWatch, options: CacheOptions) -> Self {
        Self {
            client,
            clock,
            map,
            options,
            copy: LeasedCopy::new(client, options.bytes / 2),
            leases: Leases::default(),
            walks: Walks::new(usize::try_from(options.bytes / 16).unwrap_or(usize::MAX)),
            disk: None,
            buffers: WriteBuffers::default(),
            losses: Losses::new(),
            unstored: Unstored::default(),
            mappings: Mappings::default(),
            tokens: Tokens::new(),
            open: BTreeMap::new(),
            streams: BTreeMap::new(),
            last_stream: 0,
            hints: LruCache::new(MAX_HINTS),
            last_batch: BatchId(0),
            space: SpaceLimits::AMPLE,
            give_back: GiveBackTimes::default(),
            is_closed: false,
            effects: Vec::new(),
        }
    }

    pub fn has_effects(&self) -> bool {
        !self.effects.is_empty()
    }

    /// Returns the effects of the steps since the last call, in their order. The queue keeps its memory.
    pub fn take_effects(&mut self) -> impl Iterator<Item = Effect> {
        self.effects.drain(..)
    }

    /// Does the periodic work. Returns the directories whose answers the outer cache has to drop.
    pub fn tick(&mut self) -> Vec<Ino> {
        self.seal_old_buffers();
        if self.mappings.is_storing_due(self.now()) {
            store_claims_in(self, |_| true);
        }
        self.give_back_if_due();
        self.take_expired()
    }

    /// Gives up all leases for good.
    pub fn detach_all(&mut self) {
        self.is_closed = true;
        for stream in self.streams.values_mut() {
            stream.detach(&mut self.effects);
        }
    }

    /// Discards all changes that are not durable, because the session has ended (R42). Returns the leased directories.
    pub fn end_session(&mut self) -> Vec<Ino> {
        self.is_closed = true;
        for subtree in self.subtrees() {
            self.lose_log(subtree, &LossReason::SessionEnded);
        }
        self.leases.dirs_where(|_| true)
    }

    pub fn writes_back(&self) -> bool {
        self.options.writes_back
    }

    /// Frees the records and leases of a session that has ended. Open files may keep the state for a long time.
    pub fn clear(&mut self) {
        self.copy = LeasedCopy::new(self.client, 0);
        self.leases.clear();
        self.walks = Walks::new(0);
        self.streams.clear();
        self.effects.push(Effect::ForgetConnections);
    }

    /// Returns true if the cache is closed, and has no log left that could be lost.
    pub fn has_ended(&self) -> bool {
        self.is_closed && self.streams.is_empty()
    }

    /// Returns the memory and the leases that the cache has now.
    pub fn contents(&self) -> CacheContents {
        let usage = self.copy.usage();
        CacheContents {
            inode_bytes: usage.meta_bytes - usage.name_bytes,
            name_bytes: usage.name_bytes,
            body_bytes: usage.body_bytes,
            dirty_bytes: (self.log_bytes() + self.buffers.bytes()) as u64,
            leases: self.leases.len() as u64,
            file_leases: self.copy.separate_count() as u64,
        }
    }

    /// Returns true if no lease has stopped covering answers since this coverage was given.
    pub fn still_covers(&self, Coverage(invalidations): Coverage) -> bool {
        self.leases.invalidations() == invalidations
    }

    /// Ends the coverage of all answers that were given so far.
    pub fn end_coverage(&mut self) {
        self.leases.count_invalidation();
    }

    /// Returns the inodes that the outer cache may have got under the leases on these directories.
    pub fn inodes_in(&self, dirs: &[Ino]) -> impl Iterator<Item = Ino> {
        dirs.iter().flat_map(|dir| self.copy.covered_by(*dir))
    }

    /// Returns these inodes without those of guessed leases that no call has used. No answer has shown them.
    pub fn shown_inodes_in(&self, dirs: &[Ino]) -> Vec<u64> {
        let is_used = |dir: &Ino| self.leases.get(*dir).is_none_or(|it| it.usage.is_used || !it.usage.is_guessed);
        self.inodes_in(&Vec::from_iter(dirs.iter().copied().filter(is_used))).map(|ino| ino.0).collect()
    }

    pub fn now(&self) -> Duration {
        self.clock.boottime()
    }

    /// Returns the largest size of a file, in bytes.
    pub fn max_file_size(&self) -> u64 {
        self.copy.max_file_size()
    }

    /// Returns the subtrees that have a log.
    pub fn subtrees(&self) -> Vec<SubtreeId> {
        self.streams.keys().copied().collect()
    }

    /// Remembers the subtree in which a rank has found an inode.
    pub fn note_subtree(&mut self, ino: Ino, subtree: SubtreeId) {
        self.hints.put(ino, Hint::Seen(subtree));
    }

    fn log_bytes(&self) -> usize {
        self.streams.values().map(|stream| stream.log.bytes()).sum()
    }

    /// Returns the memory for written data, and again for the leases and their index, in bytes.
    fn eighth_of_budget(&self) -> usize {
        usize::try_from(self.options.bytes / 8).unwrap_or(usize::MAX)
    }

    fn log(&self, subtree: SubtreeId) -> Option<&Log> {
        self.streams.get(&subtree).map(|stream| &stream.log)
    }

    /// Returns the lease that covers an inode of the copy. The lease may have ended by time.
    fn lease_of(&self, ino: Ino) -> Option<Lease> {
        self.leases.get(self.copy.covering_dir(ino)?).copied()
    }

    /// Returns the subtree that a rank has named for an inode.
    fn named_subtree(&self, ino: Ino) -> Option<SubtreeId> {
        if let Some(Hint::Named(subtree)) = self.hints.peek(&ino) { Some(*subtree) } else { None }
    }

    /// Returns the best guess for the subtree of neighbouring inodes, or else the root subtree. A wrong guess costs the rank
    /// a fetch for each directory above them.
    pub fn subtree_of(&mut self, inodes: &[Ino]) -> SubtreeId {
        let find = |ino: &Ino| self.lease_of(*ino).map(|lease| lease.subtree).or_else(|| self.named_subtree(*ino));
        let known = inodes.iter().find_map(find).or_else(|| {
            let (Hint::Seen(subtree) | Hint::Named(subtree)) =
                inodes.iter().find_map(|ino| self.hints.get(ino).copied())?;
            Some(subtree)
        });
        // A remembered subtree may have been merged into another one since.
        known.and_then(|subtree| self.map.current().successor(subtree)).unwrap_or(ROOT_SUBTREE)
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
    fn check_read(&mut self, dirs: &[Ino]) -> Result<Option<Coverage>, Need> {
        // R28: no lease covers an inode without a name.
        if dirs.is_empty() {
            return Err(Need::Rank);
        }
        let now = self.now();
        let mut is_covered = true;
        for dir in dirs {
            // R68: a kept copy answers nothing until a grant has brought the missed changes.
            if self.leases.suspended(*dir).is_some() {
                return Err(Need::Lease(Acquire { ino: dir.0, ..Acquire::default() }));
            }
            let lease = self.leases.touch(*dir, now).ok_or(Need::Rank)?;
            let stream = self.streams.get(&lease.subtree).ok_or(Need::Rank)?;
            if lease.ends_at.is_some_and(|end| now >= end) {
                return Err(Need::Progress("the end of a lease"));
            }
            // R40: the rank may lack changes under this lease, so the call waits instead of asking the rank.
            if lease.grant.exclusive && now >= stream.exclusive_until {
                return Err(Need::Progress("the renewal of a lease"));
            }
            // R31: a shared lease without time stays, and is used again after the next renewal.
            if !lease.grant.exclusive && now >= stream.shared_until {
                return Err(Need::Rank);
            }
            // The outer cache may keep the answer only if the next check still comes in time.
            is_covered &= lease.ends_at.is_none() && now + CHECK_INTERVAL < stream.shared_until;
            // R68: after a brief lease, the outer cache keeps nothing at the start of the next one.
            is_covered &= now >= lease.covers_from;
        }
        Ok(is_covered.then_some(Coverage(self.leases.invalidations())))
    }

    /// Checks that the leases on these directories, and the log, allow a change. Returns the subtree of the log. The same
    /// step has passed [`check_read`](Self::check_read).
    fn check_change(&mut self, dirs: &[Ino]) -> Result<SubtreeId, Need> {
        // R37: one log has to take the change, so all leases must be in one subtree.
        let subtree = self.leases.get(dirs[0]).ok_or(Need::Rank)?.subtree;
        let is_elsewhere = |dir: &Ino| self.leases.get(*dir).is_none_or(|lease| lease.subtree != subtree);
        if !self.options.writes_back || dirs[1..].iter().any(is_elsewhere) {
            return Err(Need::Rank);
        }
        for &dir in dirs {
            let exclusive = self.leases.get(dir).filter(|lease| lease.grant.exclusive);
            let is_yielded = exclusive.is_some_and(|lease| lease.used_at < lease.turn.yields_until);
            // R61: a recall that waits for space must not block the deletes that make space.
            if (self.leases.is_recalled(dir) || is_yielded)
                && !(self.buffers.waits_for_space_in(subtree) && self.has_unstored_changes(&[dir]))
            {
                return Err(Need::Progress("the recall of a lease"));
            }
            if exclusive.is_none() {
                return Err(Need::Lease(Acquire { ino: dir.0, exclusive: true, ..Acquire::default() }));
            }
            self.leases.touch_for_change(dir);
        }
        // R32: further changes would create new leases while the rank recalls all of them.
        let is_ending = self.streams.get(&subtree).is_some_and(|stream| self.now() < stream.ending_until);
        if is_ending && !self.buffers.waits_for_space_in(subtree) {
            return Err(Need::Progress("the recall of a lease"));
        }
        // R40: without an answer to its renewals, the client may be cut off, and would lose what it accepts now.
        if self.streams.get(&subtree).is_some_and(|stream| self.now() >= stream.shared_until) {
            return Err(Need::Progress("the renewal of a lease"));
        }
        self.check_log_room(subtree)?;
        Ok(subtree)
    }

    /// Limits buffers and logs to what the cluster can still store (R42).
    pub fn note_space(&mut self, free_bytes: u64, total_bytes: u64) {
        self.space = SpaceLimits::new(free_bytes, total_bytes);
    }

    /// Returns true if a change of the free space matters: the cache may buffer writes, or has stopped that (R42).
    pub fn needs_space_reports(&self) -> bool {
        self.space.is_low || self.leases.max_exclusive_count() > 0
    }

    /// Checks that the logs can take another change in a subtree.
    fn check_log_room(&self, subtree: SubtreeId) -> Result<(), Need> {
        let entries: usize = self.streams.values().map(|stream| stream.log.len()).sum();
        // R61: a wait for room would not end before there is space, so deletes and locks get a larger limit.
        if self.buffers.waits_for_space() {
            return if entries < MAX_ENTRIES_WHILE_FULL { Ok(()) } else { Err(Need::Space) };
        }
        let has_room = self.streams.get(&subtree).is_none_or(Stream::has_room)
            && entries < MAX_LOG_ENTRIES
            && self.log_bytes() <= self.space.max_log_bytes.min(self.eighth_of_budget());
        if has_room { Ok(()) } else { Err(Need::Progress("room in the log")) }
    }

    /// Returns an inode that a lease covers, and the lease.
    fn leased_inode(&mut self, ino: Ino) -> Result<(Arc<InodeRecord>, Lease), Need> {
        let Some(inode) = self.copy.inode(ino) else {
            let request = Acquire { ino: ino.0, ..Acquire::default() };
            return Err(if self.is_scratch(ino) { Need::Rank } else { Need::Lease(request) });
        };
        let dir = self.copy.covering_dir(ino).ok_or(Need::Rank)?;
        self.check_read(&[dir])?;
        Ok((inode, *self.leases.get(dir).ok_or(Need::Rank)?))
    }

    /// Returns the placement of a file in objects, with the token of the stream whose lease covers the file (R54).
    fn object_placement(&self, subtree: SubtreeId, inode: &InodeRecord) -> Option<Placement> {
        let placement = LeasedCopy::object_placement(inode)?;
        let token_epoch = self.streams.get(&subtree).map_or(0, |stream| stream.token_epoch);
        Some(Placement { token_epoch, ..placement })
    }

    /// Returns true if the token of a stream does not suffice (R76).
    fn needs_signed_tokens(&self, subtree: SubtreeId) -> bool {
        self.streams.get(&subtree).is_some_and(|stream| stream.needs_signed_tokens)
    }

    /// Returns the inline body of a file. The body of a file in objects is empty.
    fn inline_body(&mut self, ino: Ino, inode: &InodeRecord) -> Result<Bytes, Need> {
        if inode.size == 0 || LeasedCopy::object_placement(inode).is_some() {
            return Ok(Bytes::new());
        }
        let request = Acquire { ino: ino.0, wanted: WantedRecords::Body.into(), ..Acquire::default() };
        self.copy.body(ino).ok_or(Need::Lease(request))
    }
}

#[cfg(test)]
mod tests;
