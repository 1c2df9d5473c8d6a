//! Directories whose leases concern an operation (R28).

use pando_proto::Ino;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::{DerivedRange, InodeRecord, LogEntry};
use smallvec::SmallVec;

use crate::Namespace;
use crate::api::{Change, Outcome};
use crate::store::inode::{is_dir, range_of};

/// Returns the directory whose lease covers an inode, unless that is a separate file. No lease covers an inode without a
/// name.
pub(super) fn covering_dir(ino: Ino, inode: &InodeRecord) -> Option<Ino> {
    (!inode.dead).then_some(if is_dir(inode) { ino } else { Ino(inode.parent) })
}

/// Directories whose leases concern an operation. A separate file counts as a directory of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// The operation has read records that the leases on these directories cover.
    pub read: SmallVec<Ino, 8>,
    /// The operation changes records that the leases on these directories cover.
    pub changed: SmallVec<Ino, 8>,
    /// The operation drops the directories with these numbers, which a clone has derived (R127).
    pub discarded: Option<DerivedRange>,
}

impl Change {
    /// Returns the inodes that the change writes, each with its new record.
    pub fn inodes(&self) -> impl Iterator<Item = (Ino, Option<&InodeRecord>)> {
        self.memory.inodes.iter().map(|staged| (staged.ino, staged.inode.as_deref()))
    }

    /// Returns the last inode that the change creates, unless a client has chosen its number.
    pub fn new_ino(&self) -> Option<Ino> {
        self.memory.allocated_inos.last().map(|allocated| allocated.ino)
    }

    /// Returns true if a transaction brings a file that may be written in objects.
    pub fn brings_objects(&self) -> bool {
        self.inodes().any(|(ino, inode)| self.memory.arrived.contains(&ino) && inode.is_some_and(|it| it.max_size > 0))
    }

    /// Returns the directory that the change creates.
    pub fn new_dir(&self) -> Option<Ino> {
        self.memory.inodes.iter().find(|staged| staged.is_new_dir).map(|staged| staged.ino)
    }
}

impl Namespace {
    /// Returns the access of the operation that ran last, and had this outcome.
    pub fn access(&self, outcome: &Outcome) -> Access {
        let mut changed = SmallVec::new();
        let mut discarded = None;
        match outcome {
            Outcome::Done(done) => {
                let inodes = done.change.iter().flat_map(|change| &change.memory.inodes);
                // Each change of a name, link or body also changes its inode.
                for staged in inodes.filter(|staged| !staged.is_new_dir) {
                    changed.extend(self.cached_cover(staged.ino));
                    changed.extend(staged.inode.as_ref().and_then(|inode| self.cover_of(staged.ino, inode)));
                    if staged.inode.as_deref().and_then(range_of).is_none() {
                        discarded = discarded.or(self.cache.peek_inode(staged.ino).and_then(range_of));
                    }
                }
                changed.dedup();
            }
            Outcome::NeedSpill(ino) | Outcome::TruncateFirst(ino, _) => changed.extend(self.cached_cover(*ino)),
            Outcome::CrossSubtree(..) => return self.transaction_access(),
            Outcome::Missing(_)
            | Outcome::Wait(_)
            | Outcome::AwaitAppends(..)
            | Outcome::NeedInos(_)
            | Outcome::Cross { .. }
            | Outcome::Continue(..)
            | Outcome::NeedRoutes(_)
            | Outcome::NeedMerge(_) => {}
        }
        Access { read: self.dirs_read.clone(), changed, discarded }
    }

    /// Returns the access of the entry of a log that ran last. The separation of a file changes no record, but needs the
    /// exclusive lease as a change does.
    pub fn entry_access(&self, entry: &LogEntry, outcome: &Outcome) -> Access {
        if matches!(entry.action, Some(Action::LeaseFile(_))) {
            self.transaction_access()
        } else {
            self.access(outcome)
        }
    }

    /// Returns the access of the transaction that was planned or checked last. Its records are computed only after the
    /// decision (R18), so everything that it has read counts as changed.
    pub fn transaction_access(&self) -> Access {
        Access { changed: self.dirs_read.clone(), ..Access::default() }
    }

    /// Returns true if the result of the last operation depends on an inode that has a name.
    pub fn has_read(&self) -> bool {
        !self.dirs_read.is_empty()
    }

    /// Returns an inode that is in memory, such as one that the last operation has read.
    pub fn cached_inode(&self, ino: Ino) -> Option<&InodeRecord> {
        self.cache.peek_inode(ino)
    }

    /// Returns the directory or separate file whose lease covers an inode that is in memory.
    pub fn cached_cover(&self, ino: Ino) -> Option<Ino> {
        self.cover_of(ino, self.cache.peek_inode(ino)?)
    }

    /// Notes that the result of the running operation depends on an inode.
    pub(crate) fn note_read(&mut self, ino: Ino, inode: &InodeRecord) {
        if let Some(dir) = self.cover_of(ino, inode).filter(|dir| self.dirs_read.last() != Some(dir)) {
            self.dirs_read.push(dir);
        }
    }
}
