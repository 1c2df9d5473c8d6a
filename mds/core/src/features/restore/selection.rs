//! [`Selection`]: the entries of one deletion, in the directories where it begins and in the removed ones below.

use std::collections::{BTreeMap, BTreeSet};

use super::deletion::{Deletion, Directory, Verdict};
use super::{DirId, Entry, History, Reads, RestoreChoice};

/// Programs that may have emptied a tree one after the other, as in `find -type f -delete; find -type l -delete; rm -r`.
const MAX_ANCHORS: usize = 4;

/// The entries of one directory that a restore considers.
#[derive(Default)]
pub(super) struct Chosen {
    /// The entries that belong to the deletion.
    pub entries: Vec<Entry>,
    /// The others that are worth a note.
    pub left_out: Vec<(Entry, RestoreChoice)>,
    /// The time of modification that the directory had before the first entry of the deletion.
    pub mtime: Option<i64>,
}

impl Chosen {
    /// Returns true if an entry belongs to the deletion, or may.
    pub fn may_have_entries(&self) -> bool {
        !self.entries.is_empty() || self.left_out.iter().any(|(_, why)| *why == RestoreChoice::Uncertain)
    }
}

/// See the [module](self).
pub(super) type Selection = BTreeMap<DirId, Chosen>;

/// Returns the removals of one name that count. Mostly that is only the last one that belongs to the deletion, or else the
/// last one of all.
///
/// An S3 prefix comes and goes by itself. So each directory with its name counts if the deletion has removed it, and so does
/// the last such file. The last other directory gets a note.
fn counted_of_name<'a>(verdicts: &[Verdict<'a>]) -> Vec<Verdict<'a>> {
    let judged = || verdicts.iter().copied();
    let last =
        judged().max_by_key(|(entry, choice)| (choice.is_chosen(), *choice != RestoreChoice::Replaced, entry.order()));
    if !last.is_some_and(|(_, choice)| choice.is_chosen()) || !judged().any(|(entry, _)| entry.is_prefix()) {
        return Vec::from_iter(last);
    }
    let of_kind = |is_dir: bool, is_chosen: bool| {
        judged().filter(move |(entry, choice)| (entry.is_dir(), choice.is_chosen()) == (is_dir, is_chosen))
    };
    let lasts = [of_kind(false, true), of_kind(true, false)].map(|all| all.max_by_key(|(entry, _)| entry.order()));
    of_kind(true, true).chain(lasts.into_iter().flatten()).collect()
}

/// Returns the removals in one directory that count.
fn counted<'a>(verdicts: &[Verdict<'a>]) -> impl Iterator<Item = Verdict<'a>> {
    verdicts.chunk_by(|(one, _), (other, _)| one.key.name == other.key.name).flat_map(counted_of_name)
}

/// Chooses among the entries of the `tops`, and of the removed directories below them.
pub(super) fn select(
    history: &History,
    mut deletion: Deletion,
    tops: &[(DirId, &[Entry])],
    takes_uncertain: bool,
) -> Result<Selection, Reads> {
    // Each removed directory comes after the one that contains it.
    let mut read = tops.to_vec();
    let mut seen = BTreeSet::from_iter(tops.iter().map(|(id, _)| *id));
    let mut at = 0;
    while let Some(&(_, entries)) = read.get(at) {
        for id in entries.iter().filter_map(|entry| history.dir_of(entry)) {
            if let Some(below) = &history[id].entries
                && seen.insert(id)
            {
                read.push((id, &below.list));
            }
        }
        at += 1;
    }
    let dirs = Vec::from_iter(read.iter().map(|(id, entries)| Directory { removal: history[*id].entry(), entries }));
    loop {
        let verdicts = deletion.judge(&dirs);
        let chosen = verdicts.iter().flat_map(|of_dir| counted(of_dir)).filter(|(_, choice)| choice.is_chosen());
        let unread = Vec::from_iter(chosen.filter_map(|(entry, _)| history.unread(entry)));
        if !unread.is_empty() {
            return Err(Reads { entries: unread, deletion: Some(deletion), ..Reads::default() });
        }
        if deletion.anchors.len() < MAX_ANCHORS
            && let Some(anchor) = Deletion::further_anchor(&verdicts)
        {
            deletion.anchors.push(anchor);
            continue;
        }
        let choices = verdicts.iter().map(|of_dir| choose(of_dir, deletion.start(), takes_uncertain));
        return Ok(read.iter().map(|(id, _)| *id).zip(choices).collect());
    }
}

/// Sorts the entries of a directory by their verdicts. `start` is the time from which replaced files are worth a note.
fn choose(verdicts: &[Verdict<'_>], start: i64, takes_uncertain: bool) -> Chosen {
    let mut chosen = Chosen::default();
    for (entry, choice) in counted(verdicts) {
        if choice == RestoreChoice::Restored || choice == RestoreChoice::Uncertain && takes_uncertain {
            chosen.entries.push(entry.clone());
        } else if choice != RestoreChoice::Replaced || entry.key.removed_at >= start {
            chosen.left_out.push((entry.clone(), choice));
        }
    }
    chosen.mtime =
        chosen.entries.iter().map(|entry| (entry.key.removed_at, entry.dir_mtime)).min().map(|(_, mtime)| mtime);
    chosen
}
