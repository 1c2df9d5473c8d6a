//! Moves and splits that relieve nearly saturated ranks.
//!
//! A subtree moves because of load only if its rank was nearly saturated in several rounds, and only if the move helps.
//! Each move delays the clients of the subtree for a moment, and a rank below saturation serves its clients well.

use std::collections::BTreeSet;

use pando_proto::{Rank, SubtreeId};

use super::constraints::{Constraint, constraint_of};
use super::{Cause, Plan, Split};

/// A subtree moves only if it has at least this part of its rank's load.
const MIN_MOVE_SHARE: f64 = 0.005;
/// Ranks whose load differs by less than this part are balanced.
const BALANCED_WITHIN: f64 = 0.1;
/// A child directory is split off only if it has at least this part of its subtree's load.
const MIN_SPLIT_SHARE: f64 = 0.02;
/// A child directory with more than this part of its rank's load is split off even if it cannot move.
const MAX_UNSPLIT_SHARE: f64 = 1.0 / 3.0;
/// This part of the differences between hot directories is put down to a saturated rank, which serves them unevenly.
const UNEVEN_SERVICE: f64 = 1.0 / 3.0;

impl Plan<'_> {
    /// Plans moves and splits because of load. Returns the reason for the decision.
    pub(super) fn balance_load(&mut self) -> String {
        match self.plan_balancing() {
            Ok(text) if self.policy.mode == super::Mode::Manual => {
                format!("{text} (balancer_mode 1: not done)")
            }
            Ok(text) | Err(text) => text,
        }
    }

    fn plan_balancing(&mut self) -> Result<String, String> {
        let sources: Vec<Rank> = self.busy.keys().copied().collect();
        if self.targets().count() < 2 {
            let any = self.targets().next().is_some();
            return Err(if any {
                "there is only one rank that can own subtrees"
            } else {
                "no rank is up that can own subtrees"
            }
            .to_owned());
        }
        if self.place_new_subtrees() {
            return Ok("directories were split off a rank near saturation: they move to other ranks".to_owned());
        }
        let saturation = f64::from(self.policy.saturation);
        if !sources.iter().any(|rank| self.busy(*rank) >= saturation) {
            return Err("no rank is near saturation".to_owned());
        }
        self.count_recent_peaks();
        let has_spare_rank = self.has_spare_rank();
        let rounds = self.policy.confirm_rounds.max(if has_spare_rank { 0 } else { self.policy.patient_rounds });
        let confirmed = |rank: &&Rank| self.history.is_saturated_for(**rank, rounds) && self.is_target(**rank);
        let mut hot: Vec<Rank> = sources.iter().filter(confirmed).copied().collect();
        if hot.is_empty() {
            return Err("a rank is near saturation, but not for long enough".to_owned());
        }
        if !self.history.covers_last_move(self.policy) || !self.moves.is_empty() {
            return Err("the load reports do not show the effect of the last moves yet".to_owned());
        }
        if self.history.awaits_splits() {
            return Err("a rank is near saturation: its busiest directories are being split off".to_owned());
        }
        hot.retain(|rank| self.history.covers_all(self.map, *rank));
        if hot.is_empty() {
            return Err("the load reports do not show the effect of the last splits yet".to_owned());
        }
        self.offload(&hot)
    }

    /// Lets each busy rank count with its recent peak. A pause of its clients is no reason to move, because each move costs
    /// the moved clients their leases.
    fn count_recent_peaks(&mut self) {
        let least_busy = self.policy.least_busy();
        for (rank, busy) in &mut self.busy {
            let peak = self.history.recent_peak(*rank);
            if peak >= least_busy && f64::from(peak) > *busy {
                let factor = f64::from(peak) / busy.max(1.0);
                let own = self.weights.iter_mut().filter(|(id, _)| self.placed.get(id) == Some(rank));
                own.for_each(|(_, weight)| *weight *= factor);
                *busy = peak.into();
                self.busy_before.insert(*rank, *busy);
            }
        }
    }

    /// True if the next destination has not been busy for long. A shorter pause is only a phase of its clients' work. And after a
    /// move, the clients saturate the new rank for some seconds with requests for leases, which must not cause another one.
    fn has_spare_rank(&self) -> bool {
        let is_quiet = |rank: Rank| self.busy(rank) < f64::from(self.policy.least_busy());
        self.least_busy().is_some_and(|rank| is_quiet(rank) && !self.history.was_busy_lately(rank))
    }

    /// Moves the subtrees that were split off for another rank. That does not wait for load reports, because a move costs
    /// least before the clients have their leases again. Returns true if there are such moves.
    fn place_new_subtrees(&mut self) -> bool {
        let before = self.moves.len();
        for (id, subtree) in &self.map.subtrees {
            if let Some(to) = self.history.destination_of(subtree.root)
                && self.is_target(to)
                && self.is_movable(*id, subtree)
                && constraint_of(self.map, *id) == Constraint::Free
            {
                let reason = format!("it was split off to relieve {}", subtree.owner);
                self.plan_move(*id, to, Cause::Load, reason);
            }
        }
        self.moves.len() > before
    }

    fn offload(&mut self, hot: &[Rank]) -> Result<String, String> {
        let before = self.busy.clone();
        let was = |rank: Rank| before.get(&rank).copied().unwrap_or(0.0);
        let gain = f64::from(self.policy.gain_percent) / 100.0;
        let mut stuck = BTreeSet::new();
        while self.moves.len() < self.policy.max_moves {
            let open = hot.iter().copied().filter(|rank| !stuck.contains(rank));
            let Some(from) = open.max_by(|a, b| self.busy(*a).total_cmp(&self.busy(*b)).then(b.cmp(a))) else { break };
            if !self.plan_best_move(from, was(from)) {
                stuck.insert(from);
            }
        }
        for rank in hot {
            if self.busy(*rank) > was(*rank) * (1.0 - gain) {
                self.undo_moves(*rank);
            }
        }
        for rank in hot {
            self.split_busy_subtrees(*rank, was(*rank) * gain);
        }
        let splits = self.splits.iter().any(|split| split.cause == Cause::Load);
        match (self.moves.is_empty(), splits) {
            (false, _) => {
                Ok("a rank is near saturation, and another is not: subtrees move to balance the load".to_owned())
            }
            (true, true) => {
                Ok("a rank is near saturation because of few subtrees: their busiest directories are split off"
                    .to_owned())
            }
            (true, false) => Err("a rank is near saturation, but no move and no split would help much".to_owned()),
        }
    }

    /// The target with the lowest load, among the ranks that have reported.
    fn least_busy(&self) -> Option<Rank> {
        let reported = self.targets().filter(|rank| self.busy.contains_key(rank));
        reported.min_by(|a, b| {
            let busy = self.busy(*a).total_cmp(&self.busy(*b));
            busy.then(self.count(*a).cmp(&self.count(*b))).then(a.cmp(b))
        })
    }

    /// True if moving the load `weight` makes the two ranks more equal, and does not only exchange their roles.
    fn helps(&self, from: Rank, to: Rank, weight: f64) -> bool {
        let gain = self.busy(from) * f64::from(self.policy.gain_percent) / 100.0;
        self.busy(to) + weight <= self.busy(from) - gain.min(weight / 2.0)
    }

    /// Plans the move after which the busier one of the two ranks has the lowest load. False if no move helps.
    fn plan_best_move(&mut self, from: Rank, before: f64) -> bool {
        let Some(to) = self.least_busy().filter(|to| *to != from) else { return false };
        let (hot, cool) = (self.busy(from), self.busy(to));
        if hot - cool <= before * BALANCED_WITHIN {
            return false;
        }
        let peak = |weight: f64| (hot - weight).max(cool + weight);
        let mut best: Option<(f64, SubtreeId)> = None;
        for (id, subtree) in self.map.subtrees.iter().filter(|(_, subtree)| subtree.owner == from) {
            let weight = self.weight(*id);
            let worth = weight >= before * MIN_MOVE_SHARE && self.helps(from, to, weight);
            let may = self.is_movable(*id, subtree) && self.history.cooldown_elapsed(*id);
            if worth
                && may
                && constraint_of(self.map, *id) == Constraint::Free
                && best.is_none_or(|(least, _)| peak(weight) < least)
            {
                best = Some((peak(weight), *id));
            }
        }
        let Some((_, id)) = best else { return false };
        let share = self.weight(id) / 10.0;
        let reason =
            format!("it takes {share:.0} % of a rank; {from} is at {:.0} %, {to} at {:.0} %", hot / 10.0, cool / 10.0);
        self.plan_move(id, to, Cause::Load, reason);
        true
    }

    /// Cancels the planned moves away from a rank, because they help too little.
    fn undo_moves(&mut self, from: Rank) {
        let (back, kept) =
            std::mem::take(&mut self.moves).into_iter().partition(|one| one.cause == Cause::Load && one.from == from);
        self.moves = kept;
        let back: Vec<super::Move> = back;
        for one in back {
            self.apply_load(one.subtree, from);
        }
    }

    /// Splits subtrees whose load is too high to move them, if the rank stays too busy otherwise.
    fn split_busy_subtrees(&mut self, rank: Rank, least: f64) {
        let Some(to) = self.least_busy().filter(|to| *to != rank) else { return };
        // If the moves bring the rank below saturation, later rounds show whether that is enough.
        if self.busy(rank) - self.busy(to) <= least || self.busy(rank) < f64::from(self.policy.saturation) {
            return;
        }
        let heavy = |id: &SubtreeId| {
            let weight = self.weight(*id);
            weight > least
                && !self.helps(rank, to, weight)
                && !matches!(constraint_of(self.map, *id), Constraint::Pinned(_))
        };
        let own =
            self.map.subtrees.iter().filter(|(id, subtree)| subtree.owner == rank && self.is_movable(**id, subtree));
        let mut heavy: Vec<SubtreeId> = own.map(|(id, _)| *id).filter(heavy).collect();
        heavy.sort_by(|a, b| self.weight(*b).total_cmp(&self.weight(*a)).then(a.cmp(b)));
        for id in heavy {
            self.split_subtree(rank, id);
        }
    }

    /// Deals the busiest directories of a subtree to the ranks, and requests their splits.
    ///
    /// The owner takes part in the deal. If it only kept the rest, it would keep those that it has served too little.
    /// Its directories are split off too: each split costs all clients of the subtree their leases. Later corrections
    /// then need only a move, which concerns the clients of one directory.
    fn split_subtree(&mut self, rank: Rank, id: SubtreeId) {
        let Some(load) = self.loads.get(&rank).and_then(|load| load.subtrees.get(&id)) else { return };
        let all: f64 = load.hot.iter().map(|hot| hot.ops).sum();
        let all = all.max(load.ops);
        let roots = self.roots();
        let hot: Vec<_> =
            load.hot.iter().filter(|hot| hot.ops >= all * MIN_SPLIT_SHARE && !roots.contains(&hot.dir)).collect();
        let mean = hot.iter().map(|hot| hot.ops).sum::<f64>() / hot.len() as f64;
        let heavy = self.busy(rank) * MAX_UNSPLIT_SHARE.min(1.0 / self.targets().count() as f64);
        let mut undealt = self.weight(id) * mean * hot.len() as f64 / all;
        let first_split = self.splits.len();
        let mut staying = Vec::new();
        for hot in hot {
            let weight = self.weight(id) * (hot.ops + (mean - hot.ops) * UNEVEN_SERVICE) / all;
            let kept = self.busy(rank) - undealt;
            undealt -= weight;
            let to = self.least_busy().filter(|to| *to != rank && self.helps(rank, *to, weight));
            if to.is_some_and(|to| kept <= self.busy(to)) {
                staying.push(hot.dir);
                continue;
            }
            // A directory that is too busy to move becomes a subtree, so that the reports show its own directories.
            if !self.has_room_for_splits() || to.is_none() && self.weight(id) * hot.ops / all <= heavy {
                staying.push(hot.dir);
                continue;
            }
            if let Some(to) = to {
                self.shift_load(rank, to, weight);
            }
            self.splits.push(Split { subtree: id, dir: hot.dir, to, cause: Cause::Load });
        }
        if self.splits.len() == first_split {
            return;
        }
        // The last directory has the subtree to itself.
        staying.pop();
        for dir in staying {
            if self.has_room_for_splits() {
                self.splits.push(Split { subtree: id, dir, to: None, cause: Cause::Load });
            }
        }
    }
}
