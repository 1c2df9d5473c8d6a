//! Commands for transactions between subtrees. One command decides a transaction. The map remembers the decision until
//! all participants have applied it (R17, R18).

use std::collections::BTreeSet;

use pando_proto::{Epoch, Ino, SubtreeId, is_file_name};

use super::{Applied, CHANGED, UNCHANGED};
use crate::command::{CommandError, CommandValue, DecideTransaction, FinishTransactions, Reparent};
use crate::features::Feature;
use crate::map::{ClusterMap, Decision, Transaction, TransactionId};

/// With this number of remembered transactions, the map accepts no further proposals to commit.
const MAX_TRANSACTIONS_TO_COMMIT: usize = 4096;
/// Maximum number of remembered transactions. The second half is reserved for proposals to abort.
const MAX_TRANSACTIONS: usize = 2 * MAX_TRANSACTIONS_TO_COMMIT;
/// Maximum number of subtrees in one transaction.
const MAX_PARTICIPANTS: usize = 4;
/// Maximum number of subtrees whose root gets a new name in one transaction: an exchange renames two.
const MAX_REPARENTS: usize = 2;

/// Decides a transaction. The first decision stands, and later commands return it.
pub(super) fn decide(map: &mut ClusterMap, command: &DecideTransaction) -> Applied {
    let id = check(command)?;
    if let Some(known) = map.transactions.get(&id) {
        let decision = known.decision;
        let changed = decision != Decision::Committed && block_late_commit(map, id, command);
        return Ok((changed, CommandValue::Decided(decision)));
    }
    // Nobody would report the end of this transaction. It cannot commit any more, because its coordinator is gone.
    let is_merged = |subtree: u64| !map.subtrees.contains_key(&SubtreeId(subtree));
    if map.supports(Feature::MergedParticipants) && command.participants.iter().all(|one| is_merged(one.subtree)) {
        return Ok((false, CommandValue::Decided(Decision::Aborted)));
    }
    let limit = if command.commit { MAX_TRANSACTIONS_TO_COMMIT } else { MAX_TRANSACTIONS };
    if map.transactions.len() >= limit {
        return Err(CommandError::TooMany("as many transactions between subtrees as it can remember"));
    }
    let decision = decide_outcome(map, command);
    apply_reparenting(map, command, decision == Decision::Committed);
    let participants = command.participants.iter().map(|one| SubtreeId(one.subtree)).collect();
    map.transactions.insert(id, Transaction { decision, participants, finished: BTreeSet::new() });
    Ok((true, CommandValue::Decided(decision)))
}

/// Handles a proposal for a transaction that was already aborted (R18).
///
/// A participant may have proposed the abort. It does not know all other participants, and not which subtrees get new
/// names. So the participants of this proposal are added: the map remembers the decision until they have applied it,
/// too. And the route versions that this proposal names are raised: a late copy of the proposal then fails, even when
/// the map has forgotten the transaction.
fn block_late_commit(map: &mut ClusterMap, id: TransactionId, command: &DecideTransaction) -> bool {
    let mut changed = false;
    for reparent in command.reparents() {
        let child = map.subtrees.get_mut(&SubtreeId(reparent.child));
        if let Some(child) = child.filter(|child| child.route == reparent.route) {
            child.route += 1;
            changed = true;
        }
    }
    let named = command.participants.iter().map(|one| SubtreeId(one.subtree));
    // Subtrees that do not exist any more have nothing to apply.
    let named = named.filter(|one| map.subtrees.contains_key(one));
    if let Some(known) = map.transactions.get_mut(&id) {
        let before = known.participants.len();
        known.participants.extend(named);
        changed |= known.participants.len() != before;
    }
    changed
}

/// Notes that a participant has applied decisions. When all participants have done so, the map forgets the transaction.
/// A late copy of a proposal then does no harm: it names old route versions, and the participants ignore finished
/// transactions.
pub(super) fn finish(map: &mut ClusterMap, command: &FinishTransactions) -> Applied {
    let subtree = SubtreeId(command.subtree);
    let superseded = |epoch: Epoch| command.subtree_epoch != 0 && epoch > Epoch(command.subtree_epoch);
    if map.subtrees.get(&subtree).is_some_and(|found| superseded(found.epoch)) {
        // R18: the report is from an earlier owner. The current owner finds the state of the transaction itself, and
        // reports.
        return Ok(UNCHANGED);
    }
    let mut changed = false;
    for id in &command.transactions {
        let id = TransactionId::from_proto(id);
        if let Some(known) = map.transactions.get_mut(&id)
            && known.participants.contains(&subtree)
        {
            changed |= known.finished.insert(subtree);
        }
    }
    changed |= remove_finished(map);
    Ok(if changed { CHANGED } else { UNCHANGED })
}

/// Checks the fields that do not depend on the map.
fn check(command: &DecideTransaction) -> Result<TransactionId, CommandError> {
    let invalid = |message: &str| Err(CommandError::Invalid(message.to_owned()));
    let Some(id) = command.id.as_ref().map(TransactionId::from_proto) else {
        return invalid("a decision names the transaction");
    };
    let distinct: BTreeSet<u64> = command.participants.iter().map(|one| one.subtree).collect();
    if distinct.len() != command.participants.len()
        || distinct.len() > MAX_PARTICIPANTS
        || !distinct.contains(&id.coordinator.0)
    {
        return invalid("the participants of a transaction are a few different subtrees, the coordinator among them");
    }
    let children: BTreeSet<u64> = command.reparents().map(|reparent| reparent.child).collect();
    let count = command.reparents().count();
    if count > MAX_REPARENTS || children.len() != count {
        return invalid("a transaction gives two different subtrees other names at most");
    }
    for reparent in command.reparents() {
        let sound = is_file_name(&reparent.name) && Ino(reparent.parent_dir).is_valid();
        if !sound || !distinct.contains(&reparent.parent) || !distinct.contains(&reparent.from) {
            return invalid("a subtree gets a file name in a directory of a participant");
        }
    }
    Ok(id)
}

fn decide_outcome(map: &ClusterMap, command: &DecideTransaction) -> Decision {
    let holds = |subtree: u64, epoch: u64| {
        map.subtrees.get(&SubtreeId(subtree)).is_some_and(|found| found.epoch == Epoch(epoch))
    };
    if !command.commit || !command.participants.iter().all(|one| holds(one.subtree, one.epoch)) {
        return Decision::Aborted;
    }
    check_reparenting(map, command)
}

/// Checks the new names of subtree roots (R17). A subtree must still have the route version and the parent that the
/// proposal names. Each decision raises these route versions, so a late copy of a proposal fails here.
fn check_reparenting(map: &ClusterMap, command: &DecideTransaction) -> Decision {
    let expected = command.reparents().all(|reparent| {
        let found = map.subtrees.get(&SubtreeId(reparent.child));
        found.is_some_and(|found| found.route == reparent.route && found.parent == Some(SubtreeId(reparent.from)))
    });
    if !expected {
        return Decision::Aborted;
    }
    let ends_at_the_root = |reparent: &Reparent| reaches_root(map, command, SubtreeId(reparent.child));
    if command.reparents().all(ends_at_the_root) { Decision::Committed } else { Decision::Cycle }
}

/// True if the parents of a subtree would lead to the root subtree after the command, without a cycle.
fn reaches_root(map: &ClusterMap, command: &DecideTransaction, child: SubtreeId) -> bool {
    let mut at = child;
    for _ in 0..=map.subtrees.len() {
        let moved = command.reparents().find(|reparent| SubtreeId(reparent.child) == at);
        let parent = match moved {
            Some(reparent) => Some(SubtreeId(reparent.parent)),
            None => map.subtrees.get(&at).and_then(|found| found.parent),
        };
        match parent {
            Some(parent) => at = parent,
            None => return true,
        }
    }
    false
}

/// Raises the route versions of the named subtrees. After a commit, also those of all subtrees below them, and sets the
/// new names and parents.
fn apply_reparenting(map: &mut ClusterMap, command: &DecideTransaction, committed: bool) {
    let children = command.reparents().map(|reparent| SubtreeId(reparent.child));
    let raised = if committed { map.with_descendants(children) } else { children.collect() };
    for id in raised {
        if let Some(subtree) = map.subtrees.get_mut(&id) {
            subtree.route += 1;
        }
    }
    for reparent in command.reparents().filter(|_| committed) {
        if let Some(subtree) = map.subtrees.get_mut(&SubtreeId(reparent.child)) {
            // R132: no rename from another subtree leads into an old tree.
            if subtree.parent != Some(SubtreeId(reparent.parent)) {
                subtree.standing = crate::Standing::Living;
            }
            subtree.parent = Some(SubtreeId(reparent.parent));
            subtree.parent_dir = Some(Ino(reparent.parent_dir));
            subtree.name.clone_from(&reparent.name);
        }
    }
    if committed && command.reparents().next().is_some() {
        super::quota::update_counting(map);
    }
}

/// Forgets transactions that all participants have applied. A merged subtree has none left to apply, because it was
/// drained before the merge.
pub(super) fn remove_finished(map: &mut ClusterMap) -> bool {
    let before = map.transactions.len();
    let subtrees = &map.subtrees;
    map.transactions.retain(|_, known| {
        known.participants.iter().any(|one| subtrees.contains_key(one) && !known.finished.contains(one))
    });
    map.transactions.len() != before
}
