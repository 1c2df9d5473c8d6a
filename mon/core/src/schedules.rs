//! The failures of schedules. They follow from the map and the time, so they also show while no rank runs them (R117).

use std::time::Duration;

use pando_proto::SubtreeId;
use pando_proto::mon::ScheduleState;
use pando_proto::rights::Right;

use crate::ClusterMap;

/// A snapshot may be late for this time. A cut can wait 15 s for a silent mount.
const MAX_DELAY: Duration = Duration::from_secs(30);
/// A snapshot may be late for this time if an obstacle is known. The expiry of another one may remove that.
const MAX_BLOCKED_DELAY: Duration = Duration::from_secs(5);
const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// A schedule whose snapshot is overdue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduleFailure {
    /// The time since the first missing snapshot was due. `None` if the map does not know that.
    pub delay: Option<Duration>,
    /// The cause, and the cure.
    pub cause: String,
}

impl ClusterMap {
    pub(crate) fn schedule_state(&self, subtree: SubtreeId) -> Option<&ScheduleState> {
        self.snapshots.as_ref()?.schedule_states.get(&subtree)
    }

    /// Returns the time of the last snapshot that the schedule of a subtree has made, also if that was removed since.
    pub fn last_scheduled(&self, subtree: SubtreeId) -> Option<i64> {
        let noted = self.schedule_state(subtree).map(|state| state.last_made).filter(|time| *time > 0);
        noted
            .or_else(|| self.all_snapshots().rfind(|it| it.subtree == subtree.0 && it.expires > 0).map(|it| it.created))
    }

    /// Returns the user who has set the schedule of a subtree, if he may not write there any more. The schedule then rests.
    pub fn author_without_right(&self, subtree: SubtreeId) -> Option<&str> {
        let state = self.schedule_state(subtree).filter(|state| !state.is_locked && !state.author.is_empty())?;
        let user = self.access.users.get(&state.author).filter(|_| !self.access.revoked_names.contains(&state.author));
        let may_write = user.is_some_and(|user| self.right_of(user, subtree) == Right::Write);
        (!may_write).then_some(state.author.as_str())
    }

    /// Returns the failure of the schedule of a subtree at a time. `is_full`: an OSD refuses writes.
    pub fn schedule_failure(&self, subtree: SubtreeId, now: i64, is_full: bool) -> Option<ScheduleFailure> {
        let every = self.schedule_of(subtree)?.every_seconds.cast_signed().saturating_mul(NANOS_PER_SECOND).max(1);
        let next_period = self.last_scheduled(subtree).map(|last| (last / every + 1).saturating_mul(every));
        let due = next_period.max(self.schedule_state(subtree).map(|state| state.since).filter(|time| *time > 0));
        let delay = due.map(|due| Duration::from_nanos(now.saturating_sub(due).max(0).cast_unsigned()));
        let is_later_than = |limit: Duration| delay.is_none_or(|delay| delay > limit);
        if !is_later_than(MAX_BLOCKED_DELAY) {
            return None;
        }
        if let Some(cause) = self.obstacle_of_schedule(subtree, is_full) {
            return Some(ScheduleFailure { delay, cause });
        }
        let is_overdue = is_later_than(MAX_DELAY);
        let cause = "the rank that owns / has not made the snapshot: see `pando status`, and the log of that rank";
        is_overdue.then(|| ScheduleFailure { delay, cause: cause.to_owned() })
    }

    /// Returns the cause and the cure, if the map shows that the next snapshot of a schedule cannot be made.
    fn obstacle_of_schedule(&self, subtree: SubtreeId, is_full: bool) -> Option<String> {
        if let Some(author) = self.author_without_right(subtree) {
            return Some(format!(
                "{author} has set it, and may not write there any more: set it again, or turn it off with `pando \
                 snapshot schedule DIR --off`"
            ));
        }
        if let Err(limit) = self.check_scheduled_snapshot(subtree) {
            return Some(limit.message);
        }
        if is_full {
            return Some("the cluster is full: remove snapshots or files, or add an OSD".to_owned());
        }
        let (_, ownerless) = self.subtrees.iter().find(|(id, _)| self.owner(**id).is_none())?;
        Some(format!("{} is down: start its pando-mds", ownerless.owner))
    }
}
