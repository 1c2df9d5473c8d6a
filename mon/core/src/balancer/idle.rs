//! Merges of idle subtrees that the balancer or a rename had created, a few in each round.

use std::collections::BTreeSet;

use pando_proto::{Error, Rank, Reason, SubtreeId};

use super::constraints::{Constraint, constraint_of};
use super::{Cause, Plan};
use crate::map::{ClusterMap, Subtree};

/// If the parent has another owner, a subtree must be idle for this many times as long before it moves there.
const REMOTE_IDLE_FACTOR: u64 = 4;
/// The newest subtrees are the last choice, because their renames may be under way. An exchange needs two.
const SPARED_SPLITS: u64 = 2;

/// Returns a test for the subtrees that no administrator needs.
pub(crate) fn is_automatic(map: &ClusterMap) -> impl Fn(&SubtreeId, &Subtree) -> bool {
    let fixed: BTreeSet<&SubtreeId> = map.access.users.values().flat_map(|user| user.rights.keys()).collect();
    move |id, subtree| {
        let is_own_choice = subtree.automatic && !subtree.spread && subtree.pin.is_none() && !fixed.contains(id);
        is_own_choice
            && subtree.fixed_by().next().is_none()
            && !matches!(constraint_of(map, *id), Constraint::Distributed(_))
    }
}

/// Returns a test for the subtrees that neither an administrator nor a user needs.
pub(super) fn is_optional(map: &ClusterMap) -> impl Fn(&SubtreeId, &Subtree) -> bool {
    let is_automatic = is_automatic(map);
    move |id, subtree| is_automatic(id, subtree) && !map.is_needed_by_users(*id)
}

/// Returns the subtrees that may be merged: they are optional, and have no children.
pub(super) fn unwanted(map: &ClusterMap) -> impl Iterator<Item = (&SubtreeId, &Subtree)> {
    let parents: BTreeSet<SubtreeId> = map.subtrees.values().filter_map(|subtree| subtree.parent).collect();
    let is_optional = is_optional(map);
    map.subtrees.iter().filter(move |(id, subtree)| !parents.contains(id) && is_optional(id, subtree))
}

/// A subtree that gives its place to a new one in a full map (R88).
pub struct SpareSubtree<'a> {
    /// The subtree to merge.
    pub id: SubtreeId,
    /// The rank that has to merge it, which is the owner of its parent, with its address. An error while that is down.
    pub parent_owner: Result<(Rank, &'a str), Error>,
}

/// Chooses the spare subtree: the oldest one that needs no move, or else the oldest one.
pub fn spare_subtree(map: &ClusterMap) -> Option<SpareSubtree<'_>> {
    let is_optional = is_optional(map);
    let choices = unwanted(map).filter_map(|(id, subtree)| {
        let parent_id = subtree.parent?;
        let parent = map.subtrees.get(&parent_id)?;
        let is_new = id.0 + SPARED_SPLITS >= map.next_subtree_id;
        let is_hindered = map.owner(*id).is_none() || map.owner(parent_id).is_none() || parent.move_id != 0;
        let rating = (is_new, is_hindered, subtree.owner != parent.owner);
        // A new subtree goes only if it keeps an older one from being merged.
        (!is_new || is_optional(&parent_id, parent)).then_some((rating, (*id, parent_id)))
    });
    let (_, (id, parent)) = choices.min()?;
    let unserved = || Error::new(Reason::Unavailable, format!("no rank serves {parent}"));
    Some(SpareSubtree { id, parent_owner: map.owner(parent).ok_or_else(unserved) })
}

impl<'a> Plan<'a> {
    pub(super) fn merge_idle(&mut self, reasons: &mut Vec<String>) {
        let mut merging = BTreeSet::new();
        let before = self.merges.len();
        for (id, subtree) in unwanted(self.map) {
            let Some((parent_id, parent)) = self.mergeable_parent(*id, subtree) else { continue };
            let near = subtree.owner == parent.owner;
            let rounds =
                if near { self.policy.idle_rounds } else { self.policy.idle_rounds.saturating_mul(REMOTE_IDLE_FACTOR) };
            if !self.history.is_idle(*id, rounds) {
                continue;
            }
            if near && self.merges.len() < self.policy.max_merges {
                // Each merge opens the parent anew, so there is only one merge for each parent in a round.
                if merging.insert(parent_id) && self.may_request_merge(*id, parent_id) {
                    self.merges.push(*id);
                }
            } else if !near && self.moves.is_empty() && self.is_cluster_idle() && self.is_target(parent.owner) {
                let reason = "idle; moves to the owner of its parent, so that it can be merged there".to_owned();
                self.plan_move(*id, parent.owner, Cause::Load, reason);
                reasons.push("an idle subtree moves to the owner of its parent".to_owned());
            }
        }
        if self.merges.len() > before {
            reasons.push("a subtree that was split off automatically is idle: it is merged into its parent".to_owned());
        }
    }

    /// True unless the merge was requested already, or would end the epoch of a planned deal.
    pub(super) fn may_request_merge(&self, id: SubtreeId, parent: SubtreeId) -> bool {
        !self.history.is_merge_requested(id)
            && !self.merges.contains(&id)
            && self.deals.iter().all(|deal| deal.subtree != parent.0)
    }

    /// The parent of a subtree, if none of the two is moving.
    pub(super) fn mergeable_parent(&self, id: SubtreeId, subtree: &Subtree) -> Option<(SubtreeId, &'a Subtree)> {
        let parent_id = subtree.parent?;
        let parent = self.map.subtrees.get(&parent_id)?;
        let still = self.is_movable(id, subtree) && self.is_movable(parent_id, parent);
        still.then_some((parent_id, parent))
    }

    /// True if all ranks are below half of the saturation threshold.
    fn is_cluster_idle(&self) -> bool {
        self.busy.values().all(|busy| *busy < f64::from(self.policy.saturation) / 2.0)
    }
}
