//! The recent steps of programs through directories, and the steps that the cache takes ahead of them (R92).

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::time::Duration;

use lru::LruCache;
use pando_proto::{Ino, SubtreeId};

use super::limits::Credit;
use super::suffixes::{Suffix, Suffixes};

/// Largest credit for bodies, in bytes. That for names and inodes is a quarter of it.
const MAX_CREDIT_BYTES: usize = 16 << 20;
/// Number of directories whose visits the cache remembers.
const MAX_VISITS: NonZeroUsize = NonZeroUsize::new(256).unwrap();
/// A visit shows a walk for this time.
pub(in crate::cache) const VISIT_TIME: Duration = Duration::from_secs(10);
/// Number of guessed bodies whose first read still earns credit.
const MAX_UNREAD_BODIES: NonZeroUsize = NonZeroUsize::new(8192).unwrap();
/// A guess counts as wrong if its body is still unread after this time.
const UNREAD_TIME: Duration = Duration::from_secs(30);
const MAX_STEPS: usize = 4096;
/// A smaller body counts with this size, because the rank has more work with the file than with its bytes.
const MIN_BODY_COST: usize = 4096;

/// Returns the credit that a body costs.
pub(in crate::cache) fn cost_of_body(size: usize) -> usize {
    size.max(MIN_BODY_COST)
}

/// The records that a step fetches for a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::cache) enum Goal {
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
pub(in crate::cache) struct Step {
    pub dir: Ino,
    /// The subtree of the parent, which probably has the directory too.
    pub subtree: SubtreeId,
    pub goal: Goal,
    /// The cache has asked for the names, and does not ask again.
    pub has_asked: bool,
}

/// The recent use of one directory.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::cache) struct Visit {
    pub is_listed: bool,
    /// The time of the last listing, or else of the first miss.
    pub began: Duration,
    /// The child directory that a call has missed last.
    pub last_missed: Option<Ino>,
    /// Calls have missed at least two child directories.
    pub has_missed_several: bool,
}

/// See the [module](self).
pub(in crate::cache) struct Walks {
    /// The credit for names and inodes.
    pub names: Credit,
    pub bodies: Credit,
    pub suffixes: Suffixes,
    /// The steps to take, the most urgent one first.
    pub steps: VecDeque<Step>,
    /// The directories that were used last, each with the time.
    visits: LruCache<Ino, (Visit, Duration)>,
    /// The guessed bodies that no call has read, each with its cost and the time of the guess.
    unread_bodies: LruCache<Ino, (usize, Duration)>,
    /// The cost of `unread_bodies`.
    unread_cost: usize,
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
            names: Credit::new(0, limit / 4),
            bodies: Credit::new(0, limit),
            suffixes: Suffixes::new(limit),
            steps: VecDeque::new(),
            visits: LruCache::new(MAX_VISITS),
            unread_bodies: LruCache::new(MAX_UNREAD_BODIES),
            unread_cost: 0,
            body_misses: (Ino(0), 0),
            last_removal: Vec::new(),
        }
    }

    /// Returns the recent use of a directory.
    pub fn visit_of(&self, dir: Ino, now: Duration) -> Visit {
        let recent = self.visits.peek(&dir).filter(|(_, time)| now < *time + VISIT_TIME);
        recent.map_or(Visit { began: now, ..Visit::default() }, |(visit, _)| *visit)
    }

    pub fn note_listing(&mut self, dir: Ino, now: Duration) {
        self.visits.put(dir, (Visit { is_listed: true, began: now, ..self.visit_of(dir, now) }, now));
    }

    /// Notes that a call has missed records of a child directory. Returns the use of `dir` before that.
    pub fn note_missed_child(&mut self, dir: Ino, child: Ino, now: Duration) -> Visit {
        let before = self.visit_of(dir, now);
        let has_missed_several = before.has_missed_several || before.last_missed.is_some_and(|last| last != child);
        self.visits.put(dir, (Visit { last_missed: Some(child), has_missed_several, ..before }, now));
        before
    }

    /// Notes that a call has missed a body. Returns the number of such misses in a row in its directory.
    pub fn note_missed_body(&mut self, dir: Ino, ino: Ino) -> u32 {
        // A guess that the copy has evicted before its use earns nothing.
        self.take_unread(ino);
        let earlier = if self.body_misses.0 == dir { self.body_misses.1 } else { 0 };
        self.body_misses = (dir, earlier.saturating_add(1));
        self.body_misses.1
    }

    pub fn note_guessed_body(&mut self, ino: Ino, suffix: Suffix, size: usize, now: Duration) {
        let cost = cost_of_body(size);
        self.bodies.spend(cost);
        self.suffixes.count_guess(suffix, cost);
        self.unread_cost += cost;
        if let Some((_, (replaced, _))) = self.unread_bodies.push(ino, (cost, now)) {
            self.unread_cost -= replaced;
        }
    }

    /// Counts a read of a body. Only the first read of a guessed body earns credit.
    pub fn note_read_body(&mut self, ino: Ino, name: &[u8]) {
        if let Some(cost) = self.take_unread(ino) {
            self.bodies.count_hit(cost);
            self.suffixes.count_hit(Suffix::of(name), cost);
        }
    }

    /// Forgets that a body was guessed. Returns its cost, if it was unread.
    fn take_unread(&mut self, ino: Ino) -> Option<usize> {
        let (cost, _) = self.unread_bodies.pop(&ino)?;
        self.unread_cost -= cost;
        Some(cost)
    }

    /// Returns true if the cache may guess bodies in directories that the program has not reached. The program chooses
    /// the order of these directories. So in a large tree, the copy would evict most such bodies before their use.
    pub fn has_room_ahead(&mut self, now: Duration) -> bool {
        while let Some((&ino, &(_, guessed_at))) = self.unread_bodies.peek_lru()
            && now >= guessed_at + UNREAD_TIME
        {
            self.take_unread(ino);
        }
        self.unread_cost < self.bodies.limit()
    }

    /// Puts steps before all others. The least urgent ones are dropped if there are too many.
    pub fn push_urgent(&mut self, steps: Vec<Step>) {
        for step in steps.into_iter().rev() {
            self.steps.push_front(step);
        }
        self.steps.truncate(MAX_STEPS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 1 << 20;

    #[test]
    fn r69_unread_bodies_leave_no_room_until_they_are_read_missed_or_old() {
        let mut walks = Walks::new(LIMIT);
        let guess =
            |walks: &mut Walks, ino| walks.note_guessed_body(Ino(ino), Suffix::default(), LIMIT / 2, Duration::ZERO);
        for ino in [1, 1, 2] {
            assert!(walks.has_room_ahead(Duration::ZERO));
            guess(&mut walks, ino);
        }
        assert!(!walks.has_room_ahead(Duration::ZERO));

        walks.bodies.add(LIMIT);
        walks.note_missed_body(Ino(9), Ino(1));
        walks.note_read_body(Ino(1), b"a");
        assert_eq!(walks.bodies.available(), 0, "an evicted guess is no hit");
        walks.note_read_body(Ino(2), b"b");
        assert_eq!(walks.bodies.available(), LIMIT);
        assert!(walks.has_room_ahead(Duration::ZERO));

        [3, 4].into_iter().for_each(|ino| guess(&mut walks, ino));
        assert!(!walks.has_room_ahead(UNREAD_TIME / 2));
        assert!(walks.has_room_ahead(UNREAD_TIME));
    }
}
