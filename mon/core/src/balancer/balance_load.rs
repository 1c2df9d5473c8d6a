//! Moves and deals that relieve nearly saturated ranks.
//!
//! Each change delays the clients of a subtree for a moment, and a rank below saturation serves its clients well. So only
//! a saturated rank gives load away: whole subtrees if they fit into the room of other ranks, and otherwise shares of a
//! subtree. The owner chooses the directories for these shares, because only it knows where the load is.

use std::time::Duration;

use pando_proto::{Rank, SubtreeId, mon};

use super::constraints::pinned_to;
use super::{Cause, Mode, Plan, most_automatic_subtrees};
use crate::features::Feature;

/// Loads that differ by less than this part are balanced, and a change has to gain as much.
pub(super) const LEAST_GAIN: f64 = 0.1;
/// A subtree or a share with less than this part of a saturated rank's load is not worth a change.
const LEAST_PART: f64 = 0.01;
/// A whole subtree may exceed the room that it moves to by this factor.
const SLACK: f64 = 1.3;
/// The cost of a move for each cached inode, in operations: both ranks copy it, and clients take their leases again.
const COST_OF_INODE: f64 = 0.2;
/// Longest time that a rank loses before a subtree moves, however large its cache is.
const LONGEST_LOSS: Duration = Duration::from_secs(30);

impl Plan<'_> {
    /// Plans moves and deals because of load. Returns the reason for the decision.
    pub(super) fn balance_load(&mut self) -> String {
        match self.relieve_saturated_ranks() {
            Ok(text) if self.policy.mode == Mode::Manual => format!("{text} (balancer_mode 1: not done)"),
            Ok(text) | Err(text) => text.to_owned(),
        }
    }

    fn relieve_saturated_ranks(&mut self) -> Result<&'static str, &'static str> {
        match self.targets().count() {
            0 => return Err("no rank is up that can own subtrees"),
            1 => return Err("there is only one rank that can own subtrees"),
            _ => {}
        }
        let reported: Vec<Rank> = self.targets().filter(|rank| self.busy.contains_key(rank)).collect();
        let mut hot = reported.clone();
        hot.retain(|rank| self.busy(*rank) >= f64::from(self.policy.saturation));
        if hot.is_empty() {
            return Err("no rank is near saturation");
        }
        if self.history.awaits_deals() {
            return Err("a rank is near saturation: it is giving directories to other ranks");
        }
        if !self.history.covers_last_change(self.policy) || !self.moves.is_empty() {
            return Err("the load reports do not show the effect of the last change yet");
        }
        let least = reported.iter().map(|rank| self.busy(*rank)).fold(f64::MAX, f64::min);
        hot.retain(|rank| least < self.busy(*rank) * (1.0 - LEAST_GAIN));
        if hot.is_empty() {
            return Err("a rank is near saturation, but no other rank has room");
        }
        hot.retain(|rank| self.history.has_waited(*rank, self.policy));
        if hot.is_empty() {
            return Err("a rank is near saturation, but not for long enough");
        }
        hot.sort_by(|a, b| self.busy(*b).total_cmp(&self.busy(*a)));
        let level = reported.iter().map(|rank| self.busy(*rank)).sum::<f64>() / reported.len() as f64;
        for &rank in &hot {
            let before = self.busy(rank);
            self.relieve(rank, level);
            self.searched.push((rank, self.busy(rank) < before));
        }
        match (self.deals.is_empty(), self.moves.is_empty()) {
            (false, _) => Ok("a rank is near saturation: it deals directories to the ranks that have room"),
            (true, false) => Ok("a rank is near saturation, and another is not: subtrees move to balance the load"),
            (true, true) if self.awaits_payback => {
                Err("a rank is near saturation, but not for long enough to pay for the move of a large cache")
            }
            (true, true) if hot.iter().any(|rank| self.loads[rank].divisible_soon() >= LEAST_GAIN) => {
                Err("a rank is near saturation, but its busy directories are new: they are dealt if they last")
            }
            (true, true) if !self.map.supports(Feature::Deals) => {
                Err("a rank is near saturation, but no subtree is divided until all daemons are updated")
            }
            (true, true) => {
                Err("a rank is near saturation, but its load cannot be divided: it is in one directory or \
                                 one mount, in short-lived directories, tied by renames, or pinned")
            }
        }
    }

    /// Plans changes that bring the load of a rank down to `level`.
    fn relieve(&mut self, from: Rank, level: f64) {
        let before = self.busy(from);
        let own = self.map.subtrees.iter().filter(|(id, it)| it.owner == from && self.is_movable(**id, it));
        let mut own: Vec<SubtreeId> = own.map(|(id, _)| *id).collect();
        own.retain(|id| {
            self.weight(*id) >= before * LEAST_PART
                && pinned_to(self.map, *id).is_none()
                && !self.history.borders.is_costly(*id)
        });
        own.sort_by(|a, b| self.weight(*b).total_cmp(&self.weight(*a)));
        // A move recalls the leases of fewer clients than a deal, so moves come first.
        own.retain(|id| !self.move_if(*id, |weight, hot, cool| weight <= (hot - level).min(level - cool) * SLACK));
        for id in own {
            let least = before * LEAST_GAIN;
            if !self.deal(id, from, level, least) {
                self.move_if(id, |weight, hot, cool| hot > level && cool + weight <= hot - least);
            }
        }
    }

    /// Moves a subtree to the least busy rank, if `helps` accepts its load and that of the two ranks.
    fn move_if(&mut self, id: SubtreeId, helps: impl Fn(f64, f64, f64) -> bool) -> bool {
        let reported = self.targets().filter(|rank| self.busy.contains_key(rank));
        let least_busy = reported.min_by(|a, b| self.busy(*a).total_cmp(&self.busy(*b)));
        let Some((to, &from)) = least_busy.zip(self.placed.get(&id)) else { return false };
        let loads = [self.weight(id), self.busy(from), self.busy(to)];
        let is_due = helps(loads[0], loads[1], loads[2]) && self.history.has_stayed(id, self.policy.cool_down_rounds);
        if is_due && !self.has_paid_for_move(id, from) {
            self.awaits_payback = true;
            return false;
        }
        if is_due {
            let [share, hot, cool] = loads.map(|load| load / 10.0);
            let reason = format!("it takes {share:.0} % of a rank; {from} is at {hot:.0} %, {to} at {cool:.0} %");
            self.plan_move(id, to, Cause::Load, reason);
        }
        is_due
    }

    /// True if a subtree has done as much work during the imbalance as its move costs. Many imbalances end by themselves
    /// before that, as when the jobs of one rank finish a little earlier than the others.
    fn has_paid_for_move(&self, id: SubtreeId, from: Rank) -> bool {
        let lost = self.history.lost_time(from, self.policy);
        let report = self.loads.get(&from).and_then(|load| load.subtrees.get(&id));
        lost >= LONGEST_LOSS
            || report.is_none_or(|it| it.ops * lost.as_secs_f64() >= it.cached_inodes as f64 * COST_OF_INODE)
    }

    /// Gives shares of a subtree to the ranks below `level`, in proportion to their room. Returns false if less than
    /// `least` would leave.
    fn deal(&mut self, id: SubtreeId, from: Rank, level: f64, least: f64) -> bool {
        let report = self.loads.get(&from).and_then(|load| load.subtrees.get(&id));
        let Some((report, subtree)) = report.zip(self.map.subtrees.get(&id)) else { return false };
        let rooms = self.targets().filter_map(|rank| Some((rank, level - self.busy.get(&rank)?)));
        let mut rooms: Vec<(Rank, f64)> = rooms.filter(|(_, room)| *room >= self.busy(from) * LEAST_PART).collect();
        let mut excess = self.busy(from) - level;
        match (self.history.futile_deals(id), rooms.iter().max_by(|a, b| a.1.total_cmp(&b.1))) {
            (0, _) => {}
            // The directories were too large for the shares. Half of the difference to one rank is the largest that helps.
            (1, Some(&(to, _))) => {
                excess = (self.busy(from) - self.busy(to)) / 2.0;
                rooms = vec![(to, excess)];
            }
            _ => return false,
        }
        let (weight, all_room) = (self.weight(id), rooms.iter().map(|(_, room)| room).sum::<f64>());
        let leaving = (weight * report.divisible).min(excess).min(all_room);
        let may_split =
            self.map.supports(Feature::Deals) && self.map.subtrees.len() < most_automatic_subtrees(self.map);
        // Beside an idle rank, each of many saturated ranks has only a small part to give.
        if !may_split || weight * report.divisible < least || leaving < least / 2.0 {
            return false;
        }
        let mut shares = Vec::new();
        for (to, room) in rooms {
            let load = leaving * room / all_room;
            self.shift_load(from, to, load);
            shares.push(mon::Share { rank: to.0, permille: (load / weight * 1000.0).round() as u32 });
        }
        self.deals.push(mon::Deal { subtree: id.0, epoch: subtree.epoch.0, from: from.0, shares, pieces: Vec::new() });
        true
    }
}
