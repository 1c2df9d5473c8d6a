//! Choice of the ranks that ask their clients for short logs (R71).
//!
//! A split or move waits until the rank has run the logs of all clients, which takes longest when the rank is saturated
//! and needs the change most. Short logs end that wait sooner, but cost throughput, because each commit and each
//! acknowledgement then covers fewer entries. So a rank asks for them only while it has load to give, or soon
//! will, and another rank could take it.

use pando_proto::Rank;

use super::balance_load::LEAST_GAIN;
use super::{History, Load, Mode, Policy};
use crate::map::ClusterMap;

/// Another rank has room if its load is at most this part of the saturated rank's.
const ROOM_BELOW: f64 = 0.7;

/// Returns true if a rank should ask for short logs. `load_of` returns the recent report of a rank, if there is one.
pub fn wants_short_logs<'a>(
    map: &ClusterMap,
    policy: &Policy,
    history: &History,
    rank: Rank,
    load_of: impl Fn(Rank) -> Option<&'a Load>,
) -> bool {
    let Some(own) = load_of(rank).filter(|own| own.busy >= policy.saturation) else { return false };
    let mut targets = map.ranks.iter().filter(|(other, info)| **other != rank && info.up && !info.draining);
    // A drain moves the subtrees in each mode of the balancer, however busy the other ranks are.
    if map.ranks.get(&rank).is_some_and(|info| info.draining) {
        return targets.next().is_some();
    }
    let has_room = |other: &Load| f64::from(other.busy) <= f64::from(own.busy) * ROOM_BELOW;
    let has_load_to_give = !history.stuck.contains(&rank) && own.divisible() >= LEAST_GAIN;
    policy.mode != Mode::Off
        && (has_load_to_give || own.divisible_soon() >= LEAST_GAIN)
        && targets.any(|(other, _)| load_of(*other).is_some_and(has_room))
}
