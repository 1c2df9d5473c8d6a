//! Notes of the changes that have succeeded and are not durable. The next process reports them as lost (R141).

use std::collections::BTreeMap;

use pando_mds_core::api::{BatchId, Done, Outcome};
use pando_notes::{Kind, Note, Notes};
use pando_proto::Ino;
use pando_proto::mds::log_entry::Action;
use pando_proto::mds::operation::Op;
use pando_proto::mds::{FileKind, InodeRecord, LogEntry, Operation};

/// The place in which a change waits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Waiting {
    InLog(BatchId),
    InBuffers(Ino),
}

/// See the [module](self).
#[derive(Default)]
pub(super) struct Unstored {
    pub notes: Notes,
    waiting: BTreeMap<Waiting, Note>,
    /// These notes last until the end of the step, which may go on to note the same change in another place.
    ending: Vec<Note>,
}

impl Unstored {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Notes an entry of the log, if it changes anything.
    pub fn add_entry(&mut self, batch: BatchId, entry: &LogEntry, outcome: &Outcome) {
        let change = match outcome {
            _ if !self.notes.are_kept() => return,
            Outcome::Done(Done { change: Some(change), .. }) | Outcome::TruncateFirst(_, change) => change,
            _ => return,
        };
        // The file, or the new directory, says more than the directory above.
        let subject =
            change.inodes().min_by_key(|(_, inode)| inode.map(|it| (it.kind() == FileKind::Directory, it.version)));
        let Some((ino, inode)) = subject else { return };
        let note = match &entry.action {
            Some(Action::Operation(Operation { op: Some(Op::Lock(request)) })) => {
                let Some(lock) = request.lock.filter(|_| !request.announces_close) else { return };
                self.notes.add(Kind::LockChange, &[ino.0, lock.owner, lock.is_flock.into()])
            }
            _ => {
                let is_dir = |inode: Option<&InodeRecord>| inode.is_some_and(|it| it.kind() == FileKind::Directory);
                let mut dirs = change.inodes().filter(|(_, inode)| is_dir(*inode)).map(|(dir, _)| dir.0);
                let words = [ino.0, dirs.next().unwrap_or(0), dirs.next().unwrap_or(0)];
                self.notes.add_with(Kind::Change, &words, inode.map_or(&[], |inode| &inode.name))
            }
        };
        self.waiting.insert(Waiting::InLog(batch), note);
    }

    pub fn add_buffers(&mut self, ino: Ino, name: &[u8]) {
        if self.notes.are_kept() {
            self.waiting.insert(Waiting::InBuffers(ino), self.notes.add_with(Kind::Change, &[ino.0], name));
        }
    }

    pub fn remove(&mut self, change: Waiting) {
        self.ending.extend(self.waiting.remove(&change));
    }

    pub fn end_step(&mut self) {
        self.ending.clear();
    }
}
