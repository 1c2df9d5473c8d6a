//! Commands for trashes (R99, R100).

use pando_proto::mon::{DropTrashRequest, EmptiedTrash, SetTrashRequest};
use pando_proto::{Epoch, SubtreeId};

use super::Applied;
use super::subtree::find_mut;
use crate::Feature;
use crate::command::{CommandError, CommandValue};
use crate::map::ClusterMap;
use crate::trash::MAX_TRASH_TIME;

/// The merged trashes whose emptying the map remembers (I8). A pass of the sweep follows each emptying at once.
const MAX_EMPTIED_TRASHES: usize = 256;

pub(super) fn set(map: &mut ClusterMap, command: &SetTrashRequest) -> Applied {
    if command.keep_seconds > Some(MAX_TRASH_TIME.as_secs()) {
        return Err(CommandError::Invalid("a trash keeps deletions for 10 years at most".to_owned()));
    }
    let now = map.next_epoch();
    let empties = command.empties && map.trash.is_some();
    let subtree = find_mut(map, command.subtree)?;
    let seconds = command.keep_seconds.unwrap_or(subtree.trash_seconds);
    // The entries of a trash that is switched off keep their terms.
    let expires_early =
        if command.keep_seconds > Some(0) { command.expires_early } else { subtree.trash_expires_early };
    if seconds == subtree.trash_seconds && expires_early == subtree.trash_expires_early && !empties {
        return Ok((false, CommandValue::Done));
    }
    subtree.trash_seconds = seconds;
    subtree.trash_expires_early = expires_early;
    subtree.emptied_at = if empties { now } else { subtree.emptied_at.max(Epoch(1)) };
    // Each trash below notes it too, because a rename may give it other ancestors.
    let is_below = |id: &SubtreeId| empties && map.with_ancestors(*id).any(|above| above.0 == command.subtree);
    for id in map.subtrees.keys().copied().filter(is_below).collect::<Vec<_>>() {
        let below = find_mut(map, id.0)?;
        if below.has_had_trash() {
            below.emptied_at = now;
        }
    }
    map.trash.get_or_insert_default().changes += 1;
    Ok((true, CommandValue::Done))
}

pub(super) fn drop_oldest(map: &mut ClusterMap, command: &DropTrashRequest) -> Applied {
    let Some(trash) = &mut map.trash else { return Ok((false, CommandValue::Done)) };
    let chosen = map.subtrees.values_mut().filter(|subtree| subtree.trash_expires_early);
    let mut times = match command.spares_others {
        true => Vec::from_iter(chosen.map(|subtree| &mut subtree.trash_dropped_until)),
        false => vec![&mut trash.dropped_until],
    };
    times.retain(|time| **time < command.until);
    if times.is_empty() {
        return Ok((false, CommandValue::Done));
    }
    for time in times {
        *time = command.until;
    }
    trash.changes += 1;
    trash.dropped_at = command.now;
    Ok((true, CommandValue::Done))
}

/// Remembers the emptying of a trash whose subtree is about to be merged, because the sweep may not have passed yet.
pub(super) fn note_merge(map: &mut ClusterMap, child: SubtreeId) {
    let emptied_at = map.subtrees.get(&child).map_or(0, |subtree| subtree.emptied_at.0);
    if emptied_at <= 1 || !map.supports(Feature::LastingTrashes) {
        return;
    }
    // The emptying of the child has included the trashes that were merged into it.
    let merged = map.lineage.iter().filter(|it| it.merged && map.successor(it.child) == Some(child)).map(|it| it.child);
    let trashes = Vec::from_iter(merged.chain([child]).map(|id| EmptiedTrash { subtree: id.0, emptied_at }));
    let list = &mut map.trash.get_or_insert_default().emptied;
    list.extend(trashes);
    list.drain(..list.len().saturating_sub(MAX_EMPTIED_TRASHES));
}
