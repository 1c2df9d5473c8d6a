//! [`Pass`]: the choice of the files that a rule removes. The job and a dry run both get their files from it.
//!
//! A first walk finds the files that are due by their age, or that alone exceed the size, and tallies the others. If more have
//! to go than it can remember, a second walk finds those.

use std::ops::Range;
use std::sync::Arc;

use pando_cluster_map::ClusterMap;
use pando_proto::mds::Expiry;
use pando_proto::{Error, Ino, SubtreeId};

use super::tally::{MAX_LISTED_FILES, Surplus, Tally};
use super::walk::{Seniority, Walk};
use super::{Candidate, Kept, Results, Round};

/// The reason why a file goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum Cause {
    /// The file has reached its age.
    Age,
    /// The directory holds too much, and the file is among the oldest ones, or is too large alone.
    Size,
}

/// Files with their causes. One without a cause is not due yet, but will be.
pub type Found = Vec<(Candidate, Option<Cause>)>;

/// See the [module](self).
#[derive(Debug)]
pub struct Pass {
    began_at: i64,
    walk: Walk,
    /// Set during the first walk of a rule with a size, with the start of the second one.
    pub(super) tally: Option<(Tally, Walk)>,
    /// Set during the second walk.
    cut: Option<Seniority>,
    /// Chosen files with several names. The removal of one name would make the others new for the walk.
    linked: Found,
}

impl Pass {
    /// Begins at a directory in a subtree, and does not enter the `spared` subtrees. `now` is the clock of a rank.
    pub fn new(map: &ClusterMap, rule: Arc<Expiry>, top: (SubtreeId, Ino), spared: &[u64], now: i64) -> Self {
        let max_bytes = rule.max_bytes;
        let walk = Walk::new(map, rule, top, spared);
        let tally = (max_bytes > 0).then(|| (Tally::new(max_bytes, now), walk.clone()));
        Self { began_at: now, walk, tally, cut: None, linked: Vec::new() }
    }

    /// Returns the next listings. If there are none, the caller [settles](Self::settle) the pass, and asks once more.
    pub fn next_round(&self) -> Round {
        self.walk.next_round()
    }

    /// Returns what stays in the directories that were listed so far.
    pub fn kept(&self) -> Kept {
        self.walk.kept
    }

    /// Takes the error of a directory that the walk has skipped.
    pub fn take_damage(&mut self) -> Option<Error> {
        self.walk.damage.take()
    }

    /// Takes the results of a round. `has_lasted` tells whether a span of time was over at a moment.
    ///
    /// # Errors
    /// A rank is away, or a subtree has changed. The next round has the same listings.
    pub fn take(
        &mut self,
        map: &ClusterMap,
        results: Results,
        has_lasted: impl Fn(Range<i64>, i64) -> bool,
    ) -> Result<Found, Error> {
        let max_bytes = self.walk.rule.max_bytes;
        let mut found = Found::new();
        for file in self.walk.take(map, results)? {
            let is_due = file.due_at.is_some_and(|due_at| has_lasted(file.arrived_at..due_at, self.began_at));
            let is_too_large = max_bytes > 0 && file.size > max_bytes;
            if let Some(cut) = self.cut {
                // The first walk has returned the files of the other two kinds.
                if file.seniority() <= cut && !is_due && !is_too_large {
                    self.choose(file, Cause::Size, &mut found);
                }
            } else if is_due || is_too_large {
                self.choose(file, if is_due { Cause::Age } else { Cause::Size }, &mut found);
            } else {
                if file.due_at.is_some() {
                    found.push((file.clone(), None));
                }
                if let Some((tally, _)) = &mut self.tally {
                    tally.add(file);
                }
            }
        }
        if self.walk.is_finished() || self.linked.len() >= MAX_LISTED_FILES {
            found.append(&mut self.linked);
        }
        Ok(found)
    }

    fn choose(&mut self, file: Candidate, cause: Cause, found: &mut Found) {
        if file.nlink > 1 { &mut self.linked } else { found }.push((file, Some(cause)));
    }

    /// Ends the first walk. Returns the files that exceed the size, or begins a second walk for them. `is_unchanged`: the tree
    /// has not changed since the start of the pass.
    pub fn settle(&mut self, is_unchanged: bool) -> Found {
        let Some((tally, second_walk)) = self.tally.take() else { return Found::new() };
        match tally.surplus(is_unchanged) {
            Surplus::Files(files) => files.into_iter().map(|file| (file, Some(Cause::Size))).collect(),
            Surplus::UpTo(cut) => {
                self.walk = second_walk;
                self.cut = Some(cut);
                Found::new()
            }
        }
    }
}
