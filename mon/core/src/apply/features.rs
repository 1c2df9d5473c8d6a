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
    map.feature_level = command.level;
    if map.supports(Feature::HostSpread) {
        // An earlier release may have left several copies on one host (R80).
        placement::rebalance(map);
    }
    Ok(CHANGED)
}
