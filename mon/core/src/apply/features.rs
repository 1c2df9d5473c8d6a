//! Command for the feature level (R56).

use super::{Applied, CHANGED, UNCHANGED};
use crate::command::RaiseFeatureLevel;
use crate::map::ClusterMap;

pub(super) fn raise_level(map: &mut ClusterMap, command: RaiseFeatureLevel) -> Applied {
    if command.level <= map.feature_level {
        return Ok(UNCHANGED);
    }
    map.feature_level = command.level;
    Ok(CHANGED)
}
