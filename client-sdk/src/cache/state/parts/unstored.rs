//! Crash records of the changes that have succeeded and are not durable. The next process reports them as lost (R141).

use std::collections::BTreeMap;

use pando_crash_records::{CrashRecords, Stored, kinds};
use pando_mds_core::api::{BatchId, Done, Outcome};
use pando_proto::Ino;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{FileKind, InodeRecord, LogEntry, Operation};

use super::authors::Authors;

/// The place in which a change waits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::cache) enum Waiting {
    InLog(BatchId),
    InBuffers(Ino),
}

/// The record of a change.
#[expect(dead_code, reason = "a record only has to exist")]
enum Record {
    Change(Stored<kinds::Change>),
    Lock(Stored<kinds::LockChange>),
}

/// See the [module](self).
#[derive(Default)]
pub(in crate::cache) struct Unstored {
    pub crash_records: CrashRecords,
    /// The programs that have made the changes.
    pub authors: Authors,
    waiting: BTreeMap<Waiting, Record>,
    /// These records last until the end of the step, which may go on to record the same change in another place.
    ending: Vec<Record>,
}

impl Unstored {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Records an entry of the log, if it changes anything.
    pub fn add_entry(&mut self, batch: BatchId, entry: &LogEntry, outcome: &Outcome) {
        let change = match outcome {
            _ if !self.crash_records.are_kept() => return,
            Outcome::Done(Done { change: Some(change), .. }) | Outcome::TruncateFirst(_, change) => change,
            _ => return,
        };
        // The file, or the new directory, says more than the directory above.
        let subject =
            change.inodes().min_by_key(|(_, inode)| inode.map(|it| (it.kind() == FileKind::Directory, it.version)));
        let Some((ino, inode)) = subject else { return };
        let record = match &entry.action {
            Some(Action::Operation(Operation { op: Some(Op::Lock(request)) })) => {
                let Some(lock) = request.lock.filter(|_| !request.announces_close) else { return };
                let change = kinds::LockChange { ino: ino.0, owner: lock.owner, is_flock: lock.is_flock };
                Record::Lock(self.crash_records.add(&change))
            }
            _ => {
                let is_dir = |inode: Option<&InodeRecord>| inode.is_some_and(|it| it.kind() == FileKind::Directory);
                let mut dirs = change.inodes().filter(|(_, inode)| is_dir(*inode)).map(|(dir, _)| dir.0);
                let [first_dir, second_dir] = [dirs.next(), dirs.next()].map(Option::unwrap_or_default);
                let name = inode.map(|inode| inode.name.to_vec()).unwrap_or_default();
                Record::Change(self.crash_records.add(&kinds::Change { ino: ino.0, first_dir, second_dir, name }))
            }
        };
        self.waiting.insert(Waiting::InLog(batch), record);
    }

    pub fn add_buffers(&mut self, ino: Ino, name: &[u8]) {
        if self.crash_records.are_kept() {
            let change = kinds::Change { ino: ino.0, name: name.into(), ..Default::default() };
            self.waiting.insert(Waiting::InBuffers(ino), Record::Change(self.crash_records.add(&change)));
        }
    }

    pub fn remove(&mut self, change: Waiting) {
        self.ending.extend(self.waiting.remove(&change));
    }

    pub fn end_step(&mut self) {
        self.ending.clear();
    }
}
