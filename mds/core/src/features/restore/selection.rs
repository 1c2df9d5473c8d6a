//! [`Selection`]: the entries of one deletion, in the directories where it begins and in the removed ones below.

use std::collections::{BTreeMap, BTreeSet};

use super::deletion::{Deletion, Directory, Verdict};
use super::{DirId, Entry, History, Omission, Reads};

/// Programs that may have emptied a tree one after the other, as in `find -type f -delete; find -type l -delete; rm -r`.
const MAX_ANCHORS: usize = 4;

/// The entries of one directory that a restore considers.
#[derive(Default)]
pub(super) struct Chosen {
    /// The entries that belong to the deletion.
    pub entries: Vec<Entry>,
    /// The others that are worth a note.
    pub left_out: Vec<(Entry, Omission)>,
    /// The time of modification that the directory had before the first entry of the deletion.
    pub mtime: Option<i64>,
}

impl Chosen {
    /// Returns true if an entry belongs to the deletion, or may.
    pub fn may_have_entries(&self) -> bool {
        !self.entries.is_empty() || self.left_out.iter().any(|(_, why)| *why == Omission::Uncertain)
    }
}

/// See the [module](self).
pub(super) type Selection = BTreeMap<DirId, Chosen>;

/// Returns the entries of each name, with their verdicts. The last removal of a name comes last.
fn by_name<'a>(entries: &'a [Entry], verdicts: &'a [Verdict]) -> impl Iterator<Item = (&'a [Entry], &'a [Verdict])> {
    let mut rest = verdicts;
    entries.chunk_by(|one, other| one.key.name == other.key.name).map(move |of_name| {
        let (own, later) = rest.split_at(of_name.len());
        rest = later;
        (of_name, own)
    })
}

/// Returns the last removal of a name that belongs to the deletion, or else the last one of all.
fn decisive<'a>((entries, verdicts): (&'a [Entry], &[Verdict])) -> Option<(&'a Entry, Verdict)> {
    let judged = entries.iter().zip(verdicts.iter().copied());
    judged.max_by_key(|(entry, verdict)| (verdict.is_chosen(), *verdict != Verdict::Replaced, entry.order()))
}

/// Returns the removals of a name that count. Most names have only the decisive one.
///
/// An S3 prefix comes and goes by itself. So each directory with its name counts if the deletion has removed it, and so does
/// the last such file. The last other directory gets a note.
fn counted<'a>((entries, verdicts): (&'a [Entry], &'a [Verdict])) -> Vec<(&'a Entry, Verdict)> {
    let last = decisive((entries, verdicts));
    if !last.is_some_and(|(_, verdict)| verdict.is_chosen()) || !entries.iter().any(Entry::is_prefix) {
        return Vec::from_iter(last);
    }
    let of_kind = |is_dir: bool, is_chosen: bool| {
        let judged = entries.iter().zip(verdicts.iter().copied());
        judged.filter(move |(entry, verdict)| (entry.is_dir(), verdict.is_chosen()) == (is_dir, is_chosen))
    };
    let lasts = [of_kind(false, true), of_kind(true, false)].map(|all| all.max_by_key(|(entry, _)| entry.order()));
    of_kind(true, true).chain(lasts.into_iter().flatten()).collect()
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
        let judged =
            dirs.iter().zip(&verdicts).flat_map(|(dir, verdicts)| by_name(dir.entries, verdicts).flat_map(counted));
        let chosen = judged.filter(|(_, verdict)| verdict.is_chosen());
        let unread = Vec::from_iter(chosen.filter_map(|(entry, _)| history.unread(entry)));
        if !unread.is_empty() {
            return Err(Reads { entries: unread, deletion: Some(deletion), ..Reads::default() });
        }
        match Deletion::further_anchor(&dirs, &verdicts) {
            Some(anchor) if deletion.anchors.len() < MAX_ANCHORS => deletion.anchors.push(anchor),
            _ => {
                let choices = read.iter().zip(&verdicts);
                return Ok(choices
                    .map(|((id, entries), verdicts)| {
                        (*id, choose(entries, verdicts, deletion.start(), takes_uncertain))
                    })
                    .collect());
            }
        }
    }
}

/// Sorts the entries of a directory by their verdicts. `start` is the time from which replaced files are worth a note.
fn choose(entries: &[Entry], verdicts: &[Verdict], start: i64, takes_uncertain: bool) -> Chosen {
    let mut chosen = Chosen::default();
    for (entry, verdict) in by_name(entries, verdicts).flat_map(counted) {
        match verdict {
            Verdict::Replaced if entry.key.removed_at < start => {}
            Verdict::Replaced => chosen.left_out.push((entry.clone(), Omission::Replaced)),
            Verdict::Separate => chosen.left_out.push((entry.clone(), Omission::Separate)),
            Verdict::Older => chosen.left_out.push((entry.clone(), Omission::Older)),
            Verdict::Uncertain if !takes_uncertain => chosen.left_out.push((entry.clone(), Omission::Uncertain)),
            Verdict::Part | Verdict::Uncertain => chosen.entries.push(entry.clone()),
        }
    }
    chosen.mtime =
        chosen.entries.iter().map(|entry| (entry.key.removed_at, entry.dir_mtime)).min().map(|(_, mtime)| mtime);
    chosen
}
