//! The balancer: decides which subtrees are moved, divided and merged. [`plan`] is a pure function of the map, the load
//! reports of the ranks, the policy, and the history of earlier rounds.
//!
//! | file | content |
//! |---|---|
//! | `load` | load reports of ranks |
//! | `history` | observations from earlier rounds |
//! | `constraints` | moves that an administrator asked for: drained ranks, pins, spreads |
//! | `balance_load` | moves and deals because a rank is nearly saturated |
//! | `borders` | merges of subtrees whose borders many renames cross |
//! | `idle` | merges of subtrees that are not needed any more |
//! | `assign` | new owners for the subtrees of a rank that went down |
//! | `short_logs` | the ranks that keep the logs of their clients short, so that a split or move is quick |

mod assign;
mod balance_load;
mod borders;
mod constraints;
mod history;
mod idle;
mod load;
mod short_logs;

use std::collections::BTreeMap;
use std::time::Duration;

use pando_proto::{Epoch, Rank, SubtreeId, mon};

use crate::map::{ClusterMap, Subtree};
use crate::settings;

pub use assign::assign;
pub use constraints::pinned_to;
pub use history::History;
pub(crate) use idle::is_automatic;
pub use idle::{SpareSubtree, spare_subtree};
pub use load::{Load, SubtreeLoad};
pub use short_logs::wants_short_logs;

/// Upper limit of [`most_automatic_subtrees`].
const MOST_AUTOMATIC_SUBTREES: u64 = 3072;

/// Number of subtrees from which on the balancer splits no more. The rest up to `max_subtrees` is reserved for
/// administrators and renames.
pub fn most_automatic_subtrees(map: &ClusterMap) -> usize {
    let most = MOST_AUTOMATIC_SUBTREES.min(map.setting_u64(settings::MAX_SUBTREES).div_ceil(4) * 3);
    usize::try_from(most).unwrap_or(usize::MAX)
}

/// Mode of the balancer: which of its decisions are carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    /// Subtrees only move away from drained ranks.
    Off,
    /// The balancer also follows pins and spreads. Decisions because of load are only recorded.
    Manual,
    /// All decisions are carried out.
    Auto,
}

/// Thresholds and limits of the balancer. A round is one call of [`plan`].
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// Decisions that are carried out.
    pub mode: Mode,
    /// A rank is nearly saturated if it has work for at least this share of time, in thousandths.
    pub saturation: u32,
    /// Time between two rounds.
    pub interval: Duration,
    /// A saturated rank is relieved after this number of rounds if another rank is idle, and later if none is.
    pub confirm_rounds: u64,
    /// A subtree that has moved does not move again because of load for this number of rounds.
    pub cool_down_rounds: u64,
    /// Number of rounds until the load reports show the effect of a move or deal.
    pub settle_rounds: u64,
    /// If an owner has not done a deal or merge after this number of rounds, the balancer requests it again.
    pub retry_rounds: u64,
    /// A subtree is merged into its parent after this number of rounds without load, if both have the same owner. After
    /// four times as many rounds, the subtree moves to the owner of its parent.
    pub idle_rounds: u64,
    /// Maximum number of moves in one decision.
    pub max_moves: usize,
    /// Maximum number of merges in one decision.
    pub max_merges: usize,
}

impl Policy {
    /// The policy that the settings of the map describe.
    pub fn of(map: &ClusterMap) -> Self {
        let interval = map.setting_u64(settings::BALANCER_INTERVAL_MILLIS).max(1);
        let rounds = |millis: u64| millis.div_ceil(interval);
        // A rank reports four times within its lease.
        let lease = map.setting_u64(settings::LEASE_MILLIS);
        let settle = rounds(lease.max(2000));
        let is_room_short = map.subtrees.len() > most_automatic_subtrees(map);
        Self {
            mode: match map.setting_u64(settings::BALANCER_MODE) {
                settings::BALANCER_OFF => Mode::Off,
                settings::BALANCER_MANUAL => Mode::Manual,
                _ => Mode::Auto,
            },
            saturation: map.setting_u64(settings::BALANCER_SATURATION_PERMILLE).min(1000) as u32,
            interval: Duration::from_millis(interval),
            confirm_rounds: 2.max(rounds(lease / 2)),
            cool_down_rounds: 3.max(rounds(10_000)).max(settle + 1),
            settle_rounds: settle,
            retry_rounds: 3.max(rounds(lease.max(5000))),
            // If room is short, a subtree is merged as soon as the reports show that it is idle.
            idle_rounds: if is_room_short { settle + 1 } else { 12.max(rounds(60_000)) },
            max_moves: 64,
            // With many subtrees, more are merged at once: at `max_subtrees`, some renames have to wait for a merge.
            max_merges: 1 + map.subtrees.len() / 128,
        }
    }

    /// Returns the number of rounds that take at least this time.
    fn rounds(&self, time: Duration) -> u64 {
        time.div_duration_f64(self.interval).ceil() as u64
    }
}

/// Cause of a move, in the order of priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// An administrator drains the rank.
    Drain,
    /// An administrator pinned the subtree.
    Pin,
    /// An administrator wants the child directories spread.
    Spread,
    /// A rank is nearly saturated, or a subtree is idle or has a costly border.
    Load,
}

impl Cause {
    /// True if decisions with this cause are carried out in a mode.
    pub fn is_allowed(self, mode: Mode) -> bool {
        match self {
            Self::Drain => true,
            Self::Pin | Self::Spread => mode >= Mode::Manual,
            Self::Load => mode == Mode::Auto,
        }
    }
}

/// A planned move of a subtree.
#[derive(Clone, Debug, PartialEq)]
pub struct Move {
    /// Subtree that moves.
    pub subtree: SubtreeId,
    /// Owner before the move.
    pub from: Rank,
    /// Owner after the move.
    pub to: Rank,
    /// Cause of the move.
    pub cause: Cause,
    /// Explanation for administrators.
    pub reason: String,
}

/// Result of one round. It can be empty.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Decision {
    /// Reason in one sentence, without numbers, so that equal decisions can be recognized.
    pub reason: String,
    /// Moves, in the order in which they start.
    pub moves: Vec<Move>,
    /// Subtrees of which their owners shall give parts to other ranks.
    pub deals: Vec<mon::Deal>,
    /// Subtrees that their owners shall merge into the parents.
    pub merges: Vec<SubtreeId>,
    /// Load of the ranks at the time of the decision.
    pub ranks: Vec<mon::RankFigure>,
    /// Predicted effect on the busiest rank that loses load.
    pub gain: Option<mon::Gain>,
}

impl Decision {
    /// True if both decisions have the same effect and reason. The load of the ranks is not compared.
    pub fn is_like(&self, other: &Self) -> bool {
        let moves = |decision: &Self| -> Vec<_> {
            decision.moves.iter().map(|one| (one.subtree, one.from, one.to, one.cause)).collect()
        };
        let deals = |decision: &Self| -> Vec<_> { decision.deals.iter().map(|one| (one.subtree, one.epoch)).collect() };
        self.reason == other.reason
            && deals(self) == deals(other)
            && self.merges == other.merges
            && moves(self) == moves(other)
    }

    /// Converts the decision for administrators. `at` is nanoseconds since the Unix epoch.
    pub fn to_proto(&self, at: i64, map_epoch: Epoch, times: u32) -> mon::Decision {
        let planned = |one: &Move| mon::PlannedMove {
            subtree: one.subtree.0,
            from: one.from.0,
            to: one.to.0,
            reason: one.reason.clone(),
            move_id: 0,
        };
        mon::Decision {
            at,
            map_epoch: map_epoch.0,
            reason: self.reason.clone(),
            moves: self.moves.iter().map(planned).collect(),
            deals: self.deals.clone(),
            splits: Vec::new(),
            paths: BTreeMap::new(),
            merges: self.merges.iter().map(|id| id.0).collect(),
            ranks: self.ranks.clone(),
            times,
            last_at: at,
            gain: self.gain,
        }
    }
}

/// Runs one round of the balancer. `loads` contains the latest reports of the ranks that are up.
pub fn plan(map: &ClusterMap, loads: &BTreeMap<Rank, Load>, policy: &Policy, history: &mut History) -> Decision {
    history.observe(map, loads, policy);
    let mut plan = Plan::new(map, loads, policy, history);
    let mut reasons = Vec::new();
    plan.plan_drains(&mut reasons);
    if policy.mode >= Mode::Manual {
        plan.plan_pins(&mut reasons);
        plan.plan_spreads(&mut reasons);
        reasons.push(plan.balance_load());
        plan.remove_costly_borders(&mut reasons);
        plan.merge_idle(&mut reasons);
    } else {
        reasons.push("the balancer is off (balancer_mode 0)".to_owned());
    }
    let searched = std::mem::take(&mut plan.searched);
    let decision = plan.into_decision(&reasons);
    for (rank, is_relieved) in searched {
        if is_relieved {
            history.stuck.remove(&rank)
        } else {
            history.stuck.insert(rank)
        };
    }
    history.record_requests(&decision, policy);
    decision
}

/// An unfinished decision, with the expected load after all moves that were planned so far.
struct Plan<'a> {
    map: &'a ClusterMap,
    loads: &'a BTreeMap<Rank, Load>,
    policy: &'a Policy,
    history: &'a History,
    /// Expected load of each rank that has reported, in thousandths of its time.
    busy: BTreeMap<Rank, f64>,
    /// Load of each rank before the moves and deals of this plan.
    busy_before: BTreeMap<Rank, f64>,
    /// Expected owner of each subtree.
    placed: BTreeMap<SubtreeId, Rank>,
    /// Load of each subtree, in thousandths of its rank's time.
    weights: BTreeMap<SubtreeId, f64>,
    moves: Vec<Move>,
    deals: Vec<mon::Deal>,
    /// The saturated ranks for which relief was sought, and whether any was found.
    searched: Vec<(Rank, bool)>,
    /// A move would help, but would cost more than the imbalance has so far.
    awaits_payback: bool,
    merges: Vec<SubtreeId>,
}

impl<'a> Plan<'a> {
    fn new(map: &'a ClusterMap, loads: &'a BTreeMap<Rank, Load>, policy: &'a Policy, history: &'a History) -> Self {
        let is_up = |rank: &Rank| map.ranks.get(rank).is_some_and(|info| info.up);
        let reported = loads.iter().filter(|(rank, _)| is_up(rank));
        let busy = reported.map(|(rank, load)| (*rank, f64::from(load.busy))).collect();
        let placed = map.subtrees.iter().map(|(id, subtree)| (*id, subtree.owner)).collect();
        let weights = load::weights(map, loads);
        let (moves, deals, merges) = (Vec::new(), Vec::new(), Vec::new());
        let mut plan = Self {
            map,
            loads,
            policy,
            history,
            busy,
            busy_before: BTreeMap::new(),
            placed,
            weights,
            moves,
            deals,
            searched: Vec::new(),
            awaits_payback: false,
            merges,
        };
        for (id, subtree) in map.subtrees.iter().filter(|(_, subtree)| subtree.move_id != 0) {
            plan.apply_load(*id, subtree.moving_to);
        }
        plan.busy_before = plan.busy.clone();
        plan
    }

    /// Ranks that may get subtrees.
    fn targets(&self) -> impl Iterator<Item = Rank> {
        self.map.ranks.iter().filter(|(_, info)| info.up && !info.draining).map(|(rank, _)| *rank)
    }

    fn is_target(&self, rank: Rank) -> bool {
        self.map.ranks.get(&rank).is_some_and(|info| info.up && !info.draining)
    }

    fn busy(&self, rank: Rank) -> f64 {
        self.busy.get(&rank).copied().unwrap_or(0.0)
    }

    fn weight(&self, id: SubtreeId) -> f64 {
        self.weights.get(&id).copied().unwrap_or(0.0)
    }

    fn count(&self, rank: Rank) -> usize {
        self.placed.values().filter(|owner| **owner == rank).count()
    }

    /// The target with the least load. One subtree counts like one thousandth of load, so that idle ranks get equal
    /// numbers.
    fn least_loaded(&self) -> Option<Rank> {
        let key = |rank: &Rank| self.busy(*rank) + self.count(*rank) as f64;
        self.targets().min_by(|a, b| key(a).total_cmp(&key(b)).then(a.cmp(b)))
    }

    /// True if a move of the subtree can start now.
    fn is_movable(&self, id: SubtreeId, subtree: &Subtree) -> bool {
        let owner_is_up = self.map.ranks.get(&subtree.owner).is_some_and(|info| info.up);
        subtree.move_id == 0 && owner_is_up && self.placed.get(&id) == Some(&subtree.owner)
    }

    /// Moves a subtree and its load to another rank in this plan.
    fn apply_load(&mut self, id: SubtreeId, to: Rank) {
        if let Some(from) = self.placed.insert(id, to) {
            self.shift_load(from, to, self.weight(id));
        }
    }

    fn shift_load(&mut self, from: Rank, to: Rank, weight: f64) {
        self.busy.entry(from).and_modify(|busy| *busy = (*busy - weight).max(0.0));
        self.busy.entry(to).and_modify(|busy| *busy += weight);
    }

    fn plan_move(&mut self, id: SubtreeId, to: Rank, cause: Cause, reason: String) {
        let Some(from) = self.placed.get(&id).copied() else { return };
        self.apply_load(id, to);
        self.moves.push(Move { subtree: id, from, to, cause, reason });
    }

    fn predict_gain(&self) -> Option<mon::Gain> {
        // A gain of less than 1 % is noise.
        let relieved = self.busy_before.iter().filter(|(rank, before)| **before - self.busy(**rank) >= 10.0);
        let (rank, before) = relieved.max_by(|one, other| one.1.total_cmp(other.1))?;
        Some(mon::Gain {
            rank: rank.0,
            busy_before_permille: before.round() as u32,
            busy_predicted_permille: self.busy(*rank).round() as u32,
            ops_per_s_before: self.loads.values().map(|load| load.ops).sum(),
            ..mon::Gain::default()
        })
    }

    fn into_decision(mut self, reasons: &[String]) -> Decision {
        // Moves with a higher priority come first, because the number of moves is limited.
        self.moves.sort_by_key(|one| one.cause);
        for postponed in self.moves.split_off(self.policy.max_moves.min(self.moves.len())) {
            self.apply_load(postponed.subtree, postponed.from);
        }
        let gain = self.predict_gain();
        let figure = |(rank, load): (&Rank, &Load)| mon::RankFigure {
            rank: rank.0,
            busy_permille: load.busy,
            ops_per_s: load.ops,
            subtrees: self.map.subtrees.values().filter(|subtree| subtree.owner == *rank).count() as u32,
        };
        let ranks = self.loads.iter().map(figure).collect();
        Decision { reason: reasons.join("; "), moves: self.moves, deals: self.deals, merges: self.merges, ranks, gain }
    }
}

#[cfg(test)]
mod tests;
