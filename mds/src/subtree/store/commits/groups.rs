//! Groups of commits that leave a subtree together.
//!
//! Commits that leave together share network frames on the way, and syncs in the OSDs. So commits are held while fewer are
//! ready than are in flight. When the commits in flight end, the held ones leave in one group. A lone commit leaves at
//! once. An OSD that does not answer delays the commits for others once, by [`MAX_HOLD_TIME`].
//!
//! The commits for all OSDs are counted together, because the groups for a single OSD would be too small: with 3 OSDs, 16
//! clients and 3 replicas, this made creates 1.5 times as fast as separate counts.

use std::collections::BTreeMap;
use std::time::Duration;

use pando_proto::OsdId;

/// Commits are held for this time at most. Usually a commit in flight ends earlier.
pub(super) const MAX_HOLD_TIME: Duration = Duration::from_millis(10);

/// The commits in flight, and the time of the commits that are held.
#[derive(Default)]
pub(super) struct CommitGroups {
    /// The OSDs to which commits were sent. `None` stands for placement groups without a primary.
    osds: BTreeMap<Option<OsdId>, Osd>,
    /// The time since which commits are held.
    held_since: Option<Duration>,
}

#[derive(Default)]
struct Osd {
    /// Number of commits without an outcome.
    in_flight: usize,
    /// A commit has ended since commits are held.
    has_answered: bool,
    /// No commit has ended for a [`MAX_HOLD_TIME`]. Nobody waits for this OSD until one ends.
    is_silent: bool,
}

impl CommitGroups {
    /// Decides at the time `now` whether the `ready` commits leave. If not, the caller asks again when a commit has ended,
    /// and after [`MAX_HOLD_TIME`].
    pub fn may_leave(&mut self, ready: usize, now: Duration) -> bool {
        let awaited: usize = self.osds.values().filter(|osd| !osd.is_silent).map(|osd| osd.in_flight).sum();
        if ready < awaited {
            let Some(held_since) = self.held_since else {
                self.held_since = Some(now);
                self.osds.values_mut().for_each(|osd| osd.has_answered = false);
                return false;
            };
            if now.saturating_sub(held_since) < MAX_HOLD_TIME {
                return false;
            }
            self.osds.values_mut().for_each(|osd| osd.is_silent = osd.in_flight > 0 && !osd.has_answered);
        }
        self.held_since = None;
        true
    }

    /// Counts a commit that was sent to an OSD.
    pub fn sent(&mut self, osd: Option<OsdId>) {
        self.osds.entry(osd).or_default().in_flight += 1;
    }

    /// Counts a commit that has an outcome.
    pub fn ended(&mut self, osd: Option<OsdId>) {
        if let Some(osd) = self.osds.get_mut(&osd) {
            osd.in_flight = osd.in_flight.saturating_sub(1);
            (osd.has_answered, osd.is_silent) = (true, false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OSD: Option<OsdId> = Some(OsdId(1));
    const OTHER: Option<OsdId> = Some(OsdId(2));

    fn with_in_flight(commits: usize) -> CommitGroups {
        let mut groups = CommitGroups::default();
        (0..commits).for_each(|_| groups.sent(OSD));
        groups
    }

    #[test]
    fn a_lone_commit_leaves_at_once() {
        assert!(with_in_flight(0).may_leave(1, Duration::ZERO));
        assert!(with_in_flight(1).may_leave(1, Duration::ZERO));
    }

    #[test]
    fn commits_leave_together_when_as_many_are_ready_as_are_in_flight() {
        let mut groups = with_in_flight(3);
        groups.sent(OTHER);
        assert!(!groups.may_leave(1, Duration::ZERO));
        groups.ended(OTHER);
        assert!(!groups.may_leave(2, Duration::ZERO));
        assert!(groups.may_leave(3, Duration::ZERO));
    }

    #[test]
    fn an_osd_that_does_not_answer_delays_later_commits_only_once() {
        let mut groups = with_in_flight(9);
        let start = Duration::from_secs(5);
        assert!(!groups.may_leave(1, start));
        assert!(!groups.may_leave(1, start + MAX_HOLD_TIME / 2));
        assert!(groups.may_leave(1, start + MAX_HOLD_TIME));
        groups.sent(OTHER);
        groups.sent(OSD);
        assert!(groups.may_leave(1, start + MAX_HOLD_TIME), "only the other OSD counts");
        groups.ended(OSD);
        assert!(!groups.may_leave(1, start + MAX_HOLD_TIME), "the OSD answers again, so its commits count");
    }

    #[test]
    fn an_osd_that_answers_slowly_is_not_taken_for_a_silent_one() {
        let mut groups = with_in_flight(9);
        assert!(!groups.may_leave(1, Duration::ZERO));
        groups.ended(OSD);
        assert!(groups.may_leave(1, MAX_HOLD_TIME), "commits are held for a limited time");
        assert!(!groups.may_leave(1, MAX_HOLD_TIME), "the next ones wait again");
    }
}
