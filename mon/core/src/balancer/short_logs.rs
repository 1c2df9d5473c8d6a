//! Choice of the ranks that ask their clients for short logs (R71).
//!
//! A split or move waits until the rank has run the logs of all clients, which takes longest when the rank is saturated
//! and needs the change most. Short logs end that wait sooner, but cost throughput, because each commit and each
//! acknowledgement then covers fewer entries. So a rank asks for them only while another rank could take some of its
//! load.

use pando_proto::Rank;

use super::{Mode, Policy};
use crate::map::ClusterMap;

/// Returns true if a rank should ask for short logs. `busy` returns the recent load of a rank in thousandths, or `None`
/// if the rank has not reported one.
pub fn wants_short_logs(map: &ClusterMap, policy: &Policy, rank: Rank, busy: impl Fn(Rank) -> Option<u32>) -> bool {
    let Some(own) = busy(rank).filter(|own| *own >= policy.saturation) else { return false };
    let mut targets = map.ranks.iter().filter(|(other, info)| **other != rank && info.up && !info.draining);
    // A drain moves the subtrees in each mode of the balancer, however busy the other ranks are.
    if map.ranks.get(&rank).is_some_and(|info| info.draining) {
        return targets.next().is_some();
    }
    // A move has to lower the load by `gain_percent`, and must not make its destination busier than its source.
    let highest = own * 100_u32.saturating_sub(2 * policy.gain_percent) / 100;
    policy.mode != Mode::Off && targets.any(|(other, _)| busy(*other).is_some_and(|load| load <= highest))
}
