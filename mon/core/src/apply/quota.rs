//! Commands for quotas (R97), and the subtrees whose usage is counted (R96).

use std::collections::BTreeMap;

use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::Quota;
use pando_proto::mon::{ReportQuotaRequest, SetQuotaRequest};
use pando_proto::{Epoch, SubtreeId};

use super::Applied;
use super::subtree::{check_epoch, find, find_mut};
use crate::command::CommandValue;
use crate::features::Feature;
use crate::map::ClusterMap;

pub(super) fn set(map: &mut ClusterMap, command: &SetQuotaRequest) -> Applied {
    let subtree = find_mut(map, command.subtree)?;
    let before = subtree.quota;
    let quota = Quota {
        bytes: command.bytes.unwrap_or(before.bytes),
        files: command.files.unwrap_or(before.files),
        snapshots: command.snapshots.unwrap_or(before.snapshots),
        snapshot_bytes: command.snapshot_bytes.unwrap_or(before.snapshot_bytes),
        unnamed_bytes: command.unnamed_bytes.unwrap_or(before.unnamed_bytes),
    };
    let is_tracked = command.is_tracked.unwrap_or(subtree.is_tracked);
    let has_changed = (quota, is_tracked) != (before, subtree.is_tracked);
    // Writers go on at once under a higher limit. The owner reports again if that limit is reached too.
    subtree.reached.bytes &= (1..=before.bytes).contains(&quota.bytes);
    subtree.reached.files &= (1..=before.files).contains(&quota.files);
    subtree.reached.unnamed_bytes &= (1..=before.unnamed_bytes).contains(&quota.unnamed_bytes);
    subtree.reached.is_exceeded &= subtree.reached.bytes || subtree.reached.unnamed_bytes;
    subtree.reached.files_doubled &= subtree.reached.files;
    subtree.quota = quota;
    subtree.is_tracked = is_tracked;
    update_counting(map);
    Ok((has_changed, CommandValue::Done))
}

pub(super) fn report(map: &mut ClusterMap, command: &ReportQuotaRequest) -> Applied {
    let (id, subtree) = find(map, command.subtree)?;
    check_epoch(id, subtree, command.epoch)?;
    // R56: an older mon would not store these flags.
    let knows_excess = map.supports(Feature::TeamLimits);
    let subtree = find_mut(map, command.subtree)?;
    let mut reached = command.reached.unwrap_or_default();
    // The limit may have been removed since the report was sent.
    reached.bytes &= subtree.quota.bytes > 0;
    reached.files &= subtree.quota.files > 0;
    reached.unnamed_bytes &= subtree.quota.unnamed_bytes > 0;
    reached.files_doubled &= knows_excess && reached.files;
    reached.is_exceeded &= knows_excess && (reached.bytes || reached.unnamed_bytes);
    Ok((std::mem::replace(&mut subtree.reached, reached) != reached, CommandValue::Done))
}

/// Lets all counted subtrees be counted anew.
pub(super) fn count_again(map: &mut ClusterMap) {
    for subtree in map.subtrees.values_mut() {
        subtree.counted_since = Epoch(0);
    }
    update_counting(map);
}

/// Lets exactly those subtrees be counted that are tracked or have a quota or an expiry rule, and all below them.
///
/// A subtree is counted anew if its parent has begun later. Otherwise its records would be void after a merge.
/// A subtree that needs its own totals cannot be merged, so it keeps them.
pub(super) fn update_counting(map: &mut ClusterMap) {
    if !map.subtrees.values().any(|subtree| subtree.needs_counting() || subtree.counted_since != Epoch(0)) {
        return;
    }
    let now = map.next_epoch();
    let mut children = BTreeMap::<SubtreeId, Vec<SubtreeId>>::new();
    for (id, parent) in map.subtrees.iter().filter_map(|(id, subtree)| Some((*id, subtree.parent?))) {
        children.entry(parent).or_default().push(id);
    }
    let mut open = vec![(ROOT_SUBTREE, Epoch(0))];
    while let Some((id, of_parent)) = open.pop() {
        let Some(subtree) = map.subtrees.get(&id) else { continue };
        let since = if of_parent == Epoch(0) && !subtree.needs_counting() {
            Epoch(0)
        } else if subtree.counted_since == Epoch(0) || subtree.counted_since < of_parent && !subtree.needs_counting() {
            now
        } else {
            subtree.counted_since
        };
        // The other entries stay shared with the older map (R70).
        if since != subtree.counted_since {
            map.subtrees.entry(id).and_modify(|subtree| subtree.counted_since = since);
        }
        open.extend(children.remove(&id).into_iter().flatten().map(|child| (child, since)));
    }
}
