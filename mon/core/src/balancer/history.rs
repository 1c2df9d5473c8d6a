//! Observations from earlier rounds of the balancer. They are only in the memory of the mon leader, so a new leader
//! observes for some rounds before it acts.

use std::collections::{BTreeMap, VecDeque};

use pando_proto::{Epoch, Ino, Rank, SubtreeId};

use super::{Cause, Decision, Load, Policy, Split};
use crate::map::ClusterMap;

/// A subtree with fewer operations per second is idle.
const IDLE_OPS: f64 = 0.1;

/// A split that the balancer has requested.
#[derive(Clone, Copy, Debug)]
struct RequestedSplit {
    split: Split,
    /// Round of the request. It is renewed when a requested directory of the same subtree is split off.
    round: u64,
}

/// Observations from earlier rounds. Rounds are numbered from 1 on.
#[derive(Clone, Debug, Default)]
pub struct History {
    round: u64,
    /// Number of rounds in a row in which a rank was nearly saturated. Each move lowers it to `confirm_rounds`.
    saturated: BTreeMap<Rank, u64>,
    /// Load of each rank in the latest rounds, oldest first.
    recent_loads: BTreeMap<Rank, VecDeque<u32>>,
    /// Last round in which a rank was busy, if that was one of the latest `spare_rounds`.
    last_busy: BTreeMap<Rank, u64>,
    /// Owner and epoch of each subtree in the last round.
    owners: BTreeMap<SubtreeId, (Rank, Epoch)>,
    /// Last round in which a subtree was moving or had a new owner.
    last_moves: BTreeMap<SubtreeId, u64>,
    /// Last round in which any subtree was moving or had a new owner.
    last_change: Option<u64>,
    /// First round of each subtree that was split off a short time ago.
    new_subtrees: BTreeMap<SubtreeId, u64>,
    /// First round since which a subtree has been idle.
    idle: BTreeMap<SubtreeId, u64>,
    /// Splits that were not done yet, or whose new subtree has not begun its move, by directory.
    requested_splits: BTreeMap<Ino, RequestedSplit>,
    /// Round in which the balancer requested a merge.
    requested_merges: BTreeMap<SubtreeId, u64>,
}

impl History {
    pub(super) fn observe(&mut self, map: &ClusterMap, loads: &BTreeMap<Rank, Load>, policy: &Policy) {
        self.round += 1;
        let round = self.round;
        let is_hot = |rank: &Rank| loads.get(rank).is_some_and(|load| load.busy >= policy.saturation);
        self.saturated.retain(|rank, _| is_hot(rank));
        for rank in loads.keys().filter(|rank| is_hot(rank)) {
            *self.saturated.entry(*rank).or_default() += 1;
        }
        self.recent_loads.retain(|rank, _| loads.contains_key(rank));
        for (rank, load) in loads {
            let recent = self.recent_loads.entry(*rank).or_default();
            recent.push_back(load.busy);
            if recent.len() as u64 > policy.patient_rounds {
                recent.pop_front();
            }
        }
        let busy: Vec<Rank> =
            loads.keys().copied().filter(|rank| self.recent_peak(*rank) >= policy.least_busy()).collect();
        self.last_busy.extend(busy.into_iter().map(|rank| (rank, round)));
        self.last_busy.retain(|_, at| round - *at < policy.spare_rounds);
        for (id, subtree) in &map.subtrees {
            let before = self.owners.insert(*id, (subtree.owner, subtree.epoch));
            if before.is_none() && round > 1 {
                self.new_subtrees.insert(*id, round);
                self.renew_splits_beside(subtree.root);
            }
            let is_placed = |to: Rank| subtree.move_id != 0 || subtree.owner == to;
            if self
                .requested_splits
                .get(&subtree.root)
                .is_some_and(|requested| requested.split.to.is_none_or(is_placed))
            {
                self.requested_splits.remove(&subtree.root);
            }
            if subtree.move_id != 0 || before.is_some_and(|(owner, _)| owner != subtree.owner) {
                self.last_moves.insert(*id, round);
                self.last_change = Some(round);
                self.saturated.values_mut().for_each(|rounds| *rounds = policy.confirm_rounds.min(*rounds));
            }
            let report = loads.get(&subtree.owner);
            let ops = report.map(|load| load.subtrees.get(id).map_or(0.0, |subtree| subtree.ops));
            if ops.is_some_and(|ops| ops < IDLE_OPS) {
                self.idle.entry(*id).or_insert(round);
            } else {
                self.idle.remove(id);
            }
        }
        self.owners.retain(|id, _| map.subtrees.contains_key(id));
        self.new_subtrees.retain(|id, at| map.subtrees.contains_key(id) && round - *at < policy.settle_rounds);
        self.idle.retain(|id, _| map.subtrees.contains_key(id));
        self.last_moves.retain(|id, at| map.subtrees.contains_key(id) && round - *at <= policy.cool_down_rounds);
        self.requested_splits.retain(|_, requested| round - requested.round < policy.retry_rounds);
        self.requested_merges.retain(|_, at| round - *at < policy.retry_rounds);
    }

    /// Renews the request for a directory that was split off, and all others for the same subtree. The owner splits one
    /// directory after the other, so the last ones may come long after their requests.
    fn renew_splits_beside(&mut self, dir: Ino) {
        let Some(parent) = self.requested_splits.get(&dir).map(|done| done.split.subtree) else { return };
        for requested in self.requested_splits.values_mut().filter(|requested| requested.split.subtree == parent) {
            requested.round = self.round;
        }
    }

    pub(super) fn record_requests(&mut self, decision: &Decision, policy: &Policy) {
        for split in decision.splits.iter().filter(|split| split.cause.is_allowed(policy.mode)) {
            self.requested_splits.insert(split.dir, RequestedSplit { split: *split, round: self.round });
        }
        if Cause::Load.is_allowed(policy.mode) {
            self.requested_merges.extend(decision.merges.iter().map(|id| (*id, self.round)));
        }
    }

    /// True if a rank has been nearly saturated for this number of rounds in a row.
    pub(super) fn is_saturated_for(&self, rank: Rank, rounds: u64) -> bool {
        self.saturated.get(&rank).is_some_and(|saturated| *saturated >= rounds)
    }

    /// The highest load that a rank has had lately for two rounds in a row.
    pub(super) fn recent_peak(&self, rank: Rank) -> u32 {
        let recent = self.recent_loads.get(&rank).into_iter().flatten();
        recent.clone().zip(recent.skip(1)).map(|(one, next)| *one.min(next)).max().unwrap_or(0)
    }

    pub(super) fn was_busy_lately(&self, rank: Rank) -> bool {
        self.last_busy.contains_key(&rank)
    }

    pub(super) fn cooldown_elapsed(&self, id: SubtreeId) -> bool {
        !self.last_moves.contains_key(&id)
    }

    /// True if the load reports already show the effect of the last move.
    pub(super) fn covers_last_move(&self, policy: &Policy) -> bool {
        self.last_change.is_none_or(|at| self.round - at >= policy.settle_rounds)
    }

    /// True if the load reports of a rank are right for each of its subtrees. Shortly after a split they are not: the
    /// new subtree has no load yet, and the load of its parent is too high.
    pub(super) fn covers_all(&self, map: &ClusterMap, rank: Rank) -> bool {
        !self.new_subtrees.keys().any(|id| map.subtrees.get(id).is_some_and(|subtree| subtree.owner == rank))
    }

    pub(super) fn is_idle(&self, id: SubtreeId, rounds: u64) -> bool {
        self.idle.get(&id).is_some_and(|since| self.round - since >= rounds)
    }

    /// True if splits, or the moves that follow them, have not happened yet.
    pub(super) fn awaits_splits(&self) -> bool {
        !self.requested_splits.is_empty()
    }

    /// The rank for which a directory was split off.
    pub(super) fn destination_of(&self, dir: Ino) -> Option<Rank> {
        self.requested_splits.get(&dir)?.split.to
    }

    pub(super) fn is_merge_requested(&self, id: SubtreeId) -> bool {
        self.requested_merges.contains_key(&id)
    }
}
