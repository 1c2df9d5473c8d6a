//! The process groups whose changes a crash would lose (R141).
//!
//! A script or `make` changes files through children that end before the loss, and goes on with new ones. So the group as
//! a whole has to get an error.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;

use lru::LruCache;
use nix::unistd::{Pid, getpgid};
use pando_notes::{Kind, Note, Notes};

/// The groups that have made changes last.
const MAX_JOBS: NonZeroUsize = NonZeroUsize::new(1024).unwrap();

/// Returns the process group of a thread, if the mount's PID namespace has that thread. All groups outside have the id 0.
fn group_of(thread: u32) -> Option<u64> {
    let group = (thread != 0).then(|| getpgid(Some(Pid::from_raw(thread.cast_signed()))))?.ok()?;
    u64::try_from(group.as_raw()).ok()
}

/// See the [module](self).
pub struct Jobs {
    last_thread: u32,
    changing: LruCache<u64, Note>,
    /// These groups may have lost changes, and have got no error since.
    untold: BTreeMap<u64, Note>,
}

impl Jobs {
    pub fn new() -> Self {
        Self { last_thread: 0, changing: LruCache::new(MAX_JOBS), untold: BTreeMap::new() }
    }

    /// Notes that a thread begins a change. `is_stored` says whether all earlier ones are durable.
    pub fn note_change(&mut self, thread: u32, notes: &Notes, is_stored: impl FnOnce() -> bool) {
        if std::mem::replace(&mut self.last_thread, thread) != thread
            && let Some(group) = group_of(thread)
            && self.changing.get(&group).is_none()
        {
            if is_stored() {
                self.changing.clear();
            }
            self.changing.put(group, notes.add(Kind::Job, &[group]));
        }
    }

    /// Takes the groups in the notes of this kind as untold.
    pub fn inherit(&mut self, kind: Kind, notes: &Notes) {
        for [group] in notes.inherited(kind).iter().map(|found| found.words()) {
            self.untold.insert(group, notes.add(Kind::UntoldJob, &[group]));
        }
    }

    /// Notes that a thread gets an error. Returns true if its group was untold.
    pub fn tell(&mut self, thread: u32) -> bool {
        !self.untold.is_empty() && group_of(thread).is_some_and(|group| self.untold.remove(&group).is_some())
    }
}
