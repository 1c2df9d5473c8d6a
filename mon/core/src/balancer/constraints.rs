//! Constraints that administrators set: drained ranks, pins and spreads. Drains and pins have priority over load.

use std::collections::BTreeMap;

use pando_proto::{Rank, SubtreeId};

use super::history::MOVE_MEMORY;
use super::{Cause, Plan};
use crate::map::ClusterMap;

/// Constraint for the owner of a subtree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Constraint {
    /// Any rank may own the subtree.
    Free,
    /// This rank must own the subtree, because the subtree itself or one above it is pinned.
    Pinned(Rank),
    /// The subtree is one of the children of this parent, which are spread evenly over the ranks.
    Distributed(SubtreeId),
}

/// The constraint for a subtree. A constraint also applies to the subtrees below, up to the next one that has its own.
pub(super) fn constraint_of(map: &ClusterMap, id: SubtreeId) -> Constraint {
    let mut at = id;
    for _ in 0..=map.subtrees.len() {
        let Some(subtree) = map.subtrees.get(&at) else { break };
        if let Some(pin) = subtree.pin {
            return Constraint::Pinned(pin);
        }
        let Some((parent_id, parent)) = subtree.parent.and_then(|id| Some((id, map.subtrees.get(&id)?))) else { break };
        if parent.spread && subtree.parent_dir == Some(parent.root) {
            return if at == id { Constraint::Distributed(parent_id) } else { Constraint::Free };
        }
        at = parent_id;
    }
    Constraint::Free
}

/// The rank to which a subtree is pinned, by its own pin or by that of a subtree above it.
pub fn pinned_to(map: &ClusterMap, id: SubtreeId) -> Option<Rank> {
    match constraint_of(map, id) {
        Constraint::Pinned(rank) => Some(rank),
        Constraint::Free | Constraint::Distributed(_) => None,
    }
}

impl Plan<'_> {
    /// Plans moves away from drained ranks.
    pub(super) fn plan_drains(&mut self, reasons: &mut Vec<String>) {
        let drains = |rank: Rank| self.map.ranks.get(&rank).is_some_and(|info| info.draining);
        let leaving =
            self.map.subtrees.iter().filter(|(id, subtree)| drains(subtree.owner) && self.is_movable(**id, subtree));
        // The busiest subtree is placed first, so that the smaller ones can balance the load afterwards.
        let mut leaving: Vec<_> = leaving.map(|(id, subtree)| (*id, subtree.owner)).collect();
        leaving.sort_by(|(a, _), (b, _)| self.weight(*b).total_cmp(&self.weight(*a)).then(a.cmp(b)));
        let mut stuck = false;
        for (id, from) in leaving.into_iter().take(self.policy.max_moves) {
            let pinned = pinned_to(self.map, id).filter(|rank| self.is_target(*rank));
            let Some(to) = pinned.or_else(|| self.least_loaded()) else {
                stuck = true;
                continue;
            };
            self.plan_move(id, to, Cause::Drain, format!("{from} is being drained"));
        }
        if stuck {
            reasons.push("a rank is being drained, but no other rank can take its subtrees".to_owned());
        } else if self.moves.iter().any(|one| one.cause == Cause::Drain) {
            reasons.push("a rank is being drained".to_owned());
        }
    }

    /// Plans moves of pinned subtrees to their ranks.
    pub(super) fn plan_pins(&mut self, reasons: &mut Vec<String>) {
        let mut stuck = false;
        for (id, subtree) in &self.map.subtrees {
            let Constraint::Pinned(rank) = constraint_of(self.map, *id) else { continue };
            if self.placed.get(id) == Some(&rank) || !self.is_movable(*id, subtree) {
                continue;
            }
            if self.is_target(rank) {
                self.plan_move(*id, rank, Cause::Pin, format!("pinned to {rank}"));
            } else {
                stuck = true;
            }
        }
        if self.moves.iter().any(|one| one.cause == Cause::Pin) {
            reasons.push("pinned subtrees move to their ranks".to_owned());
        }
        if stuck {
            reasons.push("a subtree is pinned to a rank that is down or being drained".to_owned());
        }
    }

    /// Plans moves that spread the children of marked subtrees evenly over the ranks. The owners of these subtrees
    /// split off the child directories by themselves.
    pub(super) fn plan_spreads(&mut self, reasons: &mut Vec<String>) {
        let spread = self.map.subtrees.iter().filter(|(_, subtree)| subtree.spread);
        for (parent, _) in spread {
            self.distribute(*parent);
        }
        if self.moves.iter().any(|one| one.cause == Cause::Spread) {
            reasons.push("child directories are spread over the ranks".to_owned());
        }
    }

    /// True if a child of a spread subtree may move to a rank that has fewer of them.
    fn may_spread(&self, id: SubtreeId, parent: SubtreeId, to: Rank) -> bool {
        let Some(subtree) = self.map.subtrees.get(&id) else { return false };
        // R21: a child that has just come to the owner of its parent may be waiting for its removal.
        let is_fetched = self.placed.get(&parent) == Some(&subtree.owner)
            && !self.history.has_stayed(id, self.policy.rounds(MOVE_MEMORY));
        // Equal numbers are no reason to undo a move because of load.
        let after = self.busy(to) + self.weight(id);
        let overloads =
            self.weight(id) > 0.0 && after > self.busy(subtree.owner).max(f64::from(self.policy.saturation) / 2.0);
        self.is_movable(id, subtree) && !is_fetched && !overloads
    }

    fn distribute(&mut self, parent: SubtreeId) {
        let dealt = self.map.children(parent).map(|(id, _)| id);
        let dealt: Vec<_> =
            dealt.filter(|id| constraint_of(self.map, *id) == Constraint::Distributed(parent)).collect();
        // Each step makes the numbers of subtrees more equal, so there are at most as many steps as children.
        for _ in 0..dealt.len().min(self.policy.max_moves) {
            let mut counts: BTreeMap<Rank, usize> = self.targets().map(|rank| (rank, 0)).collect();
            for id in &dealt {
                if let Some(rank) = self.placed.get(id) {
                    *counts.entry(*rank).or_default() += 1;
                }
            }
            let fewest =
                counts.iter().filter(|(rank, _)| self.is_target(**rank)).min_by_key(|(rank, count)| (**count, **rank));
            let Some((to, few)) = fewest.map(|(rank, count)| (*rank, *count)) else { return };
            let surplus = |id: &&SubtreeId| {
                let many = self.placed.get(id).and_then(|rank| counts.get(rank)).copied().unwrap_or(0);
                many > few + 1 && self.may_spread(**id, parent, to)
            };
            let most = |id: &&SubtreeId| self.placed.get(id).and_then(|rank| counts.get(rank)).copied();
            let best = dealt.iter().filter(surplus).max_by_key(|id| (most(id), std::cmp::Reverse(**id)));
            let Some(id) = best.copied() else { return };
            self.plan_move(id, to, Cause::Spread, "its parent directory is spread".to_owned());
        }
    }
}
