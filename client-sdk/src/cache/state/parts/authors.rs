//! The authors of the changes that are not durable, so that a loss stops only them (R167).

use std::cell::Cell;
use std::collections::BTreeMap;

use pando_mds_core::api::BatchId;
use pando_proto::{Ino, SubtreeId};
use smallvec::SmallVec;

/// The program on whose behalf a call makes changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Author {
    /// The session (setsid(2)) of the program, or 0 if it is unknown.
    pub session: u32,
    /// The number of losses that the outer cache knew when the call began.
    pub known_losses: u64,
}

thread_local! {
    static PRESENT_AUTHOR: Cell<Option<Author>> = const { Cell::new(None) };
}

/// Runs one poll of a call. All changes that it makes through a cache have this author.
pub fn as_author<T>(author: Option<Author>, poll: impl FnOnce() -> T) -> T {
    let outer = PRESENT_AUTHOR.replace(author);
    let outcome = poll();
    PRESENT_AUTHOR.set(outer);
    outcome
}

/// Returns the author of the call that this thread polls.
pub(in crate::cache) fn present_author() -> Option<Author> {
    PRESENT_AUTHOR.get()
}

/// Changes that had succeeded, and cannot be stored.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LostChanges {
    /// The files and directories that lack changes.
    pub inodes: Vec<u64>,
    /// The sessions of the authors. The list is empty if the cache knows none.
    pub sessions: Vec<u32>,
}

/// See the [module](self).
#[derive(Default)]
pub(in crate::cache) struct Authors {
    /// The session whose call takes the present step.
    pub present: Option<u32>,
    /// The last entry of each session in each log, until that entry is durable.
    of_logs: BTreeMap<(SubtreeId, u32), BatchId>,
    /// The sessions that have written the data in the buffers of each file.
    of_buffers: BTreeMap<Ino, SmallVec<u32, 2>>,
}

impl Authors {
    /// Notes that the present step has added an entry to a log.
    pub fn add_entry(&mut self, subtree: SubtreeId, batch: BatchId) {
        if let Some(session) = self.present {
            self.of_logs.insert((subtree, session), batch);
        }
    }

    /// Notes that the present step has written to the buffer of a file.
    pub fn add_write(&mut self, ino: Ino) {
        let Some(session) = self.present else { return };
        let sessions = self.of_buffers.entry(ino).or_default();
        if !sessions.contains(&session) {
            sessions.push(session);
        }
    }

    /// Notes that all data of a file have left its buffers, with the entries up to `last`.
    pub fn move_to_log(&mut self, ino: Ino, subtree: SubtreeId, last: BatchId) {
        for session in self.of_buffers.remove(&ino).unwrap_or_default() {
            self.of_logs.insert((subtree, session), last);
        }
    }

    /// Returns the writers of a file's buffers.
    pub fn writers_of(&self, ino: Ino) -> Vec<u32> {
        self.of_buffers.get(&ino).map_or(Vec::new(), |sessions| sessions.to_vec())
    }

    /// Forgets and returns the sessions whose last entry in a log is chosen.
    pub fn take_from_log(&mut self, subtree: SubtreeId, is_chosen: impl Fn(BatchId) -> bool) -> Vec<u32> {
        let chosen = self.of_logs.extract_if((subtree, 0)..=(subtree, u32::MAX), |_, last| is_chosen(*last));
        chosen.map(|((_, session), _)| session).collect()
    }
}
