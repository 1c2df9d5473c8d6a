//! The counted usage of directories (R96).
//!
//! 1. Each batch notes what it changes, and stores that in a record `c/`. No operation waits for anything else.
//! 2. A *step* adds such changes to the records `u/` of their directories and of those above, and deletes the `c/`.
//! 3. Directories from before the counting began are counted once, by a *walk*. Each step also does a slice of that.
//!
//! | file | contents |
//! |---|---|
//! | `mod` | the state between two steps, and the calls of the shell |
//! | `changes` | the changes of a batch |
//! | `quotas` | the checks of outcomes against the quotas in the map |
//! | `read` | the stored totals, for a client and for the parent subtree |
//! | `room` | the room that a quota leaves, and the growth that needs it |
//! | `step` | a step |
//! | `walk` | its slice of the walk |

mod changes;
pub(crate) mod ops;
mod quotas;
mod read;
mod room;
mod step;
mod walk;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use pando_proto::mds::{Totals, Usage, UsageChangesRecord};
use pando_proto::mon::WantedIndex;
use pando_proto::osd::Record;
use pando_proto::{Epoch, Ino};
use rustc_hash::FxHashMap;

use self::changes::Changes;
pub use self::quotas::{check_promoted_size, file_of_refused_report, limits_promotions};
pub use self::read::{UsageRead, read_borders};
pub use self::room::{Growth, Room};
pub use self::step::StepOutcome;
use self::walk::Walk;
use crate::Namespace;
use crate::api::BatchId;
use crate::store::inode::encode;
use crate::store::records::Key;

/// Records `u/` that stay in memory between two steps.
const MAX_LOADED: usize = 1024;
/// Memory of such a record, and of one change.
const ITEM_BYTES: usize = 128;

/// The root of a child subtree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Border {
    /// The directory that has the name of the root.
    pub dir: Ino,
    /// That name.
    pub name: Bytes,
    /// The totals of the root, as its owner has stored them.
    pub totals: Totals,
    /// The open files without a name in the child subtree, and in those below it.
    pub unnamed_bytes: u64,
}

/// The highest snapshot whose index is not complete, or 0.
#[derive(Clone, Copy, Debug, Default)]
struct AwaitedIndexes {
    /// The value in the present map.
    now: u32,
    /// The highest value since the last step. The present one may have read a head just before that was stored.
    in_step: u32,
}

/// The counting of one subtree in one epoch.
#[derive(Debug, Default)]
pub struct Ledger {
    /// `counted_since` of the subtree. 0 if nothing is counted.
    since: u64,
    /// The changes of the batches that are not settled. Each has the key of its record from the first commit on.
    unsettled: BTreeMap<BatchId, (Option<Key>, Changes)>,
    /// The records `c/` that a step may apply, the oldest one first.
    ready: VecDeque<(Key, Changes)>,
    /// The number of changes in `unsettled` and `ready`.
    change_count: usize,
    /// The number of the operations that have changed an inode since the counting began in this epoch.
    operations: u64,
    /// The sum of the changes in `unsettled` and `ready`.
    unapplied: Totals,
    /// Records `u/`, as the pool has them after the last step. Only steps write these records.
    loaded: FxHashMap<Key, Option<Bytes>>,
    /// The roots of the child subtrees.
    borders: BTreeMap<Ino, Border>,
    /// The names of those roots whose totals have changed since the last step.
    changed_borders: BTreeSet<(Ino, Bytes)>,
    walk: Walk,
    /// The indexes that unfilled directories may wait for.
    awaited_indexes: AwaitedIndexes,
    /// The totals of the subtree's root after the last step.
    root: Option<Totals>,
    /// The open files without a name in the child subtrees (R119).
    unnamed_bytes_below: u64,
    /// The open files without a name in and below this subtree, and the value that the last step has stored.
    unnamed_bytes: u64,
    stored_unnamed_bytes: u64,
}

impl Ledger {
    /// Returns the memory in bytes (I8).
    pub(crate) fn bytes(&self) -> usize {
        (self.change_count + self.ready.len() + self.loaded.len() + self.borders.len() + self.walk.len()) * ITEM_BYTES
    }

    /// Returns true if the subtree is counted.
    pub fn is_counting(&self) -> bool {
        self.since != 0
    }

    /// Returns numbers that stay the same within one epoch only while no inode of the counted subtree changes.
    pub(crate) fn change_mark(&self) -> [u64; 2] {
        [self.since, self.operations]
    }

    /// Takes `counted_since` from the map. Another value voids all that was counted. Returns true in that case.
    pub fn set_since(&mut self, since: Epoch) -> bool {
        if self.since == since.0 {
            return false;
        }
        // The records `c/` still have to be deleted, and a running step relies on the loaded records.
        let Self { unsettled, ready, loaded, awaited_indexes, .. } = std::mem::take(self);
        let unsettled =
            unsettled.into_iter().filter_map(|(batch, (key, _))| Some((batch, (Some(key?), Changes::default()))));
        let ready = ready.into_iter().map(|(key, _)| (key, Changes::default()));
        *self = Self {
            since: since.0,
            unsettled: unsettled.collect(),
            ready: ready.collect(),
            loaded,
            awaited_indexes,
            ..Self::default()
        };
        true
    }

    /// Takes the indexes that are not complete from the map.
    pub fn set_wanted_indexes(&mut self, wanted: &[WantedIndex]) {
        let now = wanted.iter().map(|index| index.snapshot).max().unwrap_or(0);
        self.awaited_indexes = AwaitedIndexes { now, in_step: self.awaited_indexes.in_step.max(now) };
    }

    /// Forgets the heads that a step has read, because a missing one may come.
    fn end_reads_of_indexes(&mut self) {
        // All records are checked, so their order does not matter.
        #[allow(clippy::disallowed_methods)]
        self.loaded.retain(|key, _| !matches!(key, Key::Index(..)));
        self.awaited_indexes.in_step = self.awaited_indexes.now;
    }

    /// Takes a record `c/` that a takeover has found.
    pub fn recover(&mut self, key: Key, record: UsageChangesRecord) {
        let changes = if record.since == self.since { Changes::from(record) } else { Changes::default() };
        self.change_count += changes.len();
        self.unapplied = self.unapplied + changes.sum();
        self.ready.push_back((key, changes));
    }

    /// Returns the record `c/` of a batch whose first commit leaves now. `key` names that record.
    pub fn seal(&mut self, batch: BatchId, key: impl FnOnce() -> Key) -> Option<Record> {
        let (stored_as, changes) = self.unsettled.get_mut(&batch).filter(|(stored_as, _)| stored_as.is_none())?;
        let key = stored_as.insert(key()).encode();
        Some(Record { key, value: encode(&changes.to_record(self.since)) })
    }

    pub(crate) fn settled(&mut self, batch: BatchId) {
        if let Some((Some(key), changes)) = self.unsettled.remove(&batch) {
            self.ready.push_back((key, changes));
        }
    }

    pub(crate) fn install(&mut self, key: &Key, value: Option<&Bytes>) {
        // A fetch of a step that has failed may arrive after a later step. The copy frees the buffer of the answer.
        self.loaded.entry(key.clone()).or_insert_with(|| value.map(|value| Bytes::copy_from_slice(value)));
    }

    /// Frees the memory of records that are in the pool. No fetch of them may be under way.
    pub fn trim(&mut self) {
        if self.loaded.len() > MAX_LOADED {
            self.loaded = FxHashMap::default();
        }
    }

    /// Takes the roots of all child subtrees, by their inode numbers.
    pub fn set_borders(&mut self, borders: BTreeMap<Ino, Border>) {
        let changed = borders.iter().filter(|(ino, border)| self.borders.get(ino) != Some(border));
        self.changed_borders.extend(changed.map(|(_, border)| (border.dir, border.name.clone())));
        self.borders = borders;
        self.unnamed_bytes_below =
            self.borders.values().fold(0, |sum, border| sum.saturating_add(border.unnamed_bytes));
    }

    /// Returns true if a step has something to apply, apart from the walk.
    pub fn has_work(&self) -> bool {
        let lacks_root = self.root.is_none() || self.stored_unnamed_bytes != self.unnamed_bytes;
        !self.ready.is_empty() || !self.changed_borders.is_empty() || self.is_counting() && lacks_root
    }

    /// Returns true while a walk is under way.
    pub fn is_walking(&self) -> bool {
        self.walk.len() > 0
    }

    /// Begins a walk over the directories that are not counted.
    pub fn begin_walk(&mut self, root: Ino) {
        self.walk = Walk::from(root);
    }

    /// Returns the totals of the subtree's root, with the changes that wait for a step. `None` before the first step.
    pub fn totals(&self) -> Option<Totals> {
        self.root.map(|root| root + self.unapplied)
    }
}

impl Namespace {
    /// Returns the usage of the subtree's root, as far as it is known here. `None` before the first step.
    pub fn counted_usage(&self) -> Option<Usage> {
        self.ledger.totals().map(|totals| Usage { unnamed_bytes: self.unnamed_bytes(), ..totals.to_usage() })
    }

    /// Lets the next step store the present size of the open files without a name.
    pub fn note_unnamed_files(&mut self) {
        self.ledger.unnamed_bytes = self.unnamed_bytes();
    }

    fn unnamed_bytes(&self) -> u64 {
        self.handles.unnamed_bytes().saturating_add(self.ledger.unnamed_bytes_below)
    }

    /// Returns the state of the counting.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Returns the state of the counting, for a change.
    pub fn ledger_mut(&mut self) -> &mut Ledger {
        &mut self.ledger
    }
}
