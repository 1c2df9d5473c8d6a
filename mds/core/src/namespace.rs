//! Namespace of one subtree: its state, and the calls of the shell that do not run an operation.

use std::collections::BTreeSet;

use bytes::Bytes;
use pando_proto::mds::StatfsResponse;
use pando_proto::mds::{PurgeRecord, TransactionRecord};
use pando_proto::{ClientId, Error, Ino, MAX_INLINE_BYTES, ShardId};
use rustc_hash::FxHashMap;
use smallvec::SmallVec;

use crate::Config;
use crate::api::{BatchId, CacheCounters, CacheUsage, Change, Fetch, FetchToken, Fetched, FollowUp, Write};
use crate::cache::Cache;
use crate::features::hooks::Ledger;
use crate::files::block_reason::BlockReason;
use crate::files::handles::{HandleChange, Handles};
use crate::files::inos::{InoRange, Inos};
use crate::files::object_writers::{EndedWriters, WriterEnd};
use crate::inline::known_limits::InlineLimits;
use crate::inline::placement::Placement;
use crate::leases::Journals;
use crate::store::coverage::Coverage;
use crate::store::inode::{encode, range_of, unnamed_size};
use crate::store::records::Key;
use crate::subtree::bounds::SubtreeBounds;
use crate::subtree::cross_subtree::locks::Locks;
use crate::subtree::cross_subtree::types::Holders;
use crate::subtree::heat::Heat;

/// Bit that marks the pins of spills. No inode number has this bit.
const SPILL_PIN: u64 = 1 << 63;
/// Approximate bytes of the record of a name.
const NAME_BYTES: usize = 64;

/// Namespace of one subtree: plain data without I/O. [`api`](crate::api) explains how a shell drives it.
#[derive(Debug, Default)]
pub struct Namespace {
    /// Limits and policies.
    pub(crate) config: Config,
    /// Inodes, names and bodies in memory.
    pub(crate) cache: Cache,
    /// Open files of all sessions.
    pub(crate) handles: Handles,
    /// The marked files that have lost a writer (R110).
    pub(crate) ended_writers: EndedWriters,
    /// Free inode numbers.
    pub(crate) inos: Inos,
    /// Inodes whose data operations wait, with the reason.
    pub(crate) blocked: FxHashMap<Ino, BlockReason>,
    /// Inodes that were unblocked by a batch which is not durable yet. A restart may still find their `p/` records.
    unblocked_by_batch: FxHashMap<Ino, BatchId>,
    /// Unsettled batches that delete a moved body, with its file. Later changes of the file may avoid that shard, and
    /// settle earlier. A new owner of the file must not write there before the delete (R82).
    pub(crate) body_deletes: BTreeSet<(BatchId, Ino)>,
    /// Some sessions that existed at the takeover have not reclaimed their handles yet. Until then, no orphan is
    /// deleted (R19).
    pub(crate) grace: bool,
    /// Number of these sessions, for error messages.
    pub(crate) awaited_sessions: usize,
    /// These sessions have kept a file from moving to another subtree, and the shell has not reported that yet.
    pub(crate) has_refused_transfer: bool,
    /// Leases have ended by time, and their holders may have files open without handles (R33).
    has_silent_holders: bool,
    /// Orphans that lost their last handle while files may have been open without one.
    deferred_orphans: BTreeSet<Ino>,
    /// The space of the cluster, for statfs(2).
    pub(crate) space: StatfsResponse,
    /// The shards for new records (R82).
    pub(crate) placement: Placement,
    /// Borders of the subtree.
    pub(crate) bounds: SubtreeBounds,
    /// Inline limits of directories.
    pub(crate) inline_limits: InlineLimits,
    /// Counts of operations for the balancer.
    pub(crate) heat: Heat,
    /// Locks of open transactions.
    pub(crate) locks: Locks,
    /// Directories whose leases cover the records that the last operation has read (R28).
    pub(crate) dirs_read: SmallVec<Ino, 8>,
    /// Memory of the lease table, which the budget includes.
    lease_bytes: usize,
    /// Changes of the directories of which clients keep copies without a lease (R68).
    journals: Journals,
    /// The files that have leases of their own, and that no lease on their directory covers (R28).
    pub(crate) separate_files: BTreeSet<Ino>,
    /// The counting of usage (R96).
    pub(crate) ledger: Ledger,
    /// The snapshots that may read the records (R104).
    pub(crate) coverage: Coverage,
}

impl Namespace {
    /// An empty namespace, without records in memory.
    pub fn new(config: Config) -> Self {
        Self { cache: Cache::new(config.budget_bytes), config, ..Self::default() }
    }

    /// Limits and policies of the namespace.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Sets the number of shards for new directories near the root.
    pub fn set_spread_shards(&mut self, shards: u32) {
        self.config.spread_shards = shards;
    }

    /// Sets the largest inline body for directories without a limit, in bytes. Larger files that are inline stay so
    /// until they are written.
    pub fn set_inline_limit(&mut self, bytes: u64) {
        self.config.inline_limit = bytes;
    }

    /// Sets the object size for files that move to objects from now on, in bytes. 0 is ignored.
    pub fn set_object_size(&mut self, bytes: u64) {
        if bytes > 0 {
            self.config.object_size = bytes;
        }
    }

    /// Sets the pool for files that get their first objects from now on.
    pub fn set_data_pool(&mut self, pool: pando_proto::PoolId) {
        self.config.data_pool = pool;
    }

    /// Sets the number of the last loss of a placement group (R125).
    pub fn set_last_loss(&mut self, loss_number: u64) {
        self.config.last_loss = loss_number;
    }

    /// Sets the memory budget, in bytes. [`evict`](Self::evict) frees memory after the budget was lowered.
    pub fn set_budget(&mut self, bytes: u64) {
        self.config.budget_bytes = bytes;
        self.cache.set_budget(bytes);
    }

    /// Sets the memory of the lease table, in bytes (I8).
    pub fn set_lease_bytes(&mut self, bytes: usize) {
        self.lease_bytes = bytes;
    }

    /// Returns the journals that [`commit`](Self::commit) fills (R68).
    pub fn journals(&mut self) -> &mut Journals {
        &mut self.journals
    }

    /// Sets the space of the cluster for statfs(2).
    pub fn set_space(&mut self, space: StatfsResponse) {
        self.space = space;
    }

    /// Makes a change visible to later operations, as part of `batch`.
    pub fn commit(&mut self, change: Change, batch: BatchId) {
        let mut memory = change.memory;
        self.journals.record(&memory, &self.cache, batch);
        self.ledger.record(&memory, &self.cache, batch);
        for (ino, ..) in &memory.links {
            self.cache.complete_links_if_none(*ino);
        }
        let mut ended_ranges = Vec::new();
        for staged in memory.inodes.drain(..) {
            self.note_limit_change(&staged);
            self.handles.set_unnamed_size(staged.ino, staged.inode.as_deref().map_or(0, unnamed_size));
            // R127: the names of a directory come from the index for as long as it has a range.
            let had_range = self.cache.peek_inode(staged.ino).and_then(range_of).is_some();
            let has_range = staged.inode.as_deref().and_then(range_of).is_some();
            if had_range && !has_range {
                ended_ranges.push(staged.ino);
            } else if has_range && !had_range {
                self.cache.forget_names(staged.ino);
            }
            // R130: a fetch that is under way may bring names of the tree that this change replaces.
            if staged.ino == self.config.root
                && let Some((old, new)) = self.cache.peek_inode(staged.ino).zip(staged.inode.as_deref())
                && old.unfilled_ino != new.unfilled_ino
            {
                self.cache.abandon_all_fetches();
            }
            self.cache.set_inode(staged.ino, staged.inode, staged.is_new_dir && !has_range, batch);
        }
        for (dir, name, value) in &memory.names {
            self.cache.set_name(*dir, name, *value, batch);
        }
        for dir in ended_ranges {
            self.cache.forget_derived_names(dir);
        }
        for (ino, link, value) in memory.links {
            self.cache.set_link(ino, &link, value, batch);
        }
        for (ino, data) in memory.bodies.drain(..) {
            self.cache.set_body(ino, data, batch);
        }
        self.body_deletes.extend(memory.left_shards.iter().map(|ino| (batch, *ino)));
        for taken in &memory.allocated_inos {
            self.inos.take(taken);
            if let Some((dir, run)) = taken.dir_range {
                self.cache.set_ino_range(dir, run);
            }
        }
        for &change in &memory.handles {
            if let HandleChange::Close(client, number, end) = change
                && let Some(handle) = self.handles.get(client, number).filter(|handle| handle.writes())
            {
                self.note_writer_end(handle.ino, end);
            }
            self.handles.apply(change);
            if let HandleChange::Orphan(ino) = change {
                self.handles.set_unnamed_size(ino, self.cache.peek_inode(ino).map_or(0, unnamed_size));
            }
        }
        for (ino, busy) in memory.blocked {
            self.set_block(ino, busy);
            if busy.is_none() {
                self.unblocked_by_batch.insert(ino, batch);
            }
        }
        self.deferred_orphans.extend(memory.deferred_orphans);
        for ino in memory.transferred {
            self.cache.transfer_inode(ino);
        }
    }

    /// Forgets an inode that belongs to another subtree from now on, with its handles.
    pub(crate) fn transfer_inode(&mut self, ino: Ino) {
        self.journals.clear();
        self.handles.apply(HandleChange::Transferred(ino));
        self.cache.transfer_inode(ino);
    }

    /// True if an earlier process of the rank may have reserved ranges above the file's size for appends.
    pub(crate) fn appends_are_unknown(&self, ino: Ino) -> bool {
        self.handles.appends_are_unknown(ino, self.grace)
    }

    fn set_block(&mut self, ino: Ino, busy: Option<BlockReason>) {
        let before = match busy {
            Some(busy) => self.blocked.insert(ino, busy),
            None => self.blocked.remove(&ino),
        };
        // The end of a spill reads the inode of its intent, so the inode is pinned.
        let holder = SPILL_PIN | ino.0;
        if before == Some(BlockReason::Spill) {
            self.cache.unpin(holder);
        }
        if busy == Some(BlockReason::Spill) {
            self.cache.pin(holder, &Fetch::Record(Key::Inode(ino)));
        }
    }

    /// Makes a change without records visible: opened and closed handles.
    pub fn commit_memory(&mut self, change: Change) {
        debug_assert!(change.writes.is_empty(), "I2: records are committed with a batch");
        self.commit(change, BatchId(0));
    }

    /// Marks a batch as durable. Records that no later batch changed may be evicted from now on (R8).
    pub fn durable(&mut self, batch: BatchId) {
        self.cache.durable(batch);
        self.ledger.settled(batch);
        self.unblocked_by_batch.retain(|_, by| *by != batch);
        self.body_deletes.retain(|(by, _)| *by != batch);
    }

    /// Returns the unsettled batches that have changed the inodes of a change last.
    pub fn batches_before(&self, change: &Change) -> crate::api::Reads {
        change.inodes().filter_map(|(ino, _)| self.cache.peek(ino)?.stamp.batch).collect()
    }

    /// The batch that unblocks the inode, while it is not durable.
    pub(crate) fn unblocked_by(&self, ino: Ino) -> Option<BatchId> {
        self.unblocked_by_batch.get(&ino).copied()
    }

    /// Returns the approximate bytes that a fetch brings. Inodes are so small that they do not count.
    pub fn expected_bytes(&self, fetch: &Fetch) -> usize {
        match fetch {
            Fetch::Record(Key::Body(ino) | Key::MovedBody(_, ino) | Key::KeptBody { file: ino, .. }) => {
                self.cache.peek_inode(*ino).map_or(MAX_INLINE_BYTES, |inode| inode.size.min(MAX_INLINE_BYTES)) as usize
            }
            Fetch::Record(_) | Fetch::Fill(_) | Fetch::Derived(_) => 0,
            Fetch::Dentries { limit, .. } | Fetch::BackLinks { limit, .. } => *limit as usize * NAME_BYTES,
        }
    }

    /// Starts a fetch. The token goes back by `install` or `abandon_fetch`.
    pub fn begin_fetch(&mut self, _fetch: &Fetch) -> FetchToken {
        self.cache.begin_fetch()
    }

    /// Installs fetched records, except where memory has newer state (R8).
    ///
    /// # Errors
    /// `Corrupt` or `NewerFormat` for a record that does not decode. Nothing is installed then.
    pub fn install(&mut self, token: FetchToken, fetched: Fetched) -> Result<(), Error> {
        if let Fetched::Record(key @ (Key::Usage(_) | Key::ChildUsage(..) | Key::Index(..)), value) = &fetched {
            self.ledger.install(key, value.as_ref());
        }
        self.cache.install(token, fetched)
    }

    /// Ends a fetch without a result.
    pub fn abandon_fetch(&mut self, token: FetchToken) {
        self.cache.abandon_fetch(token);
    }

    /// Keeps fetched records in memory until the waiting operation has run (R8). May be called before the fetch is
    /// installed.
    pub fn pin(&mut self, waiter: u64, fetch: &Fetch) {
        self.cache.pin(waiter, fetch);
    }

    /// Releases the records after the operation ran or was dropped.
    pub fn unpin(&mut self, waiter: u64) {
        self.cache.unpin(waiter);
    }

    /// Evicts records until the budget is kept, or until `max_steps` items were examined (R27). Returns whether there
    /// is more to do.
    pub fn evict(&mut self, max_steps: usize) -> bool {
        let mut leftover: Vec<(Ino, InoRange)> = Vec::new();
        let more = self.cache.evict(self.bytes_beside_cache(), max_steps, &mut leftover);
        for (_, run) in leftover {
            self.inos.give_back(run);
        }
        more
    }

    /// Memory in use (I8). Handles, pins and the lists of open batches count as pinned metadata.
    pub fn usage(&self) -> CacheUsage {
        self.cache.usage(self.bytes_beside_cache())
    }

    fn bytes_beside_cache(&self) -> usize {
        self.handles.bytes() + self.lease_bytes + self.journals.bytes() + self.ledger.bytes()
    }

    /// Takes the events of the cache since the last call.
    pub fn take_counters(&mut self) -> CacheCounters {
        std::mem::take(&mut self.cache.counters)
    }

    /// Adds inode numbers from the mon (R20): `count` numbers from `first` on, all of the same shard.
    pub fn add_inos(&mut self, first: Ino, count: u64) {
        self.inos.add(first, count);
    }

    /// Number of free inode numbers of a shard, without those that a directory has taken.
    pub fn inos_left(&self, shard: ShardId) -> u64 {
        self.inos.left(shard)
    }

    /// True if a spill, truncate or purge blocks the inode.
    pub fn is_blocked(&self, ino: Ino) -> bool {
        self.blocked.contains_key(&ino)
    }

    /// Unblocks an inode without a change of records.
    pub fn unblock(&mut self, ino: Ino) {
        self.set_block(ino, None);
    }

    /// True if no inode is blocked.
    pub fn is_unblocked(&self) -> bool {
        self.blocked.is_empty()
    }

    /// True if only purges block inodes. A new owner finds the `p/` records and repeats these purges without harm.
    pub fn is_unblocked_except_purges(&self) -> bool {
        // All values are checked, so their order does not matter.
        #[allow(clippy::disallowed_methods)]
        self.blocked.values().all(|busy| *busy == BlockReason::Purge)
    }

    /// Continues the namespace under a new epoch of its subtree; all its batches must be durable. Handles are dropped:
    /// the next owners inherit them (R19). Fetches that are under way install nothing.
    pub fn begin_epoch(&mut self) {
        debug_assert!(self.cache.is_clean(), "R11: drained before the epoch changes");
        debug_assert!(self.locks.is_empty(), "R18: transactions ended before the epoch changes");
        self.handles = Handles::default();
        self.ended_writers = EndedWriters::default();
        self.journals.clear();
        self.ledger = Ledger::default();
        self.grace = false;
        self.has_silent_holders = false;
        self.deferred_orphans.clear();
        // Purges that are not finished are found by their records.
        self.blocked.clear();
        // Batch numbers start at 1 again, so old numbers would be taken for new batches.
        self.unblocked_by_batch.clear();
        self.cache.begin_epoch();
    }

    /// Removes the record `p/<ino>` after the deletes of the purge are durable. Commit the change, then wake the
    /// operations that wait for the inode.
    pub fn purge_done(&mut self, ino: Ino) -> Change {
        let mut change = Change::default();
        change.writes.push(Write { key: Key::Purge(ino), value: None });
        change.memory.blocked.push((ino, None));
        change
    }

    /// Blocks the inode of a `p/` record that was found after a restart, and returns the purge to repeat. An
    /// interrupted spill is undone in the same way: its intent wrote such a record (R24). Call it for each record
    /// before the first operation.
    pub fn recover_purge(&mut self, ino: Ino, record: &PurgeRecord) -> FollowUp {
        self.blocked.insert(ino, if record.from > 0 { BlockReason::Truncate } else { BlockReason::Purge });
        FollowUp::Purge(ino, *record)
    }

    /// Writes this subtree's id into a `p/` record of a subtree that was merged into this one. `None` if the record has
    /// this id already.
    ///
    /// Once the map has forgotten the merge, another subtree that uses the same shard would take the old id for a
    /// record that nobody owns. It would delete the record, under whose key this subtree may have written a new one
    /// (R22).
    pub fn claim_purge(&self, ino: Ino, record: &PurgeRecord) -> Option<Change> {
        let subtree = self.config.tag();
        if record.subtree == subtree {
            return None;
        }
        let value = Some(encode(&PurgeRecord { subtree, ..*record }));
        let writes = vec![Write { key: Key::Purge(ino), value }];
        Some(Change { writes, ..Change::default() })
    }

    /// Closes the handles of a session that ended. Returns the inodes without further handles; pass each to
    /// [`remove_orphan`](Self::remove_orphan).
    pub fn close_session(&mut self, client: ClientId) -> Vec<Ino> {
        for ino in Vec::from_iter(self.handles.written_by(client)) {
            self.note_writer_end(ino, WriterEnd::Killed);
        }
        self.handles.close_session(client)
    }

    /// Begins the grace period after a failover: no orphan is deleted until all sessions have reclaimed their handles
    /// or ended (R19).
    pub fn begin_grace(&mut self) {
        self.grace = true;
    }

    /// Keeps removed inodes as orphans, as in the grace period, because the leases of a session have ended by time
    /// (R33). [`end_grace`](Self::end_grace) ends that.
    pub fn await_silent_holder(&mut self) {
        self.has_silent_holders = true;
    }

    /// True if a session may have any file open without a handle.
    pub(crate) fn may_lack_handles(&self) -> bool {
        self.grace || self.has_silent_holders
    }

    /// Ends the grace period after a takeover, while orphans still wait for a silent holder of leases.
    pub fn end_reclaims(&mut self) {
        self.grace = false;
    }

    /// Sets the number of sessions that have not reclaimed their handles, for error messages.
    pub fn set_awaited_sessions(&mut self, sessions: usize) {
        self.awaited_sessions = sessions;
    }

    /// Returns true if the grace period has kept a file from moving to another subtree since the last call (R19, R59).
    pub fn take_refused_transfer(&mut self) -> bool {
        std::mem::take(&mut self.has_refused_transfer)
    }

    /// Ends the grace period. Returns the orphans that lost their last handle during it; pass each to
    /// [`remove_orphan`](Self::remove_orphan), as well as those of the `o/` records that were found at the start.
    pub fn end_grace(&mut self) -> Vec<Ino> {
        self.grace = false;
        self.has_silent_holders = false;
        std::mem::take(&mut self.deferred_orphans).into_iter().collect()
    }

    /// Sets the borders of the subtree. Records that pass to another subtree must have left the cache before
    /// ([`begin_split`](Self::begin_split)).
    pub fn set_bounds(&mut self, tree: SubtreeBounds) {
        self.bounds = tree;
        self.inline_limits.changed();
    }

    /// Returns true if the subtree has child subtrees.
    pub fn has_child_subtrees(&self) -> bool {
        !self.bounds.children.is_empty()
    }

    /// Locks the names and inodes of a transaction. May be called again after the record has grown.
    pub fn lock(&mut self, record: &TransactionRecord) {
        self.locks.lock(record);
    }

    /// Unlocks a transaction that ended. Returns the inodes for which operations may wait. Inodes that this subtree
    /// gave away as a participant stay locked until [`finish_transfer`](Self::finish_transfer).
    pub fn unlock(&mut self, record: &TransactionRecord, committed: bool) -> SmallVec<Ino, 4> {
        self.locks.unlock(record, committed)
    }

    /// Open handles of an inode that is about to move to another subtree.
    pub fn holders(&self, ino: Ino) -> Holders {
        self.handles.holders(ino)
    }

    /// Sessions with open handles, in order.
    pub fn sessions_with_handles(&self) -> Vec<ClientId> {
        self.handles.sessions()
    }

    /// Divides the `operations` since the last call among the child directories of the root, as (inode, name, operations
    /// in and below it). The name is empty if it is not in memory.
    pub fn heat(&mut self, operations: u64) -> Vec<(Ino, Bytes, f64)> {
        self.heat.take(&self.cache, operations)
    }
}
