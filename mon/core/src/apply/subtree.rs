//! Commands for subtrees: merge (R11), move (R12), route versions (R16), pins, spreads and inline limits.

use std::collections::BTreeSet;

use pando_proto::{AUTOMATIC_INLINE_LIMIT, Epoch, Ino, MAX_INLINE_BYTES, MAX_REPORTED_PATH_BYTES, Rank, SubtreeId};

use super::{Applied, CHANGED, UNCHANGED};
use crate::command::{
    CancelMove, CommandError, CommandValue, CommitMove, MergeSubtree, PinSubtree, RaiseRoutes, RenewSubtree,
    SetInheritedLimits, SpreadSubtree, StartMove,
};
use crate::features::Feature;
use crate::map::{ClusterMap, Lineage, Subtree};

/// Maximum number of remembered merges that are not settled. The map must stay small, because every process receives all
/// of it.
const MAX_MERGES: usize = 4096;
/// Number of the latest settled merges that the map remembers. A client that misses so many has been silent for longer
/// than its session lasts.
const MAX_SETTLED_MERGES: usize = 1024;

pub(super) fn find(map: &ClusterMap, id: u64) -> Result<(SubtreeId, &Subtree), CommandError> {
    let id = SubtreeId(id);
    let subtree = map.subtrees.get(&id).ok_or_else(|| CommandError::Unknown(id.to_string()))?;
    Ok((id, subtree))
}

pub(super) fn find_mut(map: &mut ClusterMap, id: u64) -> Result<&mut Subtree, CommandError> {
    let id = SubtreeId(id);
    map.subtrees.get_mut(&id).ok_or_else(|| CommandError::Unknown(id.to_string()))
}

pub(super) fn check_epoch(id: SubtreeId, subtree: &Subtree, given: u64) -> Result<(), CommandError> {
    if subtree.epoch.0 == given {
        return Ok(());
    }
    Err(CommandError::Stale { what: format!("the epoch of {id}"), have: subtree.epoch.0, given })
}

pub(super) fn check_not_moving(id: SubtreeId, subtree: &Subtree) -> Result<(), CommandError> {
    if subtree.move_id == 0 {
        return Ok(());
    }
    let to = subtree.moving_to;
    Err(CommandError::Moving { message: format!("{id} is moving to {to}"), epoch: subtree.epoch.0 })
}

impl Subtree {
    /// Makes a rank the owner, under a new epoch. A move that is under way ends (R12).
    pub(super) fn set_owner(&mut self, rank: Rank, now: Epoch) {
        if self.owner != rank {
            self.taken_from = None;
        }
        self.owner = rank;
        self.raise_epoch(now);
        self.clear_move();
    }

    /// Makes a rank the owner because the previous owner `from` is down.
    pub(super) fn take_over(&mut self, rank: Rank, now: Epoch, from: Rank) {
        self.set_owner(rank, now);
        if from != rank {
            self.taken_from = Some(from);
        }
    }

    /// Begins a new epoch of the subtree, in the epoch `now` of the map.
    pub(super) fn raise_epoch(&mut self, now: Epoch) {
        self.epoch = Epoch(self.epoch.0 + 1);
        self.since = now;
    }

    /// Ends a move without a change of owner.
    pub(crate) fn clear_move(&mut self) {
        (self.move_id, self.moving_to) = (0, Rank(0));
    }
}

/// Forgets splits and merges that are older than the oldest session of a client (R10). Sessions of ranks send no
/// metadata requests, so they do not count.
pub(super) fn trim_lineage(map: &mut ClusterMap) {
    // Client ids rise with the epoch.
    let oldest = map.sessions.values().find(|session| !session.is_of_rank()).map(|session| session.since);
    map.lineage.retain(|lineage| oldest.is_some_and(|oldest| oldest < lineage.epoch));
}

pub(super) fn merge(map: &mut ClusterMap, command: &MergeSubtree) -> Applied {
    let child_id = SubtreeId(command.child);
    let fence = Epoch(command.child_epoch.wrapping_add(1));
    let repeated = |entry: &Lineage| entry.merged && entry.child == child_id && entry.child_fence == fence;
    if map.lineage.iter().any(repeated) {
        return Ok(UNCHANGED);
    }
    let (_, child) = find(map, command.child)?;
    let Some((parent_id, parent)) = child.parent.and_then(|id| Some((id, map.subtrees.get(&id)?))) else {
        return Err(CommandError::Invalid(format!("{child_id} has no parent to be merged into")));
    };
    map.check_not_fixed(child_id).map_err(|error| CommandError::InUse(error.message))?;
    if map.cover_lost_by_merge(child_id) > command.kept_through {
        let cure = "remove them and their clones, or empty the directory";
        return Err(CommandError::InUse(format!("snapshots read {child_id}, but not its parent: {cure}")));
    }
    check_epoch(child_id, child, command.child_epoch)?;
    check_epoch(parent_id, parent, command.parent_epoch)?;
    check_not_moving(child_id, child)?;
    check_not_moving(parent_id, parent)?;
    if child.owner != parent.owner {
        let message = format!(
            "{child_id} is at {}, its parent {parent_id} at {}: move them to one rank first",
            child.owner, parent.owner
        );
        return Err(CommandError::InUse(message));
    }
    if let Some((below, _)) = map.children(child_id).next() {
        let count = map.children(child_id).count();
        let message = format!("{child_id} has {count} child subtrees ({below} is one): merge those first");
        return Err(CommandError::InUse(message));
    }
    let settled = command.settled.iter().copied().filter(|_| map.supports(Feature::BoundedLineage)).map(SubtreeId);
    let settled: BTreeSet<SubtreeId> = settled.collect();
    check_merge_count(map, &settled)?;
    settle_merges(map, &settled);
    super::trash::note_merge(map, child_id);
    remove_child(map, child_id, parent_id, fence)
}

/// Refuses a merge while the map has to remember too many others.
fn check_merge_count(map: &mut ClusterMap, settled: &BTreeSet<SubtreeId>) -> Result<(), CommandError> {
    let is_full = |map: &ClusterMap| {
        let open =
            map.lineage.iter().filter(|entry| entry.merged && !entry.is_settled && !settled.contains(&entry.child));
        open.count() >= MAX_MERGES
    };
    if is_full(map) {
        trim_lineage(map);
    }
    if is_full(map) {
        let message =
            format!("a session is older than {MAX_MERGES} merges, which is the limit: close or evict it first");
        return Err(CommandError::InUse(message));
    }
    Ok(())
}

/// Marks merges as settled, and forgets the oldest settled ones.
fn settle_merges(map: &mut ClusterMap, settled: &BTreeSet<SubtreeId>) {
    for entry in map.lineage.iter_mut().filter(|entry| entry.merged && settled.contains(&entry.child)) {
        entry.is_settled = true;
    }
    let surplus = map.lineage.iter().filter(|entry| entry.is_settled).count().saturating_sub(MAX_SETTLED_MERGES);
    for _ in 0..surplus {
        let Some(oldest) = map.lineage.iter().position(|entry| entry.is_settled) else { break };
        let forgotten = map.lineage.remove(oldest);
        // Subtrees that were merged into the forgotten one keep their successor.
        for entry in map.lineage.iter_mut().filter(|entry| entry.merged && entry.parent == forgotten.child) {
            entry.parent = forgotten.parent;
        }
    }
}

fn remove_child(map: &mut ClusterMap, child_id: SubtreeId, parent_id: SubtreeId, fence: Epoch) -> Applied {
    let Some(child) = map.subtrees.remove(&child_id) else { return Ok(UNCHANGED) };
    super::transaction::remove_finished(map);
    let epoch = map.next_epoch();
    super::snapshots::drop_covers(map, child_id);
    super::snapshots::pass_snapshots_on(map, child_id, parent_id);
    if let Some(parent) = map.subtrees.get_mut(&parent_id) {
        parent.raise_epoch(epoch);
    }
    // The split of the child is not needed any more: the child's requests are now served by the parent again.
    map.lineage.retain(|entry| entry.merged || entry.child != child_id);
    trim_lineage(map);
    let merge = Lineage {
        child: child_id,
        parent: parent_id,
        epoch,
        merged: true,
        child_fence: fence,
        child_root: child.root,
        is_settled: false,
    };
    map.lineage.push(merge);
    Ok(CHANGED)
}

pub(super) fn start_move(map: &mut ClusterMap, command: StartMove) -> Applied {
    let (id, subtree) = find(map, command.subtree)?;
    let to = Rank(command.to);
    let rank = map.ranks.get(&to).ok_or_else(|| CommandError::Unknown(to.to_string()))?;
    if subtree.move_id != 0 {
        if subtree.moving_to == to {
            return Ok((false, CommandValue::Move(subtree.move_id)));
        }
        let message = format!("{id} is already moving to {}: wait until that move has finished", subtree.moving_to);
        return Err(CommandError::InUse(message));
    }
    if subtree.owner == to {
        return Ok((false, CommandValue::Move(0)));
    }
    let refused = |message: String| Err(CommandError::Invalid(message));
    if !rank.up {
        return refused(format!("{to} is down: start its pando-mds, or choose another rank"));
    }
    if rank.draining {
        return refused(format!("{to} is being drained: choose another rank, or stop the draining"));
    }
    if !map.ranks.get(&subtree.owner).is_some_and(|owner| owner.up) {
        return refused(format!(
            "{}, which owns {id}, is down: it gets a new owner when another rank starts",
            subtree.owner
        ));
    }
    let move_id = map.epoch.0 + 1;
    let subtree = find_mut(map, command.subtree)?;
    (subtree.move_id, subtree.moving_to) = (move_id, to);
    if command.to_merge {
        subtree.pin = None;
    }
    Ok((true, CommandValue::Move(move_id)))
}

/// Ends a move by making the destination the owner (R12). A refused command is refused for ever, because the id of a
/// move is never used again.
pub(super) fn commit_move(map: &mut ClusterMap, command: CommitMove) -> Applied {
    let (id, subtree) = find(map, command.subtree)?;
    if command.move_id != 0 && subtree.last_move == command.move_id {
        return Ok(UNCHANGED);
    }
    check_epoch(id, subtree, command.epoch)?;
    let stale = |what: String, have, given| Err(CommandError::Stale { what, have, given });
    if subtree.move_id == 0 || subtree.move_id != command.move_id {
        return stale(format!("the move of {id}"), subtree.move_id, command.move_id);
    }
    if subtree.owner.0 != command.from {
        return stale(format!("the owner of {id}"), u64::from(subtree.owner.0), u64::from(command.from));
    }
    let now = map.next_epoch();
    let subtree = find_mut(map, command.subtree)?;
    subtree.last_move = command.move_id;
    subtree.set_owner(subtree.moving_to, now);
    Ok(CHANGED)
}

/// Cancels a move (R12). After success, the move has not happened and never will.
pub(super) fn cancel_move(map: &mut ClusterMap, command: CancelMove) -> Applied {
    let subtree = find_mut(map, command.subtree)?;
    if command.move_id == 0 {
        return Err(CommandError::Invalid("a move has an id above 0".to_owned()));
    }
    if subtree.last_move == command.move_id {
        let what = format!("the move of {} is done: its epoch", SubtreeId(command.subtree));
        return Err(CommandError::Stale { what, have: subtree.epoch.0, given: 0 });
    }
    if subtree.move_id != command.move_id {
        return Ok(UNCHANGED);
    }
    subtree.clear_move();
    Ok(CHANGED)
}

/// Ends an epoch of a subtree, so that commands which name this epoch have no effect any more (R11).
///
/// A split or merge can be refused for a temporary reason: there are too many subtrees, one of them moves, or a child
/// must be merged first. A late copy of the command could then succeed, although its sender has given up. Only the
/// epoch that the command names prevents this.
pub(super) fn renew(map: &mut ClusterMap, command: RenewSubtree) -> Applied {
    let now = map.next_epoch();
    let (id, subtree) = find(map, command.subtree)?;
    if subtree.epoch.0 > command.epoch {
        return Ok(UNCHANGED);
    }
    check_epoch(id, subtree, command.epoch)?;
    let subtree = find_mut(map, command.subtree)?;
    subtree.set_owner(subtree.owner, now);
    Ok(CHANGED)
}

pub(super) fn raise_routes(map: &mut ClusterMap, command: &RaiseRoutes) -> Applied {
    let unknown = |id: &&u64| **id == 0 || **id >= map.next_subtree_id;
    if let Some(id) = command.subtrees.iter().find(unknown) {
        return Err(CommandError::Unknown(SubtreeId(*id).to_string()));
    }
    // Subtrees that were merged meanwhile have no route, and are left out.
    let raised = map.with_descendants(command.subtrees.iter().copied().map(SubtreeId));
    for id in &raised {
        if let Some(subtree) = map.subtrees.get_mut(id) {
            subtree.route += 1;
        }
    }
    Ok((!raised.is_empty(), CommandValue::Done))
}

pub(super) fn pin(map: &mut ClusterMap, command: PinSubtree) -> Applied {
    let pin = command.rank.map(Rank);
    if let Some(rank) = pin.filter(|rank| !map.ranks.contains_key(rank)) {
        return Err(CommandError::Unknown(rank.to_string()));
    }
    let subtree = find_mut(map, command.subtree)?;
    let changed = subtree.pin != pin;
    subtree.pin = pin;
    Ok((changed, CommandValue::Done))
}

pub(super) fn spread(map: &mut ClusterMap, command: SpreadSubtree) -> Applied {
    let subtree = find_mut(map, command.subtree)?;
    let changed = subtree.spread != command.spread;
    subtree.spread = command.spread;
    Ok((changed, CommandValue::Done))
}

pub(super) fn set_inherited_limits(map: &mut ClusterMap, command: &SetInheritedLimits) -> Applied {
    let (parent_id, parent) = find(map, command.parent)?;
    check_epoch(parent_id, parent, command.parent_epoch)?;
    let is_limit = |bytes: u64| bytes <= MAX_INLINE_BYTES || bytes == AUTOMATIC_INLINE_LIMIT;
    let is_valid = |bytes: u64, directory: u64| is_limit(bytes) && Ino(directory).is_valid();
    if command.limits.iter().any(|limit| limit.bytes.is_some_and(|bytes| !is_valid(bytes, limit.directory))) {
        let message = format!("an inline limit has at most {MAX_INLINE_BYTES} bytes, and names its directory");
        return Err(CommandError::Invalid(message));
    }
    let mut has_changed = false;
    for limit in &command.limits {
        // A subtree that was merged, or got another parent, is left out: its new parent checks the limit.
        let child = map.subtrees.get_mut(&SubtreeId(limit.subtree));
        if let Some(child) = child.filter(|child| child.parent == Some(parent_id)) {
            let inherited = limit.bytes.map(|bytes| (bytes, Ino(limit.directory)));
            has_changed |= child.inherited_limit != inherited;
            child.inherited_limit = inherited;
            if let Some(path) = limit.parent_dir_path.as_ref().filter(|path| path.len() <= MAX_REPORTED_PATH_BYTES) {
                has_changed |= child.parent_dir_path != *path;
                child.parent_dir_path = path.to_vec();
            }
            if let Some(standing) = limit.standing.map(Into::into) {
                has_changed |= child.standing != standing;
                child.standing = standing;
            }
        }
    }
    Ok((has_changed, CommandValue::Done))
}
