//! [`Gauge`]: the bytes by which a directory surely exceeds the limit of its rule.
//!
//! The totals of a subtree reach those above it late (R96). So a file that has just left it, by a removal or by a rename, still
//! counts for a while. The gauge trusts only a size that has lasted for so long.

use std::collections::VecDeque;
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_proto::SubtreeId;

/// The lag for each level of nested subtrees.
const LAG_PER_LEVEL: Duration = Duration::from_secs(4);

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Gauge {
    /// The sizes within the lag, and the last one before it, with their times.
    sizes: VecDeque<(Duration, u64)>,
    /// The bytes that the rule has removed in subtrees below within the lag, with their times.
    freed_below: VecDeque<(Duration, u64)>,
}

/// Returns the time after which each change in a tree has reached the totals of its top.
pub(super) fn lag_of(map: &ClusterMap, top: SubtreeId) -> Duration {
    let levels = |id| map.with_ancestors(id).take_while(|above| *above != top).count();
    LAG_PER_LEVEL * map.with_descendants([top]).into_iter().map(levels).max().unwrap_or(0) as u32
}

impl Gauge {
    pub fn note_freed_below(&mut self, now: Duration, bytes: u64) {
        self.freed_below.push_back((now, bytes));
    }

    /// Notes the counted size, and returns one that the directory has had at least.
    pub fn note_size(&mut self, now: Duration, size: u64, lag: Duration) -> u64 {
        let is_settled = |(time, _): &(Duration, u64)| *time + lag <= now;
        self.sizes.push_back((now, size));
        while self.sizes.get(1).is_some_and(is_settled) {
            self.sizes.pop_front();
        }
        self.freed_below.retain(|freed| !is_settled(freed));
        let least = if is_settled(&self.sizes[0]) { self.sizes.iter().map(|(_, size)| *size).min() } else { None };
        // These bytes may be subtracted twice for a while. That only delays further removals.
        self.freed_below.iter().fold(least.unwrap_or(0), |size, (_, bytes)| size.saturating_sub(*bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r164_only_a_size_that_outlasts_the_lag_counts() {
        let mut gauge = Gauge::default();
        let sizes = [7, 7, 7, 11, 11, 7, 9, 9, 9].into_iter().zip(0..);
        let sure = sizes.map(|(size, time)| gauge.note_size(Duration::from_secs(time), size, Duration::from_secs(2)));
        assert_eq!(Vec::from_iter(sure), [0, 0, 7, 7, 7, 7, 7, 7, 9]);
        assert_eq!(gauge.note_size(Duration::from_secs(9), 12, Duration::ZERO), 12);
    }
}
