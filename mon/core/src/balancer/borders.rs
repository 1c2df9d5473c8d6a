//! Merges of subtrees whose borders have become costly.
//!
//! A rename or link across a border is a transaction (R18), which costs as much as a hundred other operations. A deal
//! avoids such places, but a workload can change. Then the subtrees on both sides go back into the one that contains both.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_proto::{Rank, SubtreeId};

use super::idle::is_optional;
use super::{Cause, Load, Plan, Policy};
use crate::map::ClusterMap;

/// A border is costly if this part of a subtree's operations cross it. That is twice what keeps a directory out of a deal.
const COSTLY_PART: f64 = 0.01;
/// A pair of subtrees counts when it has had transactions in so many rounds. One burst is over before a merge would help.
const LEAST_ROUNDS: u64 = 4;
/// The transactions of a pair are counted for so long.
const WINDOW: Duration = Duration::from_secs(30);
/// Pairs that are counted, at most.
const MAX_PAIRS: usize = 4096;
/// Merges in one decision, at most.
const MAX_MERGES: usize = 16;

/// Transactions between two subtrees.
#[derive(Clone, Debug)]
struct Traffic {
    transactions: u32,
    first_round: u64,
    last_round: u64,
    active_rounds: u64,
}

/// The recent transactions, and the subtrees that are merged because of them.
#[derive(Clone, Debug, Default)]
pub(super) struct Borders {
    pairs: BTreeMap<[SubtreeId; 2], Traffic>,
    /// The round in which each subtree was last found to be costly.
    costly: BTreeMap<SubtreeId, u64>,
}

/// Returns the subtrees whose borders lie between two subtrees.
fn crossed(map: &ClusterMap, pair: [SubtreeId; 2]) -> Vec<SubtreeId> {
    let upwards = |id| std::iter::successors(Some(id), |id| map.subtrees.get(id)?.parent).take(map.subtrees.len());
    let [one, other]: [BTreeSet<SubtreeId>; 2] = pair.map(|id| upwards(id).collect());
    one.symmetric_difference(&other).copied().collect()
}

impl Borders {
    pub fn count(&mut self, mut pair: [SubtreeId; 2], round: u64) {
        pair.sort_unstable();
        if self.pairs.len() < MAX_PAIRS || self.pairs.contains_key(&pair) {
            let new = Traffic { transactions: 0, first_round: round, last_round: round, active_rounds: 1 };
            let traffic = self.pairs.entry(pair).or_insert(new);
            traffic.transactions += 1;
            traffic.active_rounds += u64::from(traffic.last_round != round);
            traffic.last_round = round;
        }
    }

    /// Finds the subtrees that have to be merged.
    pub fn observe(&mut self, map: &ClusterMap, loads: &BTreeMap<Rank, Load>, policy: &Policy, round: u64) {
        let is_recent = |id: &SubtreeId, at: u64| map.subtrees.contains_key(id) && round - at < policy.rounds(WINDOW);
        self.pairs.retain(|pair, traffic| pair.iter().all(|id| is_recent(id, traffic.first_round)));
        self.costly.retain(|id, at| is_recent(id, *at));
        let mut rates = BTreeMap::<SubtreeId, f64>::new();
        let mut paths = Vec::new();
        for (pair, traffic) in &self.pairs {
            if traffic.active_rounds >= LEAST_ROUNDS && traffic.last_round + 1 == round {
                let seconds = policy.interval.as_secs_f64() * (round - traffic.first_round) as f64;
                let path = crossed(map, *pair);
                path.iter().for_each(|id| *rates.entry(*id).or_default() += f64::from(traffic.transactions) / seconds);
                paths.push(path);
            }
        }
        if paths.is_empty() {
            return;
        }
        let is_optional = is_optional(map);
        let ops = |id: &SubtreeId| Some(loads.get(&map.subtrees.get(id)?.owner)?.subtrees.get(id)?.ops);
        // Only a subtree without children can be merged, so its descendants go first.
        let family = |(id, rate): (SubtreeId, f64)| {
            let family = map.with_descendants([id]);
            let can_go = family.iter().all(|id| map.subtrees.get(id).is_some_and(|subtree| is_optional(id, subtree)));
            (can_go && rate >= family.iter().filter_map(ops).sum::<f64>() * COSTLY_PART).then_some((id, family))
        };
        let families: BTreeMap<_, _> = rates.into_iter().filter_map(family).collect();
        // If one of the borders stays, the renames remain transactions.
        for id in paths.iter().filter(|path| path.iter().all(|id| families.contains_key(id))).flatten() {
            self.costly.extend(families[id].iter().map(|id| (*id, round)));
        }
    }

    pub fn is_costly(&self, id: SubtreeId) -> bool {
        self.costly.contains_key(&id)
    }
}

impl Plan<'_> {
    /// Moves each costly subtree to the owner of its parent, and merges it there.
    pub(super) fn remove_costly_borders(&mut self, reasons: &mut Vec<String>) {
        let history = self.history;
        if history.borders.costly.is_empty() {
            return;
        }
        let before = self.moves.len() + self.merges.len();
        for (id, subtree) in super::idle::unwanted(self.map).filter(|(id, _)| history.borders.is_costly(**id)) {
            let Some((parent_id, parent)) = self.mergeable_parent(*id, subtree) else { continue };
            if subtree.owner == parent.owner {
                if self.merges.len() < MAX_MERGES && self.may_request_merge(*id, parent_id) {
                    self.merges.push(*id);
                }
            } else if self.is_target(parent.owner) {
                let reason =
                    "many renames cross its border; it moves so that it can be merged into its parent".to_owned();
                self.plan_move(*id, parent.owner, Cause::Load, reason);
            }
        }
        if self.moves.len() + self.merges.len() > before {
            reasons.push("many renames or links cross the borders of subtrees: these are merged".to_owned());
        }
    }
}
