//! The entries that a restore brings back: the reads of removed directories, and the choice among their entries.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::deletion::{Deletion, Directory, Verdict};
use super::place::{Entries, Entry, PARALLEL_PLACES, Place};
use super::preview::{PlannedEntry, RestoreChoice};
use crate::Result;

/// Programs that may have emptied a tree one after the other, as in `find -type f -delete; find -type l -delete; rm -r`.
const MAX_ANCHORS: usize = 4;

/// The chosen entries of one directory.
#[derive(Default)]
pub(super) struct Chosen {
    pub entries: Vec<Entry>,
    /// The time of modification that the directory had before the first of them.
    pub mtime: Option<i64>,
    /// The trash has lost no entry that was removed after this time.
    pub complete_since: i64,
}

/// See the [module](self).
#[derive(Default)]
pub(super) struct Selection {
    /// The living directories, each after those above it.
    pub living: Vec<(Place, Chosen)>,
    /// The removed directories, by their inode numbers.
    pub removed: BTreeMap<u64, Chosen>,
    /// The names that stay in the trash.
    pub left_out: Vec<PlannedEntry>,
}

/// The directories that were read. Each removed one comes after the one that contains it.
struct Tree {
    dirs: Vec<(Place, Entries)>,
    /// The number of directories with which the restore begins.
    tops: usize,
    /// The inode numbers of the removed ones.
    removed: BTreeSet<u64>,
}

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
/// An S3 prefix comes and goes by itself. So each further directory with its name counts if the deletion has removed it.
/// The list of what is left out gets the last other directory, and the last file that a directory has followed.
fn counted<'a>((entries, verdicts): (&'a [Entry], &'a [Verdict])) -> impl Iterator<Item = (&'a Entry, Verdict)> {
    let last = decisive((entries, verdicts));
    let mut further = Vec::new();
    if let Some((last, verdict)) = last
        && verdict.is_chosen()
        && entries.iter().any(Entry::is_prefix)
    {
        let judged = entries.iter().zip(verdicts.iter().copied());
        if last.is_dir() {
            let files = judged.clone().filter(|(entry, verdict)| !entry.is_dir() && verdict.is_chosen());
            further.extend(files.max_by_key(|(entry, _)| entry.order()).map(|(file, _)| (file, Verdict::Separate)));
        }
        let dirs = judged.filter(|(entry, _)| entry.is_dir() && entry.key != last.key);
        further.extend(dirs.clone().filter(|(_, verdict)| verdict.is_chosen()));
        further.extend(dirs.filter(|(_, verdict)| !verdict.is_chosen()).max_by_key(|(entry, _)| entry.order()));
    }
    last.into_iter().chain(further)
}

impl Tree {
    fn directories(&self) -> Vec<Directory<'_>> {
        let removals = self.dirs.iter().map(|(place, entries)| (place.below.last().map(|it| &**it), &entries.list));
        removals.map(|(removal, entries)| Directory { removal, entries }).collect()
    }

    fn is_unread(&self, place: &Place, entry: &Entry) -> bool {
        entry.is_dir() && !entry.is_forbidden && !place.is_last_level() && !self.removed.contains(&entry.key.ino)
    }

    /// Returns the chosen directories that were not read yet.
    fn unread(&self, verdicts: &[Vec<Verdict>]) -> Vec<Place> {
        let mut places = Vec::new();
        for ((place, entries), verdicts) in self.dirs.iter().zip(verdicts) {
            for (entry, verdict) in by_name(&entries.list, verdicts).flat_map(counted) {
                if verdict.is_chosen() && self.is_unread(place, entry) {
                    places.push(place.enter(entry));
                }
            }
        }
        places
    }

    /// Reads removed directories. Those below that were plainly removed with them are read too, so that a deep tree is not
    /// judged once for each level.
    async fn read(&mut self, mut level: Vec<Place>, deletion: &Deletion) -> Result<()> {
        while !level.is_empty() {
            let reads: Vec<_> = level.iter().map(|place| place.entries(None)).collect();
            let found: Vec<Entries> = stream::iter(reads).buffered(PARALLEL_PLACES).try_collect().await?;
            for (place, entries) in std::mem::take(&mut level).into_iter().zip(found) {
                let Some(removal) = place.below.last() else { continue };
                self.removed.insert(removal.key.ino);
                let lasts =
                    entries.list.chunk_by(|one, other| one.key.name == other.key.name).filter_map(<[Entry]>::last);
                for entry in lasts.filter(|entry| self.is_unread(&place, entry)) {
                    let is_recent = entry.key.removed_at >= deletion.start();
                    let is_of_same_process = entry.process() == removal.process();
                    let is_plain = match deletion.is_by_time || entry.remover.process == 0 {
                        true => is_recent && (is_of_same_process || deletion.is_by_time),
                        false => is_of_same_process && entry.was_listed(),
                    };
                    if is_plain {
                        level.push(place.enter(entry));
                    }
                }
                self.dirs.push((place, entries));
            }
        }
        Ok(())
    }
}

impl Selection {
    /// Chooses among the entries of living or removed directories, and of the removed ones below.
    pub async fn make(mut deletion: Deletion, tops: Vec<(Place, Entries)>) -> Result<Self> {
        let mut tree = Tree { tops: tops.len(), dirs: tops, removed: BTreeSet::new() };
        loop {
            let dirs = tree.directories();
            let verdicts = deletion.judge(&dirs);
            let unread = tree.unread(&verdicts);
            if !unread.is_empty() {
                tree.read(unread, &deletion).await?;
                continue;
            }
            match Deletion::further_anchor(&dirs, &verdicts) {
                Some(anchor) if deletion.anchors.len() < MAX_ANCHORS => deletion.anchors.push(anchor),
                _ => return Ok(Self::of(tree, &verdicts, deletion.start())),
            }
        }
    }

    /// `start` is the time from which replaced files are worth a note.
    fn of(tree: Tree, verdicts: &[Vec<Verdict>], start: i64) -> Self {
        let mut selection = Self::default();
        let mut chosen_dirs = BTreeSet::new();
        for (at, ((place, entries), verdicts)) in tree.dirs.into_iter().zip(verdicts).enumerate() {
            let ino = place.below.last().map(|removal| removal.key.ino);
            if at >= tree.tops && !ino.is_some_and(|ino| chosen_dirs.contains(&ino)) {
                continue;
            }
            let chosen = selection.choose(&place, &entries, verdicts, start);
            chosen_dirs.extend(chosen.entries.iter().filter(|entry| entry.is_dir()).map(|entry| entry.key.ino));
            match ino {
                Some(ino) => drop(selection.removed.insert(ino, chosen)),
                None => selection.living.push((place, chosen)),
            }
        }
        selection
    }

    /// Chooses the removals of each name in a directory, or notes why the name is left out.
    fn choose(&mut self, place: &Place, entries: &Entries, verdicts: &[Verdict], start: i64) -> Chosen {
        let mut chosen = Chosen { complete_since: entries.complete_since, ..Chosen::default() };
        let mut first: Option<(i64, i64)> = None;
        for (entry, verdict) in by_name(&entries.list, verdicts).flat_map(counted) {
            if verdict.is_chosen() {
                let times = (entry.key.removed_at, entry.dir_mtime);
                first = Some(first.map_or(times, |first| first.min(times)));
            }
            let choice = match verdict {
                Verdict::Replaced if entry.key.removed_at < start => continue,
                Verdict::Replaced => RestoreChoice::Replaced,
                Verdict::Separate => RestoreChoice::Separate,
                Verdict::Older => RestoreChoice::Older,
                _ if entry.is_forbidden => RestoreChoice::Forbidden,
                _ if entry.is_dir() && place.is_last_level() => RestoreChoice::TooDeep,
                Verdict::Part | Verdict::Uncertain => {
                    chosen.entries.push(Entry { is_uncertain: verdict == Verdict::Uncertain, ..entry.clone() });
                    continue;
                }
            };
            self.left_out.push(PlannedEntry::of(place.path_of(&entry.key.name), entry, choice));
        }
        chosen.mtime = first.map(|(_, mtime)| mtime);
        chosen
    }
}
