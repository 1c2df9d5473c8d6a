//! A step of the counting: changes go into the records of their directories, and from there upwards (R96).
//!
//! The record of a directory has the sum of its *child records*. Each of these is set to the totals of the directory
//! that has this name now. So a rename costs as much for a million files as for one, and a repetition does no harm.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use pando_proto::mds::{ChildUsageRecord, FileKind, IndexHead, Origin, Totals, UsageRecord};
use pando_proto::{Error, Ino};
use smallvec::SmallVec;

use super::changes::{Changes, Difference};
use super::walk::Slice;
use crate::Namespace;
use crate::api::{BatchId, Context, Fetch, Reads, Write};
use crate::operation::interrupt::{Interrupt, OpResult, corrupt};
use crate::operation::view::View;
use crate::store::inode::{Inode, encode, unfilled};
use crate::store::pipeline::redo::decode_record;
use crate::store::records::{IndexedDir, Key};

/// Differences that one step applies, and also names (R27).
const MAX_CHANGES: usize = 512;
/// Records `c/` that one step applies.
const MAX_RECORDS: usize = 1024;

/// The result of [`Namespace::count_usage`].
#[derive(Debug)]
pub enum StepOutcome {
    /// These records are not in memory: fetch and install them, then call again.
    Missing(SmallVec<Fetch, 2>),
    /// A record cannot be read.
    Failed(Error),
    /// The step is made. The next one may begin when this batch is settled.
    Done {
        /// The batch of the step, if it has changed a record.
        batch: Option<BatchId>,
        /// The step has left work that was due.
        has_more: bool,
    },
}

/// A step that is being decided. It changes nothing.
pub(super) struct Step<'a> {
    pub view: View<'a>,
    /// The new values of records.
    staged: BTreeMap<Key, Option<Bytes>>,
    /// The records `u/` that the step has asked for.
    requested: BTreeSet<Key>,
    /// The changes that the step has yet to apply.
    pub open: Changes,
}

/// The decision of a step.
struct Decided {
    /// The number of applied records `c/`.
    consumed: usize,
    slice: Slice,
    root: Totals,
}

impl Namespace {
    /// Makes a step. `admit` adds its writes to a batch that depends on the given batches. With `may_walk`, the step also
    /// continues the walk.
    pub fn count_usage(&mut self, may_walk: bool, admit: impl FnOnce(&[Write], &[BatchId]) -> BatchId) -> StepOutcome {
        let ctx = Context::default();
        let view = View::new(self, &ctx);
        let mut step = Step { view, staged: BTreeMap::new(), requested: BTreeSet::new(), open: Changes::default() };
        let decided = step.decide(may_walk);
        let Step { mut view, staged, open, .. } = step;
        let Decided { consumed, slice, root } = match decided {
            Err(Interrupt::Error(error)) => return StepOutcome::Failed(*error),
            _ if !view.missing.is_empty() => return StepOutcome::Missing(view.missing),
            Err(_) => return StepOutcome::Failed(corrupt("usage", view.root())),
            Ok(decided) => decided,
        };
        view.forget_foreign();
        let mut reads: Reads = view.reads;
        let ledger = &mut self.ledger;
        if slice.has_subtracted {
            reads.extend(ledger.unsettled.keys().copied());
        }
        let mut writes = Vec::new();
        for (key, changes) in ledger.ready.drain(..consumed) {
            ledger.change_count -= changes.len();
            ledger.unapplied = ledger.unapplied - changes.sum();
            writes.push(Write { key, value: None });
        }
        for (key, value) in staged {
            let is_changed = ledger.loaded.insert(key.clone(), value.clone()).as_ref() != Some(&value);
            // A slice and the changes that are left over need a batch, also if their records stay as they are.
            if is_changed || writes.is_empty() && (slice.has_progress || open.len() > 0) {
                writes.push(Write { key, value });
            }
        }
        ledger.changed_borders.clear();
        ledger.end_reads_of_indexes();
        ledger.stored_unnamed_bytes = ledger.unnamed_bytes;
        ledger.root = ledger.is_counting().then_some(root);
        let has_more = open.len() > 0 || slice.has_progress || consumed > 0 && !ledger.ready.is_empty();
        ledger.walk.continue_after(slice);
        let batch = (!writes.is_empty()).then(|| admit(&writes, &reads));
        if let Some(batch) = batch.filter(|_| open.len() > 0) {
            ledger.unapplied = ledger.unapplied + open.sum();
            ledger.note(batch, |changes| changes.extend(&open));
        }
        StepOutcome::Done { batch, has_more }
    }
}

/// Turns missing records into `None`, so that a step can go on, and find what else it misses.
pub(super) fn unless_missing<T>(result: OpResult<T>) -> OpResult<Option<T>> {
    match result {
        Err(Interrupt::Missing) => Ok(None),
        other => other.map(Some),
    }
}

/// Returns the totals of an origin, less the part that its directory counts already.
fn without_stored(whole: Totals, stored: Totals) -> Totals {
    let rest = |whole: i64, stored: i64| whole - stored.min(whole).max(0);
    Totals {
        bytes: rest(whole.bytes, stored.bytes),
        files: rest(whole.files, stored.files),
        directories: rest(whole.directories, stored.directories),
        ..whole
    }
}

impl Step<'_> {
    fn decide(&mut self, may_walk: bool) -> OpResult<Decided> {
        let ledger = &self.view.ns.ledger;
        let mut consumed = 0;
        for (_, changes) in ledger.ready.iter().take(MAX_RECORDS) {
            if self.open.len() >= MAX_CHANGES {
                break;
            }
            self.open.extend(changes);
            consumed += 1;
        }
        if !ledger.is_counting() {
            return Ok(Decided { consumed, slice: Slice::default(), root: Totals::default() });
        }
        self.open.names.extend(ledger.changed_borders.iter().cloned());

        // 1. The walk comes first, because it subtracts the differences that are added next.
        let slice = if may_walk { self.walk()? } else { Slice::default() };

        // 2. The differences. A transaction changes no directory before its decision, which notes changes of its own.
        self.view.ignore_locks = true;
        for _ in 0..MAX_CHANGES {
            let Some((dir, difference)) = self.open.dirs.pop_first() else { break };
            unless_missing(self.apply(dir, difference))?;
        }

        // 3. The names, level by level. So the name of a directory with many changed children is set once.
        let mut left = MAX_CHANGES;
        while left > 0 && !self.open.names.is_empty() {
            let level: Vec<_> = std::iter::from_fn(|| self.open.names.pop_first()).take(left).collect();
            left -= level.len();
            for (dir, name) in level {
                unless_missing(self.refresh(dir, name))?;
            }
        }

        // 4. The root always gets a valid record, which the parent subtree may take over by a merge.
        let root = self.view.root();
        self.view.try_inode(root)?;
        let record = UsageRecord { unnamed_bytes: self.view.ns.ledger.unnamed_bytes, ..self.record(root)? };
        self.staged.insert(Key::Usage(root), Some(encode(&record)));
        Ok(Decided { consumed, slice, root: record.totals() })
    }

    fn read<M: prost::Message + Default>(&mut self, key: Key) -> OpResult<Option<M>> {
        match self.staged.get(&key).or_else(|| self.view.ns.ledger.loaded.get(&key)) {
            Some(value) => Ok(value.as_ref().map(decode_record).transpose()?),
            None if self.requested.insert(key.clone()) => Err(self.view.need_unique(key)),
            None => Err(Interrupt::Missing),
        }
    }

    /// Reads the record of a directory. A directory without a valid one has an empty record.
    pub fn record(&mut self, dir: Ino) -> OpResult<UsageRecord> {
        Ok(UsageRecord::valid_since(self.read(Key::Usage(dir))?, self.view.ns.ledger.since))
    }

    /// Returns the totals of the entries in an origin, as far as an index has them (R126).
    fn totals_in(&mut self, origin: &Origin) -> OpResult<Totals> {
        let head = self.read::<IndexHead>(IndexedDir::of(origin, self.view.ns.config.last_loss).head())?;
        let Some(IndexHead { bytes, descendants, descendant_directories, .. }) = head else {
            // The index of a later snapshot also covers the unfilled clones in that snapshot.
            let is_awaited = self.view.ns.ledger.awaited_indexes.in_step >= origin.snapshot;
            return Ok(Totals { unindexed: is_awaited.into(), ..Totals::default() });
        };
        if origin.is_counted {
            let files = descendants.saturating_sub(descendant_directories);
            let [bytes, files, directories] =
                [bytes, files, descendant_directories].map(|sum| i64::try_from(sum).unwrap_or(i64::MAX));
            return Ok(Totals { bytes, files, directories, ..Totals::default() });
        }
        Ok(Totals {
            shared_bytes: bytes.cast_signed(),
            unfilled_inodes: descendants.cast_signed(),
            ..Totals::default()
        })
    }

    /// Reads a directory with its record. `None` if the directory was removed.
    pub fn directory(&mut self, dir: Ino) -> OpResult<Option<(Arc<Inode>, UsageRecord)>> {
        // Both are fetched in one round.
        let record = self.record(dir);
        let Some(inode) = self.view.try_inode(dir)?.filter(|inode| !inode.dead) else { return Ok(None) };
        let in_origin = unfilled(&inode).map(|origin| self.totals_in(origin)).transpose()?;
        Ok(Some((inode, UsageRecord { in_origin, ..record? })))
    }

    /// Stages the record of a directory, and passes its totals on to the parent.
    pub fn store(&mut self, dir: Ino, inode: &Inode, record: &UsageRecord) {
        // R133: the totals of an origin also have the entries that a fill has stored so far.
        let stored = record.own.unwrap_or_default() + record.below.unwrap_or_default();
        let in_origin = record.in_origin.map(|whole| without_stored(whole, stored));
        self.staged.insert(Key::Usage(dir), Some(encode(&UsageRecord { in_origin, ..*record })));
        if dir != self.view.root() {
            self.open.names.insert((Ino(inode.parent), inode.name.clone()));
        }
    }

    fn apply(&mut self, dir: Ino, difference: Difference) -> OpResult<()> {
        let Some((inode, mut record)) = self.directory(dir)? else {
            self.staged.insert(Key::Usage(dir), None);
            return Ok(());
        };
        record.own = Some(record.own.unwrap_or_default() + difference.own);
        record.is_counted |= difference.is_new;
        self.store(dir, &inode, &record);
        Ok(())
    }

    /// Sets the child record of a name to the totals of the directory that has the name.
    fn refresh(&mut self, dir: Ino, name: Bytes) -> OpResult<()> {
        let key = Key::ChildUsage(dir, name.clone());
        let stored = self.read::<ChildUsageRecord>(key.clone());
        let Some((inode, mut record)) = self.directory(dir)? else {
            self.staged.insert(key, None);
            return Ok(());
        };
        // R130: the name may be one of a replaced tree. The totals of the origin have all names that are not stored.
        let may_be_stored = unfilled(&inode).is_none_or(|origin| name <= origin.after);
        let dentry = if may_be_stored { self.view.lookup(dir, &inode, &name)? } else { None };
        let child = dentry.filter(|dentry| dentry.kind == FileKind::Directory);
        let own_child = child.filter(|child| self.view.foreign_root(child.ino).is_none());
        let of_own_child = own_child.map(|child| self.record(child.ino)).transpose()?;
        let before = stored?.filter(|stored| stored.since == record.since).and_then(|stored| stored.totals);
        let after = child.map(|child| match of_own_child {
            Some(record) => record.totals(),
            // The name changes again when the totals of that subtree have been read.
            None => (self.view.ns.ledger.borders.get(&child.ino).map(|border| border.totals))
                .or(before)
                .unwrap_or(Totals::UNCOUNTED),
        });
        let child_record = after.map(|totals| ChildUsageRecord { since: record.since, totals: Some(totals) });
        self.staged.insert(key, child_record.as_ref().map(encode));
        if before != after {
            record.below =
                Some(record.below.unwrap_or_default() + after.unwrap_or_default() - before.unwrap_or_default());
            self.store(dir, &inode, &record);
        }
        Ok(())
    }
}
