//! Commands that make directories the roots of new subtrees: a split of one, and a deal of several (R11).

use std::collections::BTreeSet;

use pando_proto::mon::DealSubtreeRequest;
use pando_proto::{Epoch, Ino, Rank, SubtreeId, is_file_name};

use super::Applied;
use super::subtree::{check_epoch, check_not_moving, find, find_mut, trim_lineage};
use crate::command::{CommandError, CommandValue, SplitSubtree};
use crate::map::{ClusterMap, Lineage, Subtree};

/// Maximum length of a stored path hint in bytes.
const MAX_HINT: usize = 512;

pub(super) fn split(map: &mut ClusterMap, command: &SplitSubtree) -> Applied {
    split_all(map, &[(command.clone(), None)])
}

pub(super) fn deal(map: &mut ClusterMap, command: &DealSubtreeRequest) -> Applied {
    let pieces =
        command.directories.iter().map(|it| (it.split.clone().unwrap_or_default().into(), Some(Rank(it.owner))));
    let pieces: Vec<(SplitSubtree, _)> = pieces.collect();
    let (mut roots, mut adopted) = (BTreeSet::new(), BTreeSet::new());
    let is_sound = pieces.iter().all(|(piece, _)| {
        (piece.parent, piece.parent_epoch) == (pieces[0].0.parent, pieces[0].0.parent_epoch)
            && roots.insert(piece.root)
            && piece.adopted.iter().all(|child| adopted.insert(*child))
    });
    if !is_sound || pieces.iter().any(|(piece, _)| roots.contains(&piece.parent_dir)) {
        return Err(invalid("a deal names directories of one subtree and epoch, each once, and none inside another"));
    }
    split_all(map, &pieces)
}

fn invalid(message: &str) -> CommandError {
    CommandError::Invalid(message.to_owned())
}

/// Splits all directories off, or none. They have the same parent, and each may have a first owner.
fn split_all(map: &mut ClusterMap, pieces: &[(SplitSubtree, Option<Rank>)]) -> Applied {
    let (first, _) = pieces.first().ok_or_else(|| invalid("a deal names at least one directory"))?;
    pieces.iter().try_for_each(|(piece, _)| check_fields(piece))?;
    let (parent_id, parent) = find(map, first.parent)?;
    if let Some(id) = find_repeated(map, pieces)? {
        return Ok((false, CommandValue::Subtree(id)));
    }
    check_epoch(parent_id, parent, first.parent_epoch)?;
    check_not_moving(parent_id, parent)?;
    let count = map.subtrees.len();
    if (count + pieces.len()) as u64 > map.setting_u64(crate::settings::MAX_SUBTREES) {
        // `TooMany` would make the owner retry, while it keeps the parent frozen. `InUse` is final.
        let message = format!("the cluster has {count} subtrees, which is the limit (max_subtrees): merge some first");
        return Err(CommandError::InUse(message));
    }
    for adopted in pieces.iter().flat_map(|(piece, _)| &piece.adopted) {
        let (id, subtree) = find(map, *adopted)?;
        if subtree.parent != Some(parent_id) {
            return Err(CommandError::Invalid(format!("{id} is no child of {parent_id}: it cannot be adopted")));
        }
    }
    let (first_id, now) = (SubtreeId(map.next_subtree_id), map.next_epoch());
    let parent = find_mut(map, first.parent)?;
    parent.raise_epoch(now);
    let parent = parent.clone();
    trim_lineage(map);
    for (piece, wanted) in pieces {
        let can_own = |rank: &Rank| map.ranks.get(rank).is_some_and(|info| info.up && !info.draining);
        let owner = wanted.filter(can_own).unwrap_or(parent.owner);
        add_child(map, piece, &parent, owner);
    }
    Ok((true, CommandValue::Subtree(first_id)))
}

/// Checks the fields that do not depend on the map.
fn check_fields(piece: &SplitSubtree) -> Result<(), CommandError> {
    let (root, parent_dir) = (Ino(piece.root), Ino(piece.parent_dir));
    if !root.is_valid() || !parent_dir.is_valid() || root == parent_dir || root == Ino::ROOT {
        return Err(invalid("a split names a directory below the root and the directory that holds its name"));
    }
    is_file_name(&piece.name).ok_or_else(|| invalid("the name of the new subtree's root is no file name"))
}

/// Returns the first new subtree if the command has been applied before. Otherwise no directory may be a root yet.
fn find_repeated(map: &ClusterMap, pieces: &[(SplitSubtree, Option<Rank>)]) -> Result<Option<SubtreeId>, CommandError> {
    let roots: BTreeSet<Ino> = pieces.iter().map(|(piece, _)| Ino(piece.root)).collect();
    let Some((id, _)) = map.subtrees.iter().find(|(_, subtree)| roots.contains(&subtree.root)) else { return Ok(None) };
    // Each split raises the epoch of the parent, so parent and epoch identify one command.
    let is_done = pieces.iter().zip(id.0..).all(|((piece, _), id)| {
        let origin = (SubtreeId(piece.parent), Epoch(piece.parent_epoch.wrapping_add(1)));
        map.subtrees.get(&SubtreeId(id)).is_some_and(|it| it.root.0 == piece.root && it.split_from == Some(origin))
    });
    if is_done { Ok(Some(*id)) } else { Err(invalid(&format!("the directory is the root of {id} already"))) }
}

/// Adds a subtree. `parent` has its new epoch.
fn add_child(map: &mut ClusterMap, piece: &SplitSubtree, parent: &Subtree, owner: Rank) {
    let (id, parent_id, now) = (SubtreeId(map.next_subtree_id), SubtreeId(piece.parent), map.next_epoch());
    map.next_subtree_id += 1;
    for adopted in &piece.adopted {
        if let Some(subtree) = map.subtrees.get_mut(&SubtreeId(*adopted)) {
            subtree.parent = Some(id);
        }
    }
    let hint = &piece.path_hint;
    let child = Subtree {
        root: Ino(piece.root),
        parent: Some(parent_id),
        owner,
        epoch: Epoch(1),
        path_hint: hint[hint.len().saturating_sub(MAX_HINT)..].to_vec(),
        parent_dir: Some(Ino(piece.parent_dir)),
        name: piece.name.clone(),
        route: 1,
        split_from: Some((parent_id, parent.epoch)),
        automatic: piece.automatic,
        since: now,
        counted_since: parent.counted_since,
        ..Subtree::default()
    };
    map.subtrees.insert(id, child);
    super::snapshots::inherit_covers(map, parent_id, id);
    map.lineage.push(Lineage {
        child: id,
        parent: parent_id,
        epoch: now,
        merged: false,
        child_fence: Epoch(0),
        child_root: Ino::default(),
        is_settled: false,
    });
}
