//! The snapshots in the map, the subtrees that they cover, and the schedules (R104, R105).

mod table;

use std::collections::{BTreeMap, BTreeSet};

use pando_proto::mds::SnapshotSchedule;
use pando_proto::mon::{self, Cover, ScheduleState, Snapshot, WantedIndex};
use pando_proto::snapshots::number_in;
use pando_proto::{ClientId, Errno, Error, SubtreeId};

pub use self::table::{SnapshotList, SnapshotTable};
use crate::{ClusterMap, Table};

/// The largest number of open snapshots of one directory, and of all snapshots in the map.
pub const MAX_PER_DIRECTORY: usize = 256;
/// See [`MAX_PER_DIRECTORY`].
pub const MAX_SNAPSHOTS: usize = 4096;
/// A schedule keeps so many snapshots at most. The others are for the owner of the directory.
pub const MAX_SCHEDULED: u64 = 240;

/// The advice for a user who has reached a limit for the number of snapshots.
pub(crate) const FREE_SNAPSHOTS: &str = "remove snapshots, and run `pando clone --finish` on their clones and on promoted \
     bases (a removed snapshot counts for some minutes more)";

/// Returns true for the message of an error at the limit for the snapshots of the cluster, of a team or of a quota. It
/// reads the text, because the errors of older servers have no other mark.
pub fn is_lack_of_snapshots(message: &str) -> bool {
    message.contains(FREE_SNAPSHOTS)
}

/// For each subtree with snapshots, the highest one that may read the records of some subtree.
pub type Covers = BTreeMap<SubtreeId, u32>;

/// See the [module](self).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshots {
    /// The number of the last cut, whether it has made a snapshot or not.
    pub last_number: u32,
    /// All snapshots that are not forgotten.
    pub by_number: SnapshotTable,
    /// The covers of the subtrees that have any.
    pub covers: Table<SubtreeId, Covers>,
    /// The schedules.
    pub schedules: Table<SubtreeId, SnapshotSchedule>,
    /// The states of the schedules. A schedule of release 0.4 has none until its next snapshot (R117).
    pub schedule_states: Table<SubtreeId, ScheduleState>,
    /// The snapshots that an administrator has locked one by one (R118).
    pub locked: BTreeSet<u32>,
    /// The indexes that are not complete, the oldest request first (R126).
    pub wanted_indexes: Vec<WantedIndex>,
    /// A clone with an end has been made (R128).
    pub has_ending_clones: bool,
}

impl Snapshots {
    /// Returns the snapshots that read a version: those above `stamp` and up to `until`, of one of the `tops`. Without
    /// tops, the snapshots of all subtrees count.
    pub fn readers<'a>(&'a self, stamp: u32, until: u32, tops: &'a [u64]) -> impl Iterator<Item = &'a Snapshot> {
        let later = self.by_number.range(stamp.saturating_add(1)..).map(|(_, snapshot)| snapshot);
        later.take_while(move |it| it.number <= until).filter(|it| tops.is_empty() || tops.contains(&it.subtree))
    }

    /// Returns true if a snapshot reads a version, or if the version is newer than this map.
    pub fn is_read(&self, stamp: u32, until: u32, tops: &[u64]) -> bool {
        until > self.last_number || self.readers(stamp, until, tops).next().is_some()
    }

    pub(crate) fn to_proto(&self) -> mon::Snapshots {
        let of_subtree = |(subtree, covers): (&SubtreeId, &Covers)| {
            Vec::from_iter(covers.iter().map(|(top, number)| Cover { subtree: subtree.0, top: top.0, number: *number }))
        };
        mon::Snapshots {
            last_number: self.last_number,
            snapshots: self.by_number.values().cloned().collect(),
            covers: self.covers.iter().flat_map(of_subtree).collect(),
            schedules: self.schedules.iter().map(|(subtree, schedule)| (subtree.0, *schedule)).collect(),
            schedule_states: self.schedule_states.iter().map(|(subtree, state)| (subtree.0, state.clone())).collect(),
            locked: self.locked.iter().copied().collect(),
            wanted_indexes: self.wanted_indexes.clone(),
            has_ending_clones: self.has_ending_clones,
        }
    }

    pub(crate) fn from_proto(proto: &mon::Snapshots) -> Self {
        let mut covers = Table::<SubtreeId, Covers>::default();
        for cover in &proto.covers {
            covers.entry(SubtreeId(cover.subtree)).or_default().insert(SubtreeId(cover.top), cover.number);
        }
        Self {
            last_number: proto.last_number,
            by_number: proto.snapshots.iter().map(|snapshot| (snapshot.number, snapshot.clone())).collect(),
            covers,
            schedules: proto.schedules.iter().map(|(subtree, schedule)| (SubtreeId(*subtree), *schedule)).collect(),
            schedule_states: proto.schedule_states.iter().map(|(id, state)| (SubtreeId(*id), state.clone())).collect(),
            locked: proto.locked.iter().copied().collect(),
            wanted_indexes: proto.wanted_indexes.clone(),
            has_ending_clones: proto.has_ending_clones,
        }
    }
}

/// Returns the [watched snapshots](ClusterMap::watched_snapshots) of a map. All callers share one list, unless the session of
/// a holder has just ended.
pub fn list_watched(map: &ClusterMap) -> SnapshotList {
    match map.snapshots.as_ref().map(|snapshots| snapshots.by_number.indexes()) {
        Some(indexes) if indexes.holders_of_watched.iter().all(|holder| map.session_is_live(ClientId(*holder))) => {
            SnapshotList::clone(&indexes.watched)
        }
        _ => map.watched_snapshots().map(|snapshot| (snapshot.subtree, snapshot.number)).collect(),
    }
}

impl ClusterMap {
    /// Returns the number of the last cut.
    pub fn last_cut(&self) -> u32 {
        self.snapshots.as_ref().map_or(0, |snapshots| snapshots.last_number)
    }

    /// Returns all snapshots that are not forgotten, oldest first.
    pub fn all_snapshots(&self) -> impl DoubleEndedIterator<Item = &Snapshot> {
        self.snapshots.iter().flat_map(|snapshots| snapshots.by_number.values())
    }

    /// Returns the indexes that are not complete, the oldest request first.
    pub fn wanted_indexes(&self) -> &[WantedIndex] {
        self.snapshots.as_ref().map_or(&[], |snapshots| &snapshots.wanted_indexes)
    }

    /// Returns true if the sweep looks for clones with an end (R128).
    pub fn has_ending_clones(&self) -> bool {
        self.snapshots.as_ref().is_some_and(|snapshots| snapshots.has_ending_clones)
    }

    /// Returns the open snapshots for which changes leave a mark, oldest first (R129).
    pub fn watched_snapshots(&self) -> impl DoubleEndedIterator<Item = &Snapshot> {
        self.all_snapshots().filter(|snapshot| snapshot.watched_until > 0 && self.is_open(snapshot))
    }

    /// Returns the watched snapshots of a subtree that all jobs share, oldest first.
    pub fn snapshots_for_jobs(&self, subtree: SubtreeId) -> impl DoubleEndedIterator<Item = &Snapshot> {
        self.snapshots_of(subtree).filter(|snapshot| snapshot.watched_until > 0 && snapshot.holder == 0)
    }

    /// Returns true if a snapshot may be read and cloned. All others are closed for ever.
    pub fn is_open(&self, snapshot: &Snapshot) -> bool {
        !snapshot.is_removed && (snapshot.holder == 0 || self.session_is_live(ClientId(snapshot.holder)))
    }

    /// Returns the snapshot with this number, if it is open.
    pub fn open_snapshot(&self, number: u32) -> Option<&Snapshot> {
        self.snapshots.as_ref()?.by_number.get(&number).filter(|snapshot| self.is_open(snapshot))
    }

    /// Returns the snapshot with this number, if it is closed and not forgotten.
    pub fn closed_snapshot(&self, number: u32) -> Option<&Snapshot> {
        self.snapshots.as_ref()?.by_number.get(&number).filter(|snapshot| !self.is_open(snapshot))
    }

    /// Returns the open snapshots of the root of a subtree, oldest first.
    pub fn snapshots_of(&self, subtree: SubtreeId) -> impl DoubleEndedIterator<Item = &Snapshot> {
        let own = self.snapshots.iter().flat_map(move |snapshots| snapshots.by_number.of_subtree(subtree.0));
        own.filter(|snapshot| self.is_open(snapshot))
    }

    /// Returns an open snapshot of the root of a subtree, by its name or by `@` and its number.
    pub fn find_snapshot(&self, subtree: SubtreeId, name: &[u8]) -> Option<&Snapshot> {
        match number_in(name) {
            Some(number) => self.open_snapshot(number).filter(|snapshot| snapshot.subtree == subtree.0),
            None => self.snapshots_of(subtree).find(|snapshot| !name.is_empty() && snapshot.name.as_bytes() == name),
        }
    }

    /// Returns a name for the next snapshot of the root of a subtree: the prefix, and a number. A user may have given the
    /// number of the next cut to another snapshot.
    pub fn free_snapshot_name(&self, subtree: SubtreeId, prefix: &str) -> String {
        let mut number = u64::from(self.last_cut()) + 1;
        while self.find_snapshot(subtree, format!("{prefix}{number}").as_bytes()).is_some() {
            number += 1;
        }
        format!("{prefix}{number}")
    }

    /// Returns the schedule of the root of a subtree.
    pub fn schedule_of(&self, subtree: SubtreeId) -> Option<SnapshotSchedule> {
        self.snapshots.as_ref()?.schedules.get(&subtree).copied()
    }

    /// Returns the snapshots that may read the records of a subtree.
    pub fn covers_of(&self, subtree: SubtreeId) -> impl Iterator<Item = (SubtreeId, u32)> {
        let covers = self.snapshots.as_ref().and_then(|snapshots| snapshots.covers.get(&subtree));
        covers.into_iter().flatten().map(|(top, number)| (*top, *number))
    }

    /// Returns the highest snapshot that covers a subtree and not its parent, or 0.
    pub fn cover_lost_by_merge(&self, child: SubtreeId) -> u32 {
        let parent = self.subtrees.get(&child).and_then(|child| child.parent).unwrap_or(child);
        self.cover_lost_in(child, parent)
    }

    /// Returns the highest snapshot that covers the subtree `child` and not the subtree `parent`, or 0.
    pub(crate) fn cover_lost_in(&self, child: SubtreeId, parent: SubtreeId) -> u32 {
        let is_lost =
            |(top, number): &(SubtreeId, u32)| !self.covers_of(parent).any(|it| it.0 == *top && it.1 >= *number);
        self.covers_of(child).filter(is_lost).map(|(_, number)| number).max().unwrap_or(0)
    }

    /// Returns true if a subtree has to stay for something that its owner can set: snapshots, a schedule or an expiry rule.
    pub(crate) fn is_needed_by_users(&self, subtree: SubtreeId) -> bool {
        let has_expiry = self.subtrees.get(&subtree).is_some_and(|it| it.expiry.is_some());
        self.cover_lost_by_merge(subtree) > 0 || self.schedule_of(subtree).is_some() || has_expiry
    }

    /// Returns the reason why snapshots keep a subtree from being merged, and the command that ends it.
    pub(crate) fn fixed_by_snapshots(
        &self,
        subtree: SubtreeId,
        passes: impl Fn(&Snapshot) -> bool,
    ) -> impl Iterator<Item = &'static str> {
        let by_schedule = self
            .schedule_of(subtree)
            .map(|_| "this directory has a schedule of snapshots: run `pando snapshot schedule DIR --off` first");
        // Few subtrees are their own top, and only these need the search.
        let has_any = self.covers_of(subtree).any(|(top, _)| top == subtree) && !self.snapshots_of(subtree).all(passes);
        let by_snapshots =
            has_any.then_some("this directory has snapshots: see `pando snapshot ls DIR`, and remove them first");
        by_schedule.into_iter().chain(by_snapshots)
    }

    /// Checks that the root of a subtree may get a further snapshot with this name.
    ///
    /// # Errors
    /// EEXIST, EMLINK, EDQUOT or EBUSY, with the cure.
    pub fn check_new_snapshot(&self, subtree: SubtreeId, name: &str) -> Result<(), Error> {
        let (errno, text) = if self.find_snapshot(subtree, name.as_bytes()).is_some() {
            (Errno::EEXIST, format!("the directory has a snapshot `{name}` already: choose another name, or remove it"))
        } else if self.snapshots_of(subtree).count() >= MAX_PER_DIRECTORY {
            let cure = "remove some with `pando snapshot rm`";
            (Errno::EMLINK, format!("the directory has {MAX_PER_DIRECTORY} snapshots, which is the limit: {cure}"))
        } else if self.all_snapshots().count() >= MAX_SNAPSHOTS {
            (Errno::EMLINK, format!("the cluster has {MAX_SNAPSHOTS} snapshots, which is the limit: {FREE_SNAPSHOTS}"))
        } else {
            return self.check_snapshot_root(subtree, false);
        };
        Err(Error::explained(errno, text))
    }
}

/// Checks a schedule.
///
/// # Errors
/// EINVAL, with the cure.
pub fn check_schedule(schedule: SnapshotSchedule) -> Result<(), Error> {
    let SnapshotSchedule { every_seconds, keep_seconds } = schedule;
    let text = if every_seconds == 0 || keep_seconds < every_seconds {
        "a schedule keeps each snapshot at least until it makes the next one: keep them for longer".to_owned()
    } else if keep_seconds > crate::MAX_TRASH_TIME.as_secs() {
        "a schedule keeps a snapshot for 10 years at most".to_owned()
    } else if keep_seconds.div_ceil(every_seconds) > MAX_SCHEDULED {
        format!("a schedule keeps {MAX_SCHEDULED} snapshots at most: make them less often, or keep them for less time")
    } else {
        return Ok(());
    };
    Err(Error::explained(Errno::EINVAL, text))
}
