//! Command for the feature level (R56).

use super::{Applied, CHANGED, UNCHANGED};
use crate::command::RaiseFeatureLevel;
use crate::features::Feature;
use crate::map::ClusterMap;
use crate::placement;

pub(super) fn raise_level(map: &mut ClusterMap, command: RaiseFeatureLevel) -> Applied {
    if command.level <= map.feature_level {
        return Ok(UNCHANGED);
    }
    let counted_lent_contents = map.supports(Feature::TeamLimits);
    map.feature_level = command.level;
    // R109: the totals of an earlier release lack the copies that share their bytes. The first such copy starts the sweep.
    if map.supports(Feature::TeamLimits) && !counted_lent_contents && map.snapshots.is_some() {
        super::quota::count_again(map);
    }
    if map.supports(Feature::HostSpread) {
        // An earlier release may have left several copies on one host (R80).
        placement::rebalance(map);
    }
    Ok(CHANGED)
}
