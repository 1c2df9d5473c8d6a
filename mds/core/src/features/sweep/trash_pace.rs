//! The time of the next pass over the trashes, and the entries that end early because space is low (R100).

use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_proto::mon::DropTrashRequest;

use super::TrashPass;
use super::shortage::{Shortage, Space};
use crate::Pacer;

/// Without a trash and without entries, the rests grow up to this time.
const MAX_IDLE_REST_TIME: Duration = Duration::from_secs(3600);

/// The clocks at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// Nanoseconds since the Unix epoch.
    pub wall: i64,
    /// A time that never goes back.
    pub boottime: Duration,
}

/// The next action of the sweep of the trashes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum TrashAction {
    /// The rest goes on.
    Rest,
    /// The next pass is due.
    Pass,
    /// The mons have to end the oldest entries. Then the next pass is due, and deletes them.
    DropOldest(DropTrashRequest),
}

/// The state of the sweep of the trashes between its passes.
#[derive(Debug, Default)]
pub struct TrashPace {
    shortage: Shortage,
    last_pass: TrashPass,
    /// The beginning of the first one of the passes that have found no trash in use.
    idle_since: Option<Duration>,
    /// The time of the next pass, and that time if an entry has expired.
    due: Duration,
    due_with_work: Duration,
}

impl TrashPace {
    /// Returns true if the next pass frees space that is short, and so must not pause between its pages.
    pub fn is_urgent(&self) -> bool {
        self.shortage.is_present()
    }

    /// Returns true if a trash has entries, or may get some. Only then the space matters.
    pub fn watches_space(&self) -> bool {
        self.idle_since.is_none()
    }

    /// Begins the rest after a pass. `map` is from the beginning of the pass.
    pub fn end_pass(&mut self, map: &ClusterMap, pass: TrashPass, is_whole: bool, began: Duration, now: Duration) {
        // The time of a failed pass is mostly that of its timeouts, so its repetition gets the shortest rest.
        let mut rest = Pacer::SWEEP.rest_after(if is_whole { now.saturating_sub(began) } else { Duration::ZERO });
        let has_trash = map.subtrees.values().any(|subtree| subtree.trash_seconds > 0);
        if has_trash || pass.first_expiry.is_some() || !is_whole {
            self.idle_since = None;
        } else {
            let idle_time = now.saturating_sub(*self.idle_since.get_or_insert(began));
            rest = rest.max(idle_time.min(MAX_IDLE_REST_TIME));
        }
        self.due = now + rest;
        self.due_with_work = now + rest.min(Pacer::SWEEP_WITH_WORK.rest_after(rest));
        self.last_pass = pass;
    }

    /// Returns the action at a moment of the rest. `before` is the map of the last pass. `space` may be unknown.
    pub fn next_action(
        &mut self,
        before: &ClusterMap,
        map: &ClusterMap,
        space: Option<Space>,
        now: Moment,
    ) -> TrashAction {
        // Somebody has emptied a trash, or has switched one on or off.
        if map.trash != before.trash {
            return TrashAction::Pass;
        }
        let first_expiry = self.last_pass.first_expiry;
        if let Some(space) = space {
            // The last pass may be older than all entries. The next one finds them.
            let may_drop = map.subtrees.values().any(|it| it.trash_expires_early && it.trash_seconds > 0);
            if space != Space::Enough && may_drop && first_expiry.is_none() {
                return TrashAction::Pass;
            }
            if let Some(divisor) = self.shortage.note(space, now.boottime)
                && let Some(until) = self.last_pass.ages.end_of_oldest(divisor)
            {
                return TrashAction::DropOldest(DropTrashRequest {
                    until: until.min(now.wall),
                    now: now.wall,
                    spares_others: true,
                });
            }
        }
        let has_expired = first_expiry.is_some_and(|expiry| map.history.times.has_passed(expiry, now.wall));
        // `pando health` needs the sizes of the trashes when space is low.
        let due = if has_expired || self.is_urgent() { self.due_with_work } else { self.due };
        if now.boottime >= due { TrashAction::Pass } else { TrashAction::Rest }
    }
}
