//! The states that a target gives up.

use std::time::Duration;

use pando_cluster_map::snapshots::MAX_PER_DIRECTORY;

/// The states of a target at most, and the newest ones among them that no thinning removes.
const MAX_STATES: usize = 200;
const RECENT_STATES: usize = 20;
/// The places among the snapshots of the directory that stay free for a round or a promotion.
const SPARE_SNAPSHOTS: usize = 8;

/// Returns the times of the states to remove. `other_count` is the number of the other snapshots of the directory.
///
/// The newest state always stays. The age counts from it, so an outage ends no state.
pub(crate) fn expired(mut times: Vec<u64>, other_count: usize, keep: Option<Duration>) -> Vec<u64> {
    times.sort_unstable();
    let newest = times.last().copied().unwrap_or(0);
    let old_count = times.partition_point(|time| keep.is_some_and(|keep| u128::from(newest - time) > keep.as_millis()));
    let mut removed = Vec::from_iter(times.drain(..old_count));
    let room = MAX_PER_DIRECTORY.saturating_sub(other_count + SPARE_SNAPSHOTS).clamp(1, MAX_STATES);
    while times.len() > room {
        // The removal leaves the shortest possible gap.
        let inner = 1..times.len().saturating_sub(RECENT_STATES);
        removed.push(times.remove(inner.min_by_key(|at| times[at + 1] - times[at - 1]).unwrap_or(0)));
    }
    removed
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;
    const WEEK: u64 = 7 * 24 * 60 * MINUTE;

    #[test]
    fn r146_a_round_each_minute_leaves_200_states_spread_over_the_week() {
        let mut times = Vec::new();
        for now in (0..=2 * WEEK).step_by(MINUTE as usize) {
            times.push(now);
            let removed = expired(times.clone(), 3, Some(Duration::from_millis(WEEK)));
            times.retain(|time| !removed.contains(time));
        }
        assert_eq!((times.len(), times[180]), (200, 2 * WEEK - 19 * MINUTE));
        assert!((WEEK..WEEK + 120 * MINUTE).contains(&times[0]));
        assert!(times.windows(2).all(|pair| pair[1] - pair[0] <= 120 * MINUTE), "{times:?}");
    }

    #[test]
    fn r146_other_snapshots_take_room_but_never_that_of_the_newest_state() {
        assert_eq!(expired(vec![3, 1, 2], 0, None), [0; 0]);
        assert_eq!(expired(vec![3, 1, 2], 246, None), [1]);
        assert_eq!(expired(vec![3, 1, 2], 256, Some(Duration::ZERO)), [1, 2]);
    }
}
