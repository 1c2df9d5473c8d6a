//! New owners for the subtrees of a rank that went down. The subtrees are spread by load, the busiest first.

use std::collections::BTreeMap;

use pando_proto::{Rank, SubtreeId};

use super::constraints::pinned_to;
use super::load::{Load, weights};
use crate::map::{ClusterMap, RankInfo};

/// Chooses a new owner for each subtree of the rank `dead`. Empty if no other rank is up. `loads` contains the last
/// reports of all ranks, including `dead`.
pub fn assign(map: &ClusterMap, loads: &BTreeMap<Rank, Load>, dead: Rank) -> Vec<(SubtreeId, Rank)> {
    let takers = takers(map, dead);
    let known = known_weights(map, loads);
    let mut busy: BTreeMap<Rank, f64> =
        takers.iter().map(|rank| (*rank, load_of_rank(map, loads, &known, *rank))).collect();
    let mut orphans = orphan_weights(map, loads, &known, dead);
    orphans.sort_by(|(a, weight_a), (b, weight_b)| weight_b.total_cmp(weight_a).then(a.cmp(b)));
    let mut counts: BTreeMap<Rank, usize> = takers.iter().map(|rank| (*rank, 0)).collect();
    let mut assigned = Vec::new();
    for (id, weight) in orphans {
        let pinned = pinned_to(map, id).filter(|rank| busy.contains_key(rank));
        let least = || {
            busy.iter().min_by(|(a, busy_a), (b, busy_b)| {
                busy_a.total_cmp(busy_b).then(counts.get(a).cmp(&counts.get(b))).then(a.cmp(b))
            })
        };
        let Some(to) = pinned.or_else(|| least().map(|(rank, _)| *rank)) else { break };
        *busy.entry(to).or_default() += weight;
        *counts.entry(to).or_default() += 1;
        assigned.push((id, to));
    }
    assigned
}

/// Returns the best ranks to take over from `dead`: those that are not being drained, and among them those on other
/// hosts. The ranks of one host usually fail together, but their leases do not end at the same moment.
fn takers(map: &ClusterMap, dead: Rank) -> Vec<Rank> {
    let failed = map.ranks.get(&dead);
    let drawbacks = |info: &RankInfo| (info.draining, failed.is_some_and(|failed| failed.shares_host_with(info)));
    let survivors = || map.ranks.iter().filter(|(rank, info)| info.up && **rank != dead);
    let least = survivors().map(|(_, info)| drawbacks(info)).min();
    survivors().filter(|(_, info)| Some(drawbacks(info)) == least).map(|(rank, _)| *rank).collect()
}

/// Load of each subtree in thousandths of a rank's time. For a subtree that has just moved, the report of the previous
/// owner is used.
fn known_weights(map: &ClusterMap, loads: &BTreeMap<Rank, Load>) -> BTreeMap<SubtreeId, f64> {
    let mut known = weights(map, loads);
    for (id, load) in loads.values().flat_map(|load| &load.subtrees) {
        known.entry(*id).or_insert_with(|| f64::from(load.busy));
    }
    known
}

/// Average load of a subtree. It is used for subtrees without a report.
fn average_weight(known: &BTreeMap<SubtreeId, f64>) -> f64 {
    known.values().sum::<f64>() / known.len().max(1) as f64
}

/// Load of a rank: the sum over its current subtrees, because its last report may be older than the last moves.
fn load_of_rank(map: &ClusterMap, loads: &BTreeMap<Rank, Load>, known: &BTreeMap<SubtreeId, f64>, rank: Rank) -> f64 {
    let own: Vec<SubtreeId> = owned(map, rank).collect();
    if own.is_empty() || own.iter().any(|id| known.contains_key(id)) {
        own.iter().map(|id| known.get(id).copied().unwrap_or(average_weight(known))).sum()
    } else {
        loads.get(&rank).map_or(0.0, |load| f64::from(load.busy))
    }
}

fn owned(map: &ClusterMap, rank: Rank) -> impl Iterator<Item = SubtreeId> {
    map.subtrees.iter().filter(move |(_, subtree)| subtree.owner == rank).map(|(id, _)| *id)
}

/// The subtrees of the rank that went down, with their load. If there is no report, as after the election of a new mon
/// leader, the rank counts as saturated and its subtrees as equal.
fn orphan_weights(
    map: &ClusterMap,
    loads: &BTreeMap<Rank, Load>,
    known: &BTreeMap<SubtreeId, f64>,
    dead: Rank,
) -> Vec<(SubtreeId, f64)> {
    let orphans: Vec<SubtreeId> = owned(map, dead).collect();
    let heard = loads.contains_key(&dead);
    let saturated = 1000.0 / orphans.len().max(1) as f64;
    // Idle subtrees count a little, too, so that they are spread evenly.
    let told = |id: &SubtreeId| known.get(id).copied().unwrap_or(average_weight(known)) + 1.0;
    orphans.iter().map(|id| (*id, if heard { told(id) } else { saturated })).collect()
}
