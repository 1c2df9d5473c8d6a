//! Changes that sessions miss between a recall and their next lease on the directory (R68).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_proto::mds::{LeasedName, MissedChanges};
use pando_proto::{ClientId, Ino};

use super::{KEPT_COPY_TIME, covering_dir};
use crate::api::BatchId;
use crate::cache::Cache;
use crate::cache::delta::CacheDelta;
use crate::operation::view::leased_record;
use crate::store::inode::{Dentry, Inode, awaited_remains, encode_dentry, is_dir, range_of};

/// Memory of the changes of one directory, which all fit into one grant. Older changes are dropped.
const MAX_DIRECTORY_BYTES: usize = 1 << 20;
/// Memory of the changes of all directories (I8).
const MAX_BYTES: usize = 4 << 20;
/// Memory of a change without its name, and of a session that misses changes.
const ITEM_BYTES: usize = 96;

#[derive(Debug)]
enum Changed {
    Name(Bytes, Option<Dentry>),
    File(Ino),
}

impl Changed {
    fn bytes(&self) -> usize {
        match self {
            Self::Name(name, _) => ITEM_BYTES + name.len(),
            Self::File(_) => ITEM_BYTES,
        }
    }
}

/// A session that has kept its copy of a directory.
#[derive(Debug)]
struct Absentee {
    /// The recall that the session has answered.
    recall: u64,
    /// The number of the first change that the session has missed.
    first_missed: u64,
    since: Duration,
}

/// The latest changes of one directory.
#[derive(Debug, Default)]
struct Journal {
    absentees: BTreeMap<ClientId, Absentee>,
    /// The number of the first of `changes`.
    first: u64,
    changes: VecDeque<Changed>,
    /// The memory of `changes`.
    bytes: usize,
    /// The inode of the directory after its last change, and the batch of that change. Each change of a name changes the
    /// inode, so this batch becomes durable after all names.
    inode: Option<(Arc<Inode>, BatchId)>,
}

impl Journal {
    /// Drops the oldest change, and returns its memory.
    fn pop(&mut self) -> usize {
        let Some(oldest) = self.changes.pop_front() else { return 0 };
        self.first += 1;
        self.bytes -= oldest.bytes();
        oldest.bytes()
    }

    fn total_bytes(&self) -> usize {
        self.bytes + self.absentees.len() * ITEM_BYTES
    }
}

/// Returns false if a directory loses or gets entries that no change names, so that no copy may go on (R127, R130).
fn names_all_changes(before: &Inode, after: &Inode) -> bool {
    let drops_derived = range_of(before).is_some() && range_of(after).is_none();
    let is_replaced = awaited_remains(after).is_some() || before.unfilled_ino != after.unfilled_ino;
    !drops_derived && !is_replaced
}

/// The journals of all directories of which a session has kept its copy.
#[derive(Debug, Default)]
pub struct Journals {
    by_dir: BTreeMap<Ino, Journal>,
    bytes: usize,
}

impl Journals {
    /// Returns the memory of all journals in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Begins to record the changes of a directory for a session that has answered this recall.
    pub fn begin(&mut self, client: ClientId, dir: Ino, recall: u64, now: Duration) {
        if self.bytes >= MAX_BYTES {
            return;
        }
        let journal = self.by_dir.entry(dir).or_default();
        let first_missed = journal.first + journal.changes.len() as u64;
        if journal.absentees.insert(client, Absentee { recall, first_missed, since: now }).is_none() {
            self.bytes += ITEM_BYTES;
        }
    }

    /// Stops recording for a session that gets a lease again. Returns the changes, if none of them was dropped, and the
    /// batch for which they have to wait (I2).
    pub fn take(&mut self, client: ClientId, dir: Ino) -> Option<(MissedChanges, Option<BatchId>)> {
        let journal = self.by_dir.get_mut(&dir)?;
        let absentee = journal.absentees.remove(&client)?;
        self.bytes -= ITEM_BYTES;
        let seen = absentee.first_missed.checked_sub(journal.first)?;
        let mut missed = MissedChanges { recall: absentee.recall, ..MissedChanges::default() };
        let mut files = BTreeSet::new();
        for change in journal.changes.range(seen as usize..) {
            match change {
                Changed::Name(name, dentry) => {
                    let record = dentry.map(encode_dentry).unwrap_or_default();
                    missed.names.push(LeasedName { name: name.clone(), record });
                }
                Changed::File(ino) => drop(files.insert(ino.0)),
            }
        }
        missed.files = files.into_iter().collect();
        let Some((inode, batch)) = &journal.inode else { return Some((missed, None)) };
        missed.inode = leased_record(inode);
        Some((missed, Some(*batch)))
    }

    /// Forgets sessions that have stayed away for too long, and the changes that nobody has missed.
    pub fn forget_old(&mut self, now: Duration) {
        self.by_dir.retain(|_, journal| {
            let first = journal.first;
            journal.absentees.retain(|_, it| it.first_missed >= first && now < it.since + KEPT_COPY_TIME);
            let Some(needed) = journal.absentees.values().map(|it| it.first_missed).min() else { return false };
            while journal.first < needed {
                journal.pop();
            }
            true
        });
        self.bytes = self.by_dir.values().map(Journal::total_bytes).sum();
    }

    /// Forgets everything, so that all sessions drop their copies.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Records a change before `cache` gets it.
    pub(crate) fn record(&mut self, change: &CacheDelta, cache: &Cache, batch: BatchId) {
        if self.by_dir.is_empty() {
            return;
        }
        if !change.transferred.is_empty() {
            return self.clear();
        }
        for staged in &change.inodes {
            // The cache has each inode of this subtree that an operation changes. Any other inode is new here.
            let Some(before) = cache.peek_inode(staged.ino) else { continue };
            let Some(dir) = covering_dir(staged.ino, before) else { continue };
            match &staged.inode {
                _ if !is_dir(before) => self.push(dir, || Changed::File(staged.ino)),
                Some(inode) if !inode.dead && names_all_changes(before, inode) => {
                    self.by_dir.entry(dir).and_modify(|journal| journal.inode = Some((Arc::clone(inode), batch)));
                }
                _ => self.bytes -= self.by_dir.remove(&dir).as_ref().map_or(0, Journal::total_bytes),
            }
        }
        for (dir, name, dentry) in &change.names {
            // The copy does not keep the buffer of a request alive (I8).
            self.push(*dir, || Changed::Name(Bytes::copy_from_slice(name), *dentry));
        }
    }

    /// Records that the leases on a directory do not cover a file any more.
    pub(super) fn record_departure(&mut self, dir: Ino, file: Ino) {
        self.push(dir, || Changed::File(file));
    }

    fn push(&mut self, dir: Ino, change: impl FnOnce() -> Changed) {
        let Some(journal) = self.by_dir.get_mut(&dir) else { return };
        let change = change();
        journal.bytes += change.bytes();
        self.bytes += change.bytes();
        journal.changes.push_back(change);
        while !journal.changes.is_empty() && (journal.bytes > MAX_DIRECTORY_BYTES || self.bytes > MAX_BYTES) {
            self.bytes -= journal.pop();
        }
    }
}
