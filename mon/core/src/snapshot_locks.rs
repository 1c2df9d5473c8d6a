//! The locks of an administrator on snapshots and schedules (R118).

use pando_proto::mds::SnapshotSchedule;
use pando_proto::mon::Snapshot;
use pando_proto::{ClientId, Errno, Error, SubtreeId};

use crate::ClusterMap;
use crate::snapshots::MAX_PER_DIRECTORY;

/// The nanoseconds for which a watched snapshot outlives the next one. Its last users make their clones meanwhile (R129).
const SUPERSEDED_NANOS: i64 = 10_000_000_000;

/// Returns true if a job keeps a watched snapshot from expiring (R159). A reader does that for a superseded one only while
/// half of each limit for snapshots is free, so that it cannot stop the jobs of others.
pub(crate) fn is_used_by_jobs(map: &ClusterMap, snapshot: &Snapshot) -> bool {
    let subtree = SubtreeId(snapshot.subtree);
    let has_room = || {
        let is_half_free =
            |top: SubtreeId, limit: u64| limit == 0 || 2 * map.snapshots_below(top).count() as u64 <= limit;
        is_half_free(subtree, MAX_PER_DIRECTORY as u64)
            && map.quotas_over(subtree).all(|(top, above)| is_half_free(top, above.quota.snapshots))
            && map.check_snapshot_share(&Snapshot { subtree: subtree.0, ..Snapshot::default() }).is_ok()
    };
    let is_newest = || map.snapshots_for_jobs(subtree).all(|it| it.number <= snapshot.number);
    let mut live = snapshot.users.iter().filter(|user| map.session_is_live(ClientId(user.session))).peekable();
    live.peek().is_some() && (live.any(|user| !user.is_reader) || is_newest() || has_room())
}

impl ClusterMap {
    /// Returns true if the schedule of a subtree is locked.
    pub fn is_schedule_locked(&self, subtree: SubtreeId) -> bool {
        self.schedule_state(subtree).is_some_and(|state| state.is_locked)
    }

    /// Returns true if a snapshot has a lock of its own.
    pub fn has_own_lock(&self, snapshot: &Snapshot) -> bool {
        self.snapshots.as_ref().is_some_and(|snapshots| snapshots.locked.contains(&snapshot.number))
    }

    /// Returns true if a snapshot has a lock of its own, or belongs to a locked schedule.
    pub fn is_locked(&self, snapshot: &Snapshot) -> bool {
        self.has_own_lock(snapshot) || snapshot.expires > 0 && self.is_schedule_locked(SubtreeId(snapshot.subtree))
    }

    /// Returns the time at which a schedule removes a snapshot. A lock of its own keeps a snapshot beyond its time.
    pub fn expiry_of(&self, snapshot: &Snapshot) -> Option<i64> {
        (snapshot.expires > 0 && !self.has_own_lock(snapshot)).then_some(snapshot.expires)
    }

    /// Returns the time at which the sweep removes a watched snapshot (R129).
    pub fn end_of_watched(&self, snapshot: &Snapshot) -> Option<i64> {
        if snapshot.watched_until == 0 || snapshot.holder != 0 || self.has_own_lock(snapshot) {
            return None;
        }
        let next = self.snapshots_for_jobs(SubtreeId(snapshot.subtree)).find(|it| it.number > snapshot.number);
        let superseded = next.map_or(i64::MAX, |next| next.created.saturating_add(SUPERSEDED_NANOS));
        Some(snapshot.watched_until.min(superseded))
    }

    /// Returns true if the sweep has to remove a snapshot at this time. A schedule keeps as many snapshots as fit into its
    /// time, so it keeps its old ones while it cannot make new ones.
    pub fn has_expired(&self, snapshot: &Snapshot, now: i64) -> bool {
        if self.is_open(snapshot) && self.end_of_watched(snapshot).is_some_and(|time| time <= now) {
            return !is_used_by_jobs(self, snapshot);
        }
        let Some(end) = self.expiry_of(snapshot).filter(|end| *end <= now && self.is_open(snapshot)) else {
            return false;
        };
        let subtree = SubtreeId(snapshot.subtree);
        let Some(schedule) = self.schedule_of(subtree) else { return self.history.times.has_passed(end, now) };
        let later = self.snapshots_of(subtree).filter(|it| it.expires > 0 && it.number > snapshot.number);
        later.count() as u64 >= schedule.keep_seconds / schedule.every_seconds.max(1)
    }

    /// Checks that a snapshot may be removed before its time.
    ///
    /// # Errors
    /// EPERM, with the cure.
    pub fn check_not_locked(&self, snapshot: &Snapshot) -> Result<(), Error> {
        if !self.is_locked(snapshot) {
            return Ok(());
        }
        let text =
            format!("the snapshot `{}` is locked: an administrator can run `pando snapshot unlock`", snapshot.name);
        Err(Error::explained(Errno::EPERM, text))
    }

    /// Checks that a subtree may get this schedule, or lose its schedule.
    ///
    /// # Errors
    /// EPERM, with the cure.
    pub fn check_schedule_change(&self, subtree: SubtreeId, wanted: Option<SnapshotSchedule>) -> Result<(), Error> {
        if !self.is_schedule_locked(subtree) || self.schedule_of(subtree) == wanted {
            return Ok(());
        }
        let text = "the schedule is locked: an administrator can run `pando snapshot unlock`";
        Err(Error::explained(Errno::EPERM, text.to_owned()))
    }

    /// Checks that a further snapshot by hand leaves a locked schedule its places. Otherwise a team could stop the schedule,
    /// and wait until its snapshots have expired.
    ///
    /// # Errors
    /// EMLINK, with the cure.
    pub fn check_room_beside_lock(&self, subtree: SubtreeId) -> Result<(), Error> {
        let Some(schedule) = self.schedule_of(subtree).filter(|_| self.is_schedule_locked(subtree)) else {
            return Ok(());
        };
        // A new snapshot may come a moment before the oldest one ends.
        let reserved = schedule.keep_seconds.div_ceil(schedule.every_seconds.max(1)) as usize + 1;
        let room = MAX_PER_DIRECTORY.saturating_sub(reserved);
        if self.snapshots_of(subtree).filter(|snapshot| self.expiry_of(snapshot).is_none()).count() < room {
            return Ok(());
        }
        let text =
            format!("the locked schedule leaves room for {room} other snapshots: remove some with `pando snapshot rm`");
        Err(Error::explained(Errno::EMLINK, text))
    }
}
