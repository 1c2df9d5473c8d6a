//! Changes that are in the log and not in the tree yet, and views of the tree with these changes.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::iter::Peekable;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::sealed::{SealedChange, SealedChanges};
use super::tree::{Tree, TreeSnapshot};
use crate::Result;
use crate::format::Space;
use crate::view::{KeyRange, KeyValues, Visitor};

/// The last change of each key, from consecutive log entries.
#[derive(Debug, Default)]
pub(super) struct ChangeSet {
    spaces: [BTreeMap<Bytes, SealedChange>; 3],
    /// Bytes of keys and values. Replaced ones count too, because they still take memory.
    pub bytes: usize,
    /// Bytes of blocks in the tree that the changes delete or replace.
    pub replaced_bytes: u64,
    /// Number of the last of the log entries, or 0 if there is none.
    pub log_number: u64,
}

impl ChangeSet {
    fn insert(&mut self, change: SealedChange) {
        self.spaces[change.space.index()].insert(change.key.clone(), change);
    }

    /// Adds the changes of the next log entry.
    pub fn add(&mut self, entry: SealedChanges) {
        self.bytes += entry.buffer.len();
        self.replaced_bytes += entry.replaced_bytes;
        for change in entry.changes {
            self.insert(change);
        }
    }

    pub fn len(&self) -> usize {
        self.spaces.iter().map(BTreeMap::len).sum()
    }

    /// Returns the changes in the order of their keys.
    pub fn iter(&self) -> impl Iterator<Item = &SealedChange> {
        self.spaces.iter().flat_map(BTreeMap::values)
    }

    fn get(&self, space: Space, key: &[u8]) -> Option<&SealedChange> {
        self.spaces[space.index()].get(key)
    }

    fn range(&self, keys: KeyRange<'_>) -> impl Iterator<Item = &SealedChange> {
        // `BTreeMap::range` panics for an end before the start. An end at the start gives no keys either.
        let end = keys.end.map_or(Bound::Unbounded, |end| Bound::Excluded(end.max(keys.start)));
        self.spaces[keys.space.index()].range::<[u8], _>((Bound::Included(keys.start), end)).map(|(_, change)| change)
    }
}

/// All pending changes, in two steps.
#[derive(Debug, Default)]
pub(super) struct Pending {
    /// Changes that the flush thread has not taken yet.
    pub newest: ChangeSet,
    /// Earlier changes, while they are written into the tree.
    pub flushing: Option<Arc<ChangeSet>>,
}

impl Pending {
    /// Returns the pending change of a key.
    pub fn get(&self, space: Space, key: &[u8]) -> Option<&SealedChange> {
        self.newest.get(space, key).or_else(|| self.flushing.as_ref()?.get(space, key))
    }

    /// Returns the pending changes of a range, in the order of their keys.
    pub fn range(&self, keys: KeyRange<'_>) -> Vec<SealedChange> {
        let older = self.flushing.iter().flat_map(|changes| changes.range(keys));
        let newest = self.newest.range(keys);
        // The later change of a key replaces the earlier one.
        let merged: BTreeMap<&Bytes, &SealedChange> = older.chain(newest).map(|change| (&change.key, change)).collect();
        merged.into_values().cloned().collect()
    }

    /// Returns a copy with at least the changes of these ranges.
    pub fn part(&self, ranges: &[KeyRange<'_>]) -> Self {
        let mut newest = ChangeSet::default();
        for keys in ranges {
            for change in self.newest.range(*keys) {
                newest.insert(change.clone());
            }
        }
        Self { newest, flushing: self.flushing.clone() }
    }

    /// Returns whether any of these keys has a pending change.
    pub fn contains_any(&self, changes: &[SealedChange]) -> bool {
        changes.iter().any(|change| self.get(change.space, &change.key).is_some())
    }

    /// Returns the memory of the pending changes.
    pub fn bytes(&self) -> usize {
        self.newest.bytes + self.flushing.as_ref().map_or(0, |changes| changes.bytes)
    }
}

/// One state of the tree, with the pending changes.
pub(super) struct MergedValues<'p> {
    pending: &'p Pending,
    tree: &'p Tree,
    snapshot: OnceCell<TreeSnapshot<'p>>,
}

impl<'p> MergedValues<'p> {
    /// Combines the tree with its pending changes. The state of the tree is fixed at the first read, so no changes may
    /// leave `pending` before the last read.
    pub fn new(tree: &'p Tree, pending: &'p Pending) -> Self {
        Self { pending, tree, snapshot: OnceCell::new() }
    }

    /// Does the same with a state of the tree that is fixed already.
    pub fn with_snapshot(tree: &'p Tree, pending: &'p Pending, snapshot: TreeSnapshot<'p>) -> Self {
        Self { pending, tree, snapshot: OnceCell::from(snapshot) }
    }

    fn snapshot(&self) -> &TreeSnapshot<'p> {
        self.snapshot.get_or_init(|| self.tree.snapshot())
    }
}

impl KeyValues for MergedValues<'_> {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>> {
        match self.pending.get(space, key) {
            Some(change) => Ok(change.value.clone()),
            None => self.snapshot().get(space, key),
        }
    }

    fn get_pending(&self, space: Space, key: &[u8]) -> Option<Bytes> {
        self.pending.get(space, key)?.value.clone()
    }

    fn range(&self, keys: KeyRange<'_>, visit: Visitor<'_, Bytes>) -> Result<()> {
        let mut merge = Merge::new(self.pending.range(keys), |value| value, visit);
        self.snapshot().range(keys, &mut |key, value| merge.add(key, value))?;
        merge.finish()
    }

    fn lengths(&self, keys: KeyRange<'_>, visit: Visitor<'_, usize>) -> Result<()> {
        let mut merge = Merge::new(self.pending.range(keys), |value| value.len(), visit);
        self.snapshot().lengths(keys, &mut |key, length| merge.add(key, length))?;
        merge.finish()
    }
}

/// Merge of stored values with the pending changes of the same range. `T` is a value or its length.
struct Merge<'v, T> {
    pending: Peekable<std::vec::IntoIter<SealedChange>>,
    convert: fn(Bytes) -> T,
    visit: Visitor<'v, T>,
    /// The caller wants more values.
    continues: bool,
}

impl<'v, T> Merge<'v, T> {
    fn new(pending: Vec<SealedChange>, convert: fn(Bytes) -> T, visit: Visitor<'v, T>) -> Self {
        Self { pending: pending.into_iter().peekable(), convert, visit, continues: true }
    }

    /// Passes on the next stored value, after the pending ones before it. Returns false when the caller has enough.
    fn add(&mut self, key: Bytes, value: T) -> Result<bool> {
        self.pass_pending(|pending| *pending < key)?;
        // A pending change replaces the stored value.
        if self.continues && self.pending.peek().is_none_or(|change| change.key != key) {
            self.continues = (self.visit)(key, value)?;
        }
        Ok(self.continues)
    }

    /// Passes on the remaining pending values.
    fn finish(mut self) -> Result<()> {
        self.pass_pending(|_| true)
    }

    fn pass_pending(&mut self, is_next: impl Fn(&Bytes) -> bool) -> Result<()> {
        while self.continues
            && let Some(SealedChange { key, value, .. }) = self.pending.next_if(|change| is_next(&change.key))
        {
            if let Some(value) = value {
                self.continues = (self.visit)(key, (self.convert)(value))?;
            }
        }
        Ok(())
    }
}
