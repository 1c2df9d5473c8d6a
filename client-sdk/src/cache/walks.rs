//! The recent steps of programs through directories, and the steps that the cache takes ahead of them (R92).

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::time::Duration;

use lru::LruCache;
use pando_proto::{Ino, SubtreeId};

use super::prefetch::Credit;

/// Largest credit for bodies, in bytes. That for names and inodes is a quarter of it.
const MAX_CREDIT_BYTES: usize = 16 << 20;
/// Number of directories whose visits the cache remembers.
const MAX_VISITS: NonZeroUsize = NonZeroUsize::new(256).unwrap();
/// A visit shows a walk for this time.
pub(super) const VISIT_TIME: Duration = Duration::from_secs(10);
/// Number of guessed bodies whose first read still earns credit.
const MAX_UNREAD_BODIES: NonZeroUsize = NonZeroUsize::new(8192).unwrap();
const MAX_STEPS: usize = 4096;
/// A smaller body counts with this size, because the rank has more work with the file than with its bytes.
const MIN_BODY_COST: usize = 4096;

/// Returns the credit that a body costs.
pub(super) fn cost_of_body(size: usize) -> usize {
    size.max(MIN_BODY_COST)
}

/// The records that a step fetches for a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Goal {
    /// Only the inode of the directory.
    Inode,
    /// The bodies in the directory.
    OwnBodies,
    /// The names and inodes in the directory, and in all directories below it.
    Names,
    /// The names, inodes and bodies in the directory, and in all directories below it.
    Bodies,
    /// The names and inodes with an exclusive lease, also below the directory.
    Changes,
}

/// A directory that a program will probably reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub dir: Ino,
    /// The subtree of the parent, which probably has the directory too.
    pub subtree: SubtreeId,
    pub goal: Goal,
    /// The cache has asked for the names, and does not ask again.
    pub has_asked: bool,
}

/// The recent use of one directory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Visit {
    pub is_listed: bool,
    /// The child directory that a call has missed last.
    pub last_missed: Option<Ino>,
    /// Calls have missed at least two child directories.
    pub has_missed_several: bool,
}

/// See the [module](self).
pub(super) struct Walks {
    /// The credit for names and inodes.
    pub names: Credit,
    pub bodies: Credit,
    /// The steps to take, the most urgent one first.
    pub steps: VecDeque<Step>,
    /// The directories that were used last, each with the time.
    visits: LruCache<Ino, (Visit, Duration)>,
    unread_bodies: LruCache<Ino, ()>,
    /// The directory of the last body that a call has missed, and the number of such misses in a row.
    body_misses: (Ino, u32),
    /// The directory that needed an exclusive lease for a removal last, and the listed directories above it.
    pub last_removal: Vec<Ino>,
}

impl Walks {
    /// Creates the state of a cache whose guessed bodies may take so many bytes.
    pub fn new(bytes: usize) -> Self {
        let limit = bytes.min(MAX_CREDIT_BYTES);
        Self {
            names: Credit::new(limit / 4),
            bodies: Credit::new(limit),
            steps: VecDeque::new(),
            visits: LruCache::new(MAX_VISITS),
            unread_bodies: LruCache::new(MAX_UNREAD_BODIES),
            body_misses: (Ino(0), 0),
            last_removal: Vec::new(),
        }
    }

    /// Returns the recent use of a directory.
    pub fn visit_of(&self, dir: Ino, now: Duration) -> Visit {
        let recent = self.visits.peek(&dir).filter(|(_, time)| now < *time + VISIT_TIME);
        recent.map(|(visit, _)| *visit).unwrap_or_default()
    }

    pub fn note_listing(&mut self, dir: Ino, now: Duration) {
        self.visits.put(dir, (Visit { is_listed: true, ..self.visit_of(dir, now) }, now));
    }

    /// Notes that a call has missed records of a child directory. Returns the use of `dir` before that.
    pub fn note_missed_child(&mut self, dir: Ino, child: Ino, now: Duration) -> Visit {
        let before = self.visit_of(dir, now);
        let has_missed_several = before.has_missed_several || before.last_missed.is_some_and(|last| last != child);
        self.visits.put(dir, (Visit { last_missed: Some(child), has_missed_several, ..before }, now));
        before
    }

    /// Notes that a call has missed a body. Returns the number of such misses in a row in its directory.
    pub fn note_missed_body(&mut self, dir: Ino) -> u32 {
        let earlier = if self.body_misses.0 == dir { self.body_misses.1 } else { 0 };
        self.body_misses = (dir, earlier.saturating_add(1));
        self.body_misses.1
    }

    pub fn note_guessed_body(&mut self, ino: Ino, size: usize) {
        self.bodies.spend(cost_of_body(size));
        self.unread_bodies.put(ino, ());
    }

    /// Counts a read of a body. Only the first read of a guessed body earns credit.
    pub fn note_read_body(&mut self, ino: Ino, size: usize) {
        if self.unread_bodies.pop(&ino).is_some() {
            self.bodies.count_hit(cost_of_body(size));
        }
    }

    /// Puts steps before all others. The least urgent ones are dropped if there are too many.
    pub fn push_urgent(&mut self, steps: Vec<Step>) {
        for step in steps.into_iter().rev() {
            self.steps.push_front(step);
        }
        self.steps.truncate(MAX_STEPS);
    }
}
