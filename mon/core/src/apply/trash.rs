//! Commands for trashes (R99, R100).

use pando_proto::mon::{DropTrashRequest, SetTrashRequest};
use pando_proto::{Epoch, SubtreeId};

use super::Applied;
use super::subtree::find_mut;
use crate::command::{CommandError, CommandValue};
use crate::map::ClusterMap;
use crate::trash::MAX_TRASH_TIME;

pub(super) fn set(map: &mut ClusterMap, command: &SetTrashRequest) -> Applied {
    if command.keep_seconds > Some(MAX_TRASH_TIME.as_secs()) {
        return Err(CommandError::Invalid("a trash keeps deletions for 10 years at most".to_owned()));
    }
    let now = map.next_epoch();
    let empties = command.empties && map.trash.is_some();
    let subtree = find_mut(map, command.subtree)?;
    let seconds = command.keep_seconds.unwrap_or(subtree.trash_seconds);
    if seconds == subtree.trash_seconds && !empties {
        return Ok((false, CommandValue::Done));
    }
    subtree.trash_seconds = seconds;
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
    let Some(trash) = map.trash.as_mut().filter(|trash| trash.dropped_until < command.until) else {
        return Ok((false, CommandValue::Done));
    };
    trash.changes += 1;
    trash.dropped_until = command.until;
    trash.dropped_at = command.now;
    Ok((true, CommandValue::Done))
}
