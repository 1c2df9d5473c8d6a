//! Commit order of a subtree (R2 to R7): which batch takes a change, and which commits may be sent now.
//!
//! The batches of one (subtree, epoch) are numbered. These rules hold:
//! - A shard has at most one open batch and one commit in flight. Batches enter a shard in the order of their numbers
//!   (R2).
//! - A batch depends only on lower numbers. If an operation would make an open batch depend on a higher one, that batch
//!   is closed first (R6). So there are no cycles, and the lowest unsettled batch can always continue.
//! - A batch is sent when all batches that it depends on are durable (R6), and all its shards are listed in the home
//!   shard and fenced (R3).
//! - A batch over several shards commits its first part together with a redo record of the other parts. From then on it
//!   is *durable*, and replies may leave. It is *settled* when every part is in its shard. Only then may its records be
//!   read from the pool again (R5, R8).

mod batch;
mod completed;
pub mod redo;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use pando_proto::mds::{Completed, ShardListRecord};
use pando_proto::osd::Record;
use pando_proto::{Epoch, ShardId, SubtreeId};
use smallvec::SmallVec;

use crate::api::{BatchId, Reads, Write};
use crate::store::records::Key;
use batch::{Batch, Stage};
pub use batch::{Limits, frees_space};
use completed::CompletedIndex;
pub use completed::CompletedRef;

/// Largest number of obsolete `q/` and `r/` records that one commit deletes.
const MAX_TRIMS_PER_COMMIT: usize = 256;

/// Limit for the bytes of batches whose first part was sent, and whose part for one shard was not. Beyond it, no other
/// batch with a part for that shard begins. A new owner applies all missing parts of a shard in one commit (R5), and
/// the size of a commit is limited.
const MAX_REDO_BYTES: usize = 2 << 20;

/// Commit to send: one part of a batch.
#[derive(Clone, Debug, PartialEq)]
pub struct Commit {
    /// The shard to commit to.
    pub shard: ShardId,
    /// The number of the batch.
    pub batch: BatchId,
    /// Records to write.
    pub puts: Vec<Record>,
    /// Keys to delete.
    pub deletes: Vec<Bytes>,
    /// The commit may use the reserved space of full pools, because all its operations free space (I9), or because
    /// it is a later part of a batch, which cannot fail any more (R5). Deletes of obsolete records do not count,
    /// because nearly every commit has some.
    pub uses_reserve: bool,
}

/// Part of a batch that can be sent next.
enum Part {
    /// The part for the first shard, with which the batch begins.
    First(BatchId),
    /// The part for another shard.
    Later(BatchId),
}

/// Result of a commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// This batch is durable: replies that wait for it may leave.
    pub durable: Option<BatchId>,
    /// All parts of this batch are in their shards: tell the namespace.
    pub settled: Option<BatchId>,
}

/// State of one shard.
#[derive(Debug, Default)]
struct Shard {
    /// The shard is in the durable list `s/` (R3).
    listed: bool,
    /// The batch that adds the shard to the list.
    listing: Option<BatchId>,
    /// The fence of this epoch is raised in the shard.
    fenced: bool,
    /// The batch that takes changes for this shard.
    open: Option<BatchId>,
    /// Batches with a part that is not in the shard yet, in order.
    queue: VecDeque<BatchId>,
    /// The last batch that has left `queue`. The shard ignores commits with lower numbers (R2).
    last_committed: Option<BatchId>,
    /// A commit to this shard was sent and not answered.
    in_flight: bool,
    /// Bytes of batches that were begun in another shard and have a part for this one (see [`MAX_REDO_BYTES`]).
    pending_redo_bytes: usize,
    /// Keys of obsolete records that the next commit deletes.
    trims: VecDeque<Bytes>,
}

impl Shard {
    fn is_ready(&self) -> bool {
        self.listed && self.fenced
    }

    /// True if another batch with a part for this shard may begin in its first shard. The batch at the front of the
    /// queue may always begin, because all pending parts come after it.
    fn may_add_redo(&self, batch: BatchId) -> bool {
        self.pending_redo_bytes < MAX_REDO_BYTES || self.queue.front() == Some(&batch)
    }
}

/// Commit order of a subtree, see the [module](self).
#[derive(Debug)]
pub struct Pipeline {
    subtree: SubtreeId,
    epoch: Epoch,
    /// The loss number of the map. Each loss of records begins a new epoch.
    loss_number: u64,
    home: ShardId,
    limits: Limits,
    /// Number of the next batch.
    next_batch: u64,
    /// Batches that are not settled.
    batches: BTreeMap<BatchId, Batch>,
    shards: BTreeMap<ShardId, Shard>,
    /// Shards whose queue is not empty.
    shards_with_queue: BTreeSet<ShardId>,
    /// The `q/` records of the subtree.
    completed: CompletedIndex,
    /// Shards whose fence has to be raised.
    missing_fences: Vec<ShardId>,
    /// Bytes of all batches that are not settled.
    pending_bytes: usize,
}

impl Pipeline {
    /// The commit order for a subtree whose `home` and `listed` shards are fenced for `epoch`. `next` is higher than
    /// all batch numbers that were used in this epoch.
    pub fn new(
        subtree: SubtreeId,
        epoch: Epoch,
        home: ShardId,
        listed: impl IntoIterator<Item = ShardId>,
        next: u64,
        limits: Limits,
    ) -> Self {
        let ready = || Shard { listed: true, fenced: true, ..Shard::default() };
        let mut shards: BTreeMap<_, _> = listed.into_iter().map(|shard| (shard, ready())).collect();
        shards.entry(home).or_insert_with(ready);
        Self {
            subtree,
            epoch,
            loss_number: 0,
            home,
            limits,
            next_batch: next.max(1),
            batches: BTreeMap::new(),
            shards,
            shards_with_queue: BTreeSet::new(),
            completed: CompletedIndex::default(),
            missing_fences: Vec::new(),
            pending_bytes: 0,
        }
    }

    /// Sets the loss number for the redo records of this epoch (R5).
    pub fn set_loss_number(&mut self, loss_number: u64) {
        self.loss_number = loss_number;
    }

    /// Adds a change to a batch, and returns its number. The change was computed from the state of `reads`. `completed`
    /// is the request that it answers, for the `q/` record of the batch (R9). `writes` must not be empty.
    pub fn admit(&mut self, writes: &[Write], reads: &[BatchId], completed: Option<Completed>) -> BatchId {
        debug_assert!(!writes.is_empty(), "a change without records needs no batch");
        let mut shards: SmallVec<ShardId, 4> = SmallVec::new();
        for write in writes {
            let shard = write.key.shard();
            if !shards.contains(&shard) {
                shards.push(shard);
            }
        }
        shards.sort_unstable();
        let mut needs: Reads = reads.iter().copied().filter(|batch| !self.is_durable(*batch)).collect();
        for shard in &shards {
            needs.extend(self.ensure_listed(*shard));
        }
        let id = self.batch_for(&shards, &needs);
        let batch = self.batches.get_mut(&id).expect("R2: the open batch exists");
        let grown = batch.add(id, writes, &needs, completed);
        if grown.remembers {
            self.completed.add(CompletedRef { subtree: self.subtree, epoch: self.epoch, batch: id });
        }
        self.pending_bytes += grown.bytes;
        id
    }

    /// Adds a change that must not become durable before the batch `previous`, as [`admit`](Self::admit) does.
    ///
    /// If `previous` is open, it grows by the shards of the change. Otherwise a log that alternates between two shards
    /// would need one commit after the other for each entry (R38).
    pub fn admit_after(&mut self, previous: Option<BatchId>, writes: &[Write], reads: &[BatchId]) -> BatchId {
        let Some(previous) = previous else { return self.admit(writes, reads, None) };
        if reads.iter().all(|read| *read <= previous) {
            writes.iter().for_each(|write| self.extend(previous, write.key.shard()));
        }
        let reads: Reads = reads.iter().copied().chain([previous]).collect();
        self.admit(writes, &reads, None)
    }

    /// Adds a shard to an open batch, if the batches of the shard stay in the order of their numbers (R2).
    fn extend(&mut self, id: BatchId, shard: ShardId) {
        let (Some(batch), Some(state)) = (self.batches.get_mut(&id), self.shards.get_mut(&shard)) else { return };
        let is_last = state.queue.back().copied().or(state.last_committed) < Some(id);
        if batch.stage != Stage::Open || batch.is_full(&self.limits) || !state.is_ready() || !is_last {
            return;
        }
        batch.add_shard(shard);
        state.queue.push_back(id);
        self.shards_with_queue.insert(shard);
        if let Some(earlier) = state.open.replace(id) {
            self.close(earlier);
        }
    }

    /// Lets a batch that was not sent yet use the reserved space of full pools (I9).
    pub fn allow_reserve(&mut self, id: BatchId) {
        if let Some(batch) = self.batches.get_mut(&id) {
            batch.may_use_reserve = true;
        }
    }

    /// True if one of the changes of a batch frees space (I9).
    pub fn frees_space(&self, id: BatchId) -> bool {
        self.batches.get(&id).is_some_and(|batch| batch.frees_space)
    }

    /// Shards to which a commit may be sent now. An open batch still takes changes until [`next_commit`] returns it.
    ///
    /// [`next_commit`]: Self::next_commit
    pub fn ready_shards(&self) -> impl Iterator<Item = ShardId> {
        self.shards_with_queue.iter().copied().filter(|shard| self.next_part(*shard).is_some())
    }

    /// The commit that may be sent to the shard now, if any. Answer it by [`committed`](Self::committed).
    pub fn next_commit(&mut self, shard: ShardId) -> Option<Commit> {
        let commit = match self.next_part(shard)? {
            Part::First(id) => self.first_part(shard, id),
            Part::Later(id) => self.later_part(shard, id)?,
        };
        self.shards.get_mut(&shard)?.in_flight = true;
        Some(commit)
    }

    /// Marks a part of a batch as durable.
    pub fn committed(&mut self, shard: ShardId, id: BatchId) -> Progress {
        let state = self.shards.get_mut(&shard).expect("R3: commits go to known shards");
        assert_eq!(state.queue.pop_front(), Some(id), "R2: batches enter a shard in order");
        assert!(state.last_committed.replace(id) < Some(id), "R2: the numbers of batches rise in each shard");
        state.in_flight = false;
        if state.queue.is_empty() {
            self.shards_with_queue.remove(&shard);
        }
        let batch = self.batches.get_mut(&id).expect("R5: a batch is known until it is settled");
        if shard != batch.first {
            state.pending_redo_bytes -= batch.bytes;
        }
        let mut progress = Progress::default();
        if shard == batch.first {
            batch.stage = Stage::Durable;
            progress.durable = Some(id);
            let reference = CompletedRef { subtree: self.subtree, epoch: self.epoch, batch: id };
            if let Some(first) = self.completed.durable(reference, shard) {
                self.trim(first, completed_key(first, reference));
            }
        }
        if self.count_part(id) {
            progress.settled = Some(id);
            self.settle(id);
        }
        progress
    }

    /// True if replies that depend on this batch may leave.
    pub fn is_durable(&self, batch: BatchId) -> bool {
        self.batches.get(&batch).is_none_or(|batch| batch.stage == Stage::Durable)
    }

    /// The first batch of `reads` that is not durable.
    pub fn first_undurable(&self, reads: &[BatchId]) -> Option<BatchId> {
        if self.batches.is_empty() {
            return None;
        }
        reads.iter().copied().find(|batch| !self.is_durable(*batch))
    }

    /// True if all batches are settled.
    pub fn is_idle(&self) -> bool {
        self.batches.is_empty()
    }

    /// The oldest and the newest batch that is not in all its shards yet.
    pub fn unsettled(&self) -> Option<(BatchId, BatchId)> {
        Some((*self.batches.first_key_value()?.0, *self.batches.last_key_value()?.0))
    }

    /// Bytes of the batches that are not settled.
    pub fn pending_bytes(&self) -> usize {
        self.pending_bytes
    }

    /// True if the fence of this epoch is raised in the shard. Nothing may be read there before (R3).
    pub fn is_fenced(&self, shard: ShardId) -> bool {
        self.shards.get(&shard).is_some_and(|shard| shard.fenced)
    }

    /// Shards whose fence has to be raised. Each is returned once; answer by [`fence_raised`](Self::fence_raised).
    pub fn take_missing_fences(&mut self) -> Vec<ShardId> {
        std::mem::take(&mut self.missing_fences)
    }

    /// Registers a shard, and requests its fence.
    pub fn add_shard(&mut self, shard: ShardId) {
        if let Entry::Vacant(unknown) = self.shards.entry(shard) {
            unknown.insert(Shard::default());
            self.missing_fences.push(shard);
        }
    }

    /// Marks the fence of a shard as raised.
    pub fn fence_raised(&mut self, shard: ShardId) {
        self.add_shard(shard);
        self.missing_fences.retain(|wanted| *wanted != shard);
        if let Some(state) = self.shards.get_mut(&shard) {
            state.fenced = true;
        }
    }

    /// Shards in the durable list, including the home shard.
    pub fn listed(&self) -> impl Iterator<Item = ShardId> {
        self.shards.iter().filter(|(_, state)| state.listed).map(|(shard, _)| *shard)
    }

    /// Registers a `q/` record of an earlier epoch, or of a merged subtree. `live` of its requests may still be
    /// repeated.
    pub fn adopt_completed(&mut self, shard: ShardId, reference: CompletedRef, live: u32) {
        self.add_shard(shard);
        if live == 0 {
            self.trim(shard, completed_key(shard, reference));
        } else {
            self.completed.adopt(reference, shard, live);
        }
    }

    /// Registers a redo record, of this subtree or of a merged one, whose parts are all in their shards. It is deleted
    /// by a later commit (R5).
    pub fn adopt_redo(&mut self, shard: ShardId, subtree: SubtreeId, epoch: Epoch, batch: u64) {
        self.add_shard(shard);
        self.trim(shard, Key::Redo(shard, subtree, epoch, batch).encode());
    }

    /// Counts one request of a `q/` record as one that is never repeated (R9). A record without other requests is
    /// deleted.
    pub fn forget(&mut self, reference: CompletedRef) {
        if let Some(shard) = self.completed.forget(reference) {
            self.trim(shard, completed_key(shard, reference));
        }
    }

    fn trim(&mut self, shard: ShardId, key: Bytes) {
        if let Some(state) = self.shards.get_mut(&shard) {
            state.trims.push_back(key);
        }
    }

    /// Adds a shard to the durable list, if necessary. Returns the batch that does so, while it is not settled (R3).
    fn ensure_listed(&mut self, shard: ShardId) -> Option<BatchId> {
        self.add_shard(shard);
        let state = self.shards.get(&shard)?;
        if state.listed || state.listing.is_some() {
            return state.listing;
        }
        let known = |state: &Shard| state.listed || state.listing.is_some();
        let mut shards: Vec<u32> =
            self.shards.iter().filter(|(_, state)| known(state)).map(|(shard, _)| u32::from(shard.0)).collect();
        shards.push(u32::from(shard.0));
        shards.sort_unstable();
        let record = ShardListRecord { shards };
        let key = Key::ShardList(self.home, self.subtree);
        let batch = self.admit(&[Write { key, value: Some(batch::encode(&record)) }], &[], None);
        self.shards.get_mut(&shard)?.listing = Some(batch);
        Some(batch)
    }

    /// The open batch for writes to `shards` that depend on `needs`. A new batch is opened if none fits.
    fn batch_for(&mut self, shards: &[ShardId], needs: &[BatchId]) -> BatchId {
        let open = |shard: &ShardId| self.shards.get(shard).and_then(|state| state.open);
        let candidate = shards.first().and_then(open);
        if let Some(id) = candidate
            && shards.iter().all(|shard| open(shard) == Some(id))
            && needs.iter().all(|need| *need <= id)
            && self.batches.get(&id).is_some_and(|batch| !batch.is_full(&self.limits))
        {
            return id;
        }
        for shard in shards {
            if let Some(id) = self.shards.get(shard).and_then(|state| state.open) {
                self.close(id);
            }
        }
        self.open(shards)
    }

    fn open(&mut self, shards: &[ShardId]) -> BatchId {
        let id = BatchId(self.next_batch);
        self.next_batch += 1;
        for shard in shards {
            let state = self.shards.entry(*shard).or_default();
            state.open = Some(id);
            state.queue.push_back(id);
            self.shards_with_queue.insert(*shard);
        }
        self.batches.insert(id, Batch::new(shards));
        id
    }

    fn close(&mut self, id: BatchId) {
        let Some(batch) = self.batches.get_mut(&id) else { return };
        if batch.stage == Stage::Open {
            batch.stage = Stage::Closed;
        }
        for shard in batch.shards() {
            if let Some(state) = self.shards.get_mut(&shard)
                && state.open == Some(id)
            {
                state.open = None;
            }
        }
    }

    /// The part of a batch that may be sent to the shard now, if any.
    fn next_part(&self, shard: ShardId) -> Option<Part> {
        let state = self.shards.get(&shard)?;
        let id = *state.queue.front().filter(|_| !state.in_flight)?;
        let batch = self.batches.get(&id)?;
        match batch.stage {
            Stage::Open | Stage::Closed if shard == batch.first && self.may_start(id, batch) => Some(Part::First(id)),
            Stage::Durable => Some(Part::Later(id)),
            Stage::Open | Stage::Closed | Stage::Sent => None,
        }
    }

    fn may_start(&self, id: BatchId, batch: &Batch) -> bool {
        batch.needs.iter().all(|need| self.is_durable(*need))
            && batch.shards().all(|shard| {
                let state = self.shards.get(&shard);
                state.is_some_and(|state| state.is_ready() && (shard == batch.first || state.may_add_redo(id)))
            })
    }

    /// The first part of a batch: its records for this shard, `q/`, `r/` with the other parts, and deletes of obsolete
    /// records.
    fn first_part(&mut self, shard: ShardId, id: BatchId) -> Commit {
        self.close(id);
        let (mut puts, mut deletes, mut uses_reserve) = (Vec::new(), Vec::new(), false);
        if let Some(batch) = self.batches.get_mut(&id) {
            batch.stage = Stage::Sent;
            uses_reserve = batch.may_use_reserve || !batch.needs_space;
            (puts, deletes) = batch.take_part(shard);
            for other in batch.shards().filter(|other| *other != shard) {
                if let Some(state) = self.shards.get_mut(&other) {
                    state.pending_redo_bytes += batch.bytes;
                }
            }
            if let Some(value) = batch.redo_record(self.loss_number) {
                puts.push(Record { key: Key::Redo(shard, self.subtree, self.epoch, id.0).encode(), value });
            }
            if let Some(value) = batch.completed_record() {
                puts.push(Record { key: Key::Completed(shard, self.subtree, self.epoch, id.0).encode(), value });
            }
        }
        if let Some(state) = self.shards.get_mut(&shard) {
            let count = state.trims.len().min(MAX_TRIMS_PER_COMMIT);
            deletes.extend(state.trims.drain(..count));
        }
        Commit { shard, batch: id, puts, deletes, uses_reserve }
    }

    fn later_part(&mut self, shard: ShardId, id: BatchId) -> Option<Commit> {
        let (puts, deletes) = self.batches.get_mut(&id)?.take_part(shard);
        Some(Commit { shard, batch: id, puts, deletes, uses_reserve: true })
    }

    /// Counts a part as applied. Returns whether it was the last one.
    fn count_part(&mut self, id: BatchId) -> bool {
        self.batches.get_mut(&id).is_some_and(|batch| {
            batch.outstanding -= 1;
            batch.outstanding == 0
        })
    }

    fn settle(&mut self, id: BatchId) {
        let Some(batch) = self.batches.remove(&id) else { return };
        self.pending_bytes -= batch.bytes;
        if batch.is_multi() {
            let key = Key::Redo(batch.first, self.subtree, self.epoch, id.0).encode();
            self.trim(batch.first, key);
        }
        // The shard is listed only now: a new owner would overlook a list that is still in a redo record.
        for state in self.shards.values_mut().filter(|state| state.listing == Some(id)) {
            state.listing = None;
            state.listed = true;
        }
    }
}

/// The key of a `q/` record. Records of merged subtrees keep their keys.
fn completed_key(shard: ShardId, reference: CompletedRef) -> Bytes {
    Key::Completed(shard, reference.subtree, reference.epoch, reference.batch.0).encode()
}

#[cfg(test)]
mod tests;
