//! Folders of a plan that have the same path. An S3 prefix leaves one each time its last key is deleted (R116, R149).

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;

use super::plan::Folder;
use super::preview::{PlannedEntry, RestoreChoice};

/// The place of a removal in time.
type Order = (i64, i64);

/// Makes one directory of all folders with the same path, in which each name has its last removal. Returns the names
/// that stay in the trash because a later entry of another kind has their path.
///
/// With `is_elsewhere`, the first folder only holds the copy, and living directories are copied too.
pub(super) fn join(folders: &mut [Folder], is_elsewhere: bool) -> Vec<PlannedEntry> {
    let mut by_path = BTreeMap::<PathBuf, Vec<usize>>::new();
    for (at, folder) in folders.iter().enumerate().skip(usize::from(is_elsewhere)) {
        by_path.entry(folder.source.path.clone()).or_default().push(at);
    }
    for twins in by_path.values().filter(|twins| twins.len() > 1) {
        lead_by_first(folders, twins, is_elsewhere);
        keep_last_files(folders, twins);
    }

    // The children of all twins become those of the first one.
    let mut children = BTreeMap::<(usize, Bytes), usize>::new();
    for at in 0..folders.len() {
        let Some((parent, name)) = folders[at].parent.take() else { continue };
        let parent = folders[parent].twin_of.unwrap_or(parent);
        if folders[at].twin_of.is_none() {
            children.insert((parent, name.clone()), at);
        }
        folders[at].parent = Some((parent, name));
    }
    (0..folders.len()).flat_map(|at| settle_kinds(folders, at, &children)).collect()
}

/// Lets the first twin stand for the directory, with the attributes of the last one that had the path.
fn lead_by_first(folders: &mut [Folder], twins: &[usize], is_elsewhere: bool) {
    // A living directory in the old place keeps its attributes, unless an interrupted restore has made it.
    let of_living = if is_elsewhere { (i64::MAX, 0) } else { (i64::MIN, 0) };
    let order_of = |at: &&usize| folders[**at].source.below.last().map_or(of_living, |removal| removal.order());
    let first = twins[0];
    let last = *twins.iter().max_by_key(order_of).unwrap_or(&first);
    if let Ok([first, last]) = folders.get_disjoint_mut([first, last]) {
        std::mem::swap(&mut first.source, &mut last.source);
        std::mem::swap(&mut first.attr, &mut last.attr);
        std::mem::swap(&mut first.files, &mut last.files);
    }
    for at in &twins[1..] {
        folders[*at].twin_of = Some(first);
    }
}

/// Keeps only the last removal of each name among the files of twins.
fn keep_last_files(folders: &mut [Folder], twins: &[usize]) {
    let mut last = BTreeMap::<Bytes, (Order, usize)>::new();
    for &at in twins {
        for (name, entry) in &folders[at].files {
            let known = last.entry(name.clone()).or_insert((entry.order(), at));
            *known = (entry.order(), at).max(*known);
        }
    }
    for &at in twins {
        folders[at].files.retain(|(name, _)| last[name].1 == at);
    }
}

/// Decides between each file of a folder and a removed directory of the same name. Returns the earlier ones.
fn settle_kinds(folders: &mut [Folder], at: usize, children: &BTreeMap<(usize, Bytes), usize>) -> Vec<PlannedEntry> {
    let parent = folders[at].twin_of.unwrap_or(at);
    let mut left_out = Vec::new();
    let mut files = std::mem::take(&mut folders[at].files);
    files.retain(|(name, file)| {
        let Some(dir) = children.get(&(parent, name.clone())).map(|child| &mut folders[*child]) else { return true };
        let Some(removal) = dir.source.below.last() else { return true };
        let is_file_later = file.order() > removal.order();
        let earlier = if is_file_later { removal } else { file };
        left_out.push(PlannedEntry::of(dir.source.path.clone(), earlier, RestoreChoice::Separate));
        dir.is_skipped = is_file_later;
        is_file_later
    });
    folders[at].files = files;
    left_out
}
