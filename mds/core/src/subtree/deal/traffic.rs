//! What has happened in the directories of a subtree lately.

use std::collections::BTreeMap;
use std::time::Duration;

use pando_proto::{ClientId, Ino};

use super::survey::{Count, Facts, MEMORY, PROBATION, PROBATION_AFTER_REMOVAL};
use crate::cache::Cache;
use crate::store::inode::Inode;

/// Entries of each table, at most.
const MAX_ENTRIES: usize = 4096;
/// A count below this is forgotten.
const FORGOTTEN: f64 = 0.05;
/// The counts fade in steps of at least this time.
const STEP: Duration = Duration::from_millis(500);
/// Number of levels by which the counts of a full table may move up at once.
const MAX_FOLDS: usize = 8;

/// Fading counts, and recent events with their times.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    /// The time up to which the counts have faded. `None` if nobody reads them, as in the copy of a client.
    faded_at: Option<i64>,
    places: BTreeMap<(Ino, ClientId), Count>,
    /// Renames and links by their two directories. Each counts half in each order, so that either directory finds it.
    ties: BTreeMap<[Ino; 2], f64>,
    /// The session that has made each new directory.
    makers: BTreeMap<Ino, (ClientId, i64)>,
    /// Directories that have lost a child directory.
    removals: BTreeMap<Ino, i64>,
    /// Directories that could not become subtrees.
    refusals: BTreeMap<Ino, i64>,
}

/// Returns the distance of two times. A client's clock may be ahead.
fn between(one: i64, other: i64) -> Duration {
    Duration::from_nanos(one.abs_diff(other))
}

impl Traffic {
    pub fn age(&mut self, now: i64) {
        let elapsed = between(*self.faded_at.get_or_insert(now), now);
        if elapsed < STEP {
            return;
        }
        self.faded_at = Some(now);
        let factor = (-elapsed.div_duration_f64(MEMORY)).exp();
        self.places.retain(|_, count| {
            count.all *= factor;
            count.all > FORGOTTEN
        });
        self.ties.retain(|_, count| {
            *count *= factor;
            *count > FORGOTTEN
        });
        self.makers.retain(|_, (_, at)| between(*at, now) < PROBATION.time);
        self.removals.retain(|_, at| between(*at, now) < PROBATION_AFTER_REMOVAL.time);
        self.refusals.retain(|_, at| between(*at, now) < PROBATION.time);
    }

    pub fn is_read(&self) -> bool {
        self.faded_at.is_some()
    }

    /// Forgets the load, because a part of it has left.
    pub fn forget_load(&mut self) {
        self.places.clear();
    }

    /// Counts operations of a session in a directory.
    pub fn count(&mut self, cache: &Cache, dir: Ino, session: ClientId, count: Count) {
        *self.places.entry((dir, session)).or_default() += count;
        if self.places.len() > MAX_ENTRIES {
            self.fold(cache);
        }
    }

    /// Halves the table: the small counts move to the parents of their directories.
    fn fold(&mut self, cache: &Cache) {
        for _ in 0..MAX_FOLDS {
            let mean = self.places.values().map(|count| count.all).sum::<f64>() / self.places.len() as f64;
            for ((dir, session), count) in std::mem::take(&mut self.places) {
                let parent = cache.peek_inode(dir).map_or(dir, |inode| Ino(inode.parent));
                let dir = if count.all < 2.0 * mean { parent } else { dir };
                *self.places.entry((dir, session)).or_default() += count;
            }
            if self.places.len() <= MAX_ENTRIES / 2 {
                return;
            }
        }
        self.places.clear();
    }

    /// Counts a rename or link from one directory to another.
    pub fn note_tie(&mut self, dirs: [Ino; 2]) {
        if self.is_read() && (self.ties.len() < MAX_ENTRIES || self.ties.contains_key(&dirs)) {
            self.add_tie(dirs, 0.5);
        }
    }

    fn add_tie(&mut self, [one, other]: [Ino; 2], half: f64) {
        if one != other {
            *self.ties.entry([one, other]).or_default() += half;
            *self.ties.entry([other, one]).or_default() += half;
        }
    }

    pub fn note_new_directory(&mut self, dir: Ino, session: ClientId, now: i64) {
        if self.is_read() && self.makers.len() < MAX_ENTRIES {
            self.makers.insert(dir, (session, now));
        }
    }

    /// Notes the removal of a directory. Its parent gets its counts, because the next one there will be used alike.
    pub fn note_removal(&mut self, dir: Ino, parent: Ino, now: i64) {
        let places: Vec<_> =
            self.places.extract_if((dir, ClientId(0))..=(dir, ClientId(u64::MAX)), |_, _| true).collect();
        for ((_, session), count) in places {
            *self.places.entry((parent, session)).or_default() += count;
        }
        let ties: Vec<_> = self.ties.extract_if([dir, Ino(0)]..=[dir, Ino(u64::MAX)], |_, _| true).collect();
        for ([_, other], half) in ties {
            self.ties.remove(&[other, dir]);
            self.add_tie([parent, other], half);
        }
        if self.is_read() && (self.removals.len() < MAX_ENTRIES || self.removals.contains_key(&parent)) {
            self.removals.insert(parent, now);
        }
    }

    pub fn note_refusal(&mut self, dir: Ino) {
        self.refusals.extend(self.faded_at.map(|now| (dir, now)));
    }

    pub(super) fn places(&self) -> impl Iterator<Item = (Ino, ClientId, Count)> {
        self.places.iter().map(|((dir, session), count)| (*dir, *session, *count))
    }

    pub(super) fn ties(&self) -> impl Iterator<Item = ([Ino; 2], f64)> {
        self.ties.iter().map(|(dirs, count)| (*dirs, *count))
    }

    pub(super) fn describe(&self, dir: Ino, inode: &Inode) -> Facts {
        let parent = Ino(inode.parent);
        Facts {
            parent,
            age: between(inode.birth_time, self.faded_at.unwrap_or_default()),
            maker: self.makers.get(&dir).map(|(session, _)| *session),
            has_lost_sibling: self.removals.contains_key(&parent),
            is_refused: self.refusals.contains_key(&dir),
        }
    }
}
