//! A plain model of the snapshots, schedules, quotas and trashes of the map. It keeps whole facts instead of summaries,
//! and answers each question by a search.

use std::collections::{BTreeMap, BTreeSet};

use pando_proto::Errno;
use pando_proto::mds::{Quota, ReachedLimits, Retention, SnapshotSchedule};
use pando_proto::mon::Snapshot;
use pando_proto::rights::Right;

pub const ROOT: u64 = 1;
/// The only user with limited rights.
pub const USER: &str = "ann";

/// A subtree.
#[derive(Clone, Debug, Default)]
pub struct Directory {
    pub parent: Option<u64>,
    /// No administrator has asked for the split.
    pub is_automatic: bool,
    pub quota: Quota,
    pub reached: ReachedLimits,
    pub is_tracked: bool,
    pub trash_seconds: u64,
    pub trash_expires_early: bool,
    pub dropped_until: i64,
    /// The first epoch whose entries are kept, if the directory has had a trash.
    pub trash_since: Option<u64>,
    pub schedule: Option<Schedule>,
}

#[derive(Clone, Debug, Default)]
pub struct Schedule {
    pub times: SnapshotSchedule,
    pub is_of_user: bool,
    pub is_locked: bool,
    pub last_made: Option<i64>,
}

/// A snapshot that is not forgotten.
#[derive(Clone, Debug)]
pub struct Kept {
    pub taken: Snapshot,
    pub is_removed: bool,
    pub has_own_lock: bool,
    /// The subtrees whose records the snapshot may read.
    pub covered: BTreeSet<u64>,
}

#[derive(Debug, Default)]
pub struct Reference {
    pub directories: BTreeMap<u64, Directory>,
    /// The parent of each merged subtree at its merge.
    pub merged: BTreeMap<u64, u64>,
    /// The first epoch whose entries a merged trash still had.
    pub emptied: BTreeMap<u64, u64>,
    pub max_subtrees: usize,
    pub snapshots: BTreeMap<u32, Kept>,
    pub last_cut: u32,
    /// The living sessions, each with a flag that is set for those of [`USER`].
    pub sessions: BTreeMap<u64, bool>,
    /// The right of [`USER`].
    pub right: Option<(u64, Right)>,
    /// The entries of trashes, each with a flag that is set after a drop.
    pub entries: Vec<(Retention, bool)>,
    /// The epochs at which the periods of tokens have begun.
    pub periods: Vec<u64>,
}

impl Reference {
    /// Returns a subtree, and then those above it.
    pub fn line(&self, id: u64) -> Vec<u64> {
        std::iter::successors(Some(id), |id| self.directories[id].parent).collect()
    }

    pub fn at_or_below(&self, top: u64) -> BTreeSet<u64> {
        self.directories.keys().copied().filter(|id| self.line(*id).contains(&top)).collect()
    }

    pub fn successor(&self, id: u64) -> u64 {
        self.merged.get(&id).map_or(id, |parent| self.successor(*parent))
    }

    pub fn is_open(&self, kept: &Kept) -> bool {
        !kept.is_removed && (kept.taken.holder == 0 || self.sessions.contains_key(&kept.taken.holder))
    }

    pub fn open(&self, number: u32) -> Option<&Kept> {
        self.snapshots.get(&number).filter(|kept| self.is_open(kept))
    }

    pub fn open_of(&self, top: u64) -> impl Iterator<Item = &Kept> {
        self.snapshots.values().filter(move |kept| kept.taken.subtree == top && self.is_open(kept))
    }

    pub fn schedule(&self, id: u64) -> Option<&Schedule> {
        self.directories.get(&id)?.schedule.as_ref()
    }

    /// Returns the schedule that has made a snapshot, if that schedule is locked.
    pub fn locked_schedule_of(&self, snapshot: &Snapshot) -> Option<&Schedule> {
        self.schedule(snapshot.subtree).filter(|schedule| schedule.is_locked && snapshot.expires > 0)
    }

    pub fn is_locked(&self, kept: &Kept) -> bool {
        kept.has_own_lock || self.locked_schedule_of(&kept.taken).is_some()
    }

    pub fn has_expired(&self, kept: &Kept, now: i64) -> bool {
        let Snapshot { number, subtree, expires, .. } = kept.taken;
        let successors = self.open_of(subtree).filter(|it| it.taken.expires > 0 && it.taken.number > number).count();
        let times = self.schedule(subtree).map(|schedule| schedule.times);
        let needed = times.map_or(0, |times| times.keep_seconds / times.every_seconds);
        self.is_open(kept) && !kept.has_own_lock && (1..=now).contains(&expires) && successors as u64 >= needed
    }

    /// Returns true if the author of a schedule may not write to its directory any more.
    pub fn schedule_rests(&self, id: u64) -> bool {
        let may_write = self.right.is_some_and(|(top, right)| right == Right::Write && self.line(id).contains(&top));
        self.schedule(id).is_some_and(|schedule| schedule.is_of_user && !schedule.is_locked && !may_write)
    }

    /// Returns the highest snapshot that covers one subtree and not the other, or 0.
    pub fn cover_lost(&self, from: u64, to: u64) -> u32 {
        let is_lost = |kept: &&Kept| kept.covered.contains(&from) && !kept.covered.contains(&to);
        self.snapshots.values().rfind(is_lost).map_or(0, |kept| kept.taken.number)
    }

    /// Returns true if an administrator has set something on a directory that a merge would lose.
    pub fn has_settings(&self, id: u64) -> bool {
        let directory = &self.directories[&id];
        let has_right = self.right.is_some_and(|(top, _)| top == id);
        has_right || directory.quota != Quota::default() || directory.is_tracked || directory.trash_seconds > 0
    }

    pub fn quotas_over(&self, id: u64) -> Vec<u64> {
        self.line(id).into_iter().filter(|id| self.directories[id].quota != Quota::default()).collect()
    }

    pub fn count_snapshots_below(&self, top: u64) -> u64 {
        let is_below = |kept: &&Kept| self.line(self.successor(kept.taken.subtree)).contains(&top);
        self.snapshots.values().filter(is_below).count() as u64
    }

    /// Returns true if the limits of quotas count for a snapshot (R120).
    pub fn has_limits(&self, wanted: &Snapshot) -> bool {
        let is_user_limited = self.right != Some((ROOT, Right::Write));
        let is_of_administrator =
            self.sessions.get(&wanted.holder).is_some_and(|is_user| !(*is_user && is_user_limited));
        let is_backup = is_of_administrator && !wanted.name.is_empty();
        !is_backup && self.locked_schedule_of(wanted).is_none()
    }

    pub fn trash_over(&self, id: u64) -> Option<u64> {
        self.line(id).into_iter().find(|id| self.directories[id].trash_seconds > 0)
    }

    pub fn trash_keeps(&self, entry: &Retention, is_dropped: bool, now: i64) -> bool {
        let since = self.line(self.successor(entry.trash)).iter().find_map(|id| self.directories[id].trash_since);
        let is_early = self.directories.get(&entry.trash).is_some_and(|it| entry.removed_at <= it.dropped_until);
        !is_dropped
            && !is_early
            && now < entry.expires
            && entry.map_epoch >= since.max(self.emptied.get(&entry.trash).copied()).unwrap_or(0)
    }

    fn is_team(&self, id: u64) -> bool {
        id == ROOT || self.directories[&id].quota != Quota::default() || self.right == Some((id, Right::Write))
    }

    fn team_of(&self, id: u64) -> Option<u64> {
        self.line(id).into_iter().find(|id| self.is_team(*id))
    }

    fn is_of_administrator(&self, id: u64) -> bool {
        !self.directories[&id].is_automatic || self.has_settings(id)
    }

    /// Returns the subtrees that an administrator or a snapshot needs, and those above them (R121).
    pub fn needed(&self) -> BTreeSet<u64> {
        let is_needed = |(id, directory): &(&u64, &Directory)| {
            let has_own_cover = directory.parent.is_some_and(|parent| self.cover_lost(**id, parent) > 0);
            self.is_of_administrator(**id) || directory.schedule.is_some() || has_own_cover
        };
        self.directories.iter().filter(is_needed).flat_map(|(id, _)| self.line(*id)).collect()
    }

    /// Returns the subtrees that the team of `place` would have, and those that would be left, if `place` and `more` new
    /// ones were needed. `None` if that changes nothing.
    pub fn share_after(&self, place: u64, more: usize) -> Option<(i64, i64)> {
        let needed = self.needed();
        let added = more + self.line(place).iter().filter(|id| !needed.contains(id)).count();
        let counts = |id: &&u64| !self.is_of_administrator(**id) && self.team_of(**id) == self.team_of(place);
        let of_team = needed.iter().filter(counts).count() + added;
        let left = (self.max_subtrees - self.max_subtrees / 8) as i64 - (needed.len() + added) as i64;
        (added > 0).then_some((of_team as i64, left))
    }

    pub fn check_snapshot_root(&self, id: u64, splits: bool) -> Result<(), Errno> {
        let teams = self.directories.keys().filter(|id| self.is_team(**id)).count();
        match self.share_after(id, splits.into()) {
            Some((_, left)) if left < 0 => Err(Errno::EBUSY),
            Some((of_team, left)) if teams > 1 && of_team > left + 1 => Err(Errno::EDQUOT),
            _ => Ok(()),
        }
    }
}
