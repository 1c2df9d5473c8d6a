//! Observations from earlier rounds of the balancer. They are only in the memory of the mon leader, so a new leader
//! observes for some rounds before it acts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_proto::{Rank, SubtreeId};

use super::balance_load::LEAST_GAIN;
use super::borders::Borders;
use super::{Cause, Decision, Load, Policy};
use crate::map::ClusterMap;

/// A subtree with fewer operations per second is idle.
const IDLE_OPS: f64 = 0.1;
/// The loss in each of `confirm_rounds` rounds that justifies a change. Beside an idle rank, a round loses 0.9.
const LOSS_PER_ROUND: f64 = 0.6;
/// A move or a futile deal is remembered for so long, unless the cool-down is longer.
pub(super) const MOVE_MEMORY: Duration = Duration::from_secs(60);

/// Observations from earlier rounds. Rounds are numbered from 1 on.
#[derive(Clone, Debug, Default)]
pub struct History {
    round: u64,
    /// What each saturated rank has lost since the last change. Each round adds the part by which the least busy rank had
    /// less load, beyond [`LEAST_GAIN`]. So a small imbalance has to last longer than a large one.
    losses: BTreeMap<Rank, f64>,
    /// Owner of each subtree in the last round.
    owners: BTreeMap<SubtreeId, Rank>,
    /// Last round in which a subtree was moving or had a new owner.
    last_moves: BTreeMap<SubtreeId, u64>,
    /// Last round in which any subtree was moving, had a new owner, or was dealt.
    last_change: Option<u64>,
    /// First round since which a subtree has been idle.
    idle: BTreeMap<SubtreeId, u64>,
    /// Deals that were not done yet: the epoch of the subtree, and the round of the request.
    requested_deals: BTreeMap<SubtreeId, (u64, u64)>,
    /// Deals that their owners have not done: their number, and the round in which the last one was given up.
    futile_deals: BTreeMap<SubtreeId, (u32, u64)>,
    /// Saturated ranks for which the last search has found no relief.
    pub(super) stuck: BTreeSet<Rank>,
    /// Round in which the balancer requested a merge.
    requested_merges: BTreeMap<SubtreeId, u64>,
    pub(super) borders: Borders,
}

impl History {
    /// Counts a transaction that was committed (R18).
    pub fn count_transaction(&mut self, participants: &[SubtreeId]) {
        for pair in participants.array_windows() {
            self.borders.count(*pair, self.round);
        }
    }

    pub(super) fn observe(&mut self, map: &ClusterMap, loads: &BTreeMap<Rank, Load>, policy: &Policy) {
        self.round += 1;
        let round = self.round;
        for (id, subtree) in &map.subtrees {
            let before = self.owners.insert(*id, subtree.owner);
            if subtree.move_id != 0 || before.is_some_and(|owner| owner != subtree.owner) {
                self.last_moves.insert(*id, round);
                self.last_change = Some(round);
            }
            if self.requested_deals.get(id).is_some_and(|(epoch, _)| *epoch != subtree.epoch.0) {
                self.requested_deals.remove(id);
                self.futile_deals.remove(id);
                self.last_change = Some(round);
            }
            let report = loads.get(&subtree.owner);
            let ops = report.map(|load| load.subtrees.get(id).map_or(0.0, |subtree| subtree.ops));
            if ops.is_some_and(|ops| ops < IDLE_OPS) {
                self.idle.entry(*id).or_insert(round);
            } else {
                self.idle.remove(id);
            }
        }
        self.add_losses(map, loads, policy);
        self.borders.observe(map, loads, policy, round);
        let remembered = policy.rounds(MOVE_MEMORY).max(policy.cool_down_rounds);
        self.owners.retain(|id, _| map.subtrees.contains_key(id));
        self.idle.retain(|id, _| map.subtrees.contains_key(id));
        self.last_moves.retain(|id, at| map.subtrees.contains_key(id) && round - *at <= remembered);
        for (id, _) in self.requested_deals.extract_if(.., |_, (_, at)| round - *at >= policy.retry_rounds) {
            let (count, at) = self.futile_deals.entry(id).or_default();
            (*count, *at) = (*count + 1, round);
        }
        self.futile_deals.retain(|_, (_, at)| round - *at <= remembered);
        self.stuck.retain(|rank| loads.get(rank).is_some_and(|load| load.busy >= policy.saturation));
        self.requested_merges.retain(|_, at| round - *at < policy.retry_rounds);
    }

    fn add_losses(&mut self, map: &ClusterMap, loads: &BTreeMap<Rank, Load>, policy: &Policy) {
        let is_target = |rank: &Rank| map.ranks.get(rank).is_some_and(|info| info.up && !info.draining);
        let least = loads.iter().filter(|(rank, _)| is_target(rank)).map(|(_, load)| load.busy).min().unwrap_or(1000);
        let before = std::mem::take(&mut self.losses);
        if self.last_change == Some(self.round) {
            return;
        }
        for (rank, load) in loads.iter().filter(|(_, load)| load.busy >= policy.saturation.max(1)) {
            let loss = 1.0 - f64::from(least) / f64::from(load.busy) - LEAST_GAIN;
            self.losses.insert(*rank, (before.get(rank).unwrap_or(&0.0) + loss).max(0.0));
        }
    }

    pub(super) fn record_requests(&mut self, decision: &Decision, policy: &Policy) {
        if Cause::Load.is_allowed(policy.mode) {
            let deals = decision.deals.iter().map(|deal| (SubtreeId(deal.subtree), (deal.epoch, self.round)));
            self.requested_deals.extend(deals);
            self.requested_merges.extend(decision.merges.iter().map(|id| (*id, self.round)));
        }
    }

    /// True if a saturated rank has lost so much that a change is worth its cost.
    pub(super) fn has_waited(&self, rank: Rank, policy: &Policy) -> bool {
        *self.losses.get(&rank).unwrap_or(&0.0) >= LOSS_PER_ROUND * policy.confirm_rounds as f64
    }

    /// Returns the working time that a saturated rank has lost since the last change.
    pub(super) fn lost_time(&self, rank: Rank, policy: &Policy) -> Duration {
        policy.interval.mul_f64(*self.losses.get(&rank).unwrap_or(&0.0))
    }

    /// True if a subtree has not moved for this number of rounds.
    pub(super) fn has_stayed(&self, id: SubtreeId, rounds: u64) -> bool {
        self.last_moves.get(&id).is_none_or(|at| self.round - at > rounds)
    }

    /// True if the load reports already show the effect of the last move or deal.
    pub(super) fn covers_last_change(&self, policy: &Policy) -> bool {
        self.last_change.is_none_or(|at| self.round - at >= policy.settle_rounds)
    }

    pub(super) fn is_idle(&self, id: SubtreeId, rounds: u64) -> bool {
        self.idle.get(&id).is_some_and(|since| self.round - since >= rounds)
    }

    /// Returns how many requests for a deal have lately left a subtree as it was.
    pub(super) fn futile_deals(&self, id: SubtreeId) -> u32 {
        self.futile_deals.get(&id).map_or(0, |(count, _)| *count)
    }

    pub(super) fn awaits_deals(&self) -> bool {
        !self.requested_deals.is_empty()
    }

    pub(super) fn is_merge_requested(&self, id: SubtreeId) -> bool {
        self.requested_merges.contains_key(&id)
    }
}
