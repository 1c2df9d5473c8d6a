//! The rules that tell the entries of one deletion from those that other programs have removed (R116).
//!
//! Time and order cannot do that: the removal of a journal is the last step of a database, a moment before `rm -rf`. So a
//! deletion begins with an *anchor*, which is its last entry, and follows the processes that the entries name.

use std::collections::{BTreeMap, BTreeSet};

use pando_proto::mds::{FileKind, RemovalManner};
use pando_proto::removers::{DRIVER_PROGRAMS, REMOVAL_PROGRAMS};

use super::RestoreChoice::{Older, Replaced, Restored, Separate, Uncertain};
use super::{Entry, RestoreChoice};

/// A session, a process in it, and its program.
type Process<'a> = (u64, u32, &'a [u8]);
/// The process of all entries that name none.
const UNKNOWN: Process<'static> = (0, 0, b"");

/// A living or removed directory, with its entries.
#[derive(Clone, Copy)]
pub(super) struct Directory<'a> {
    /// The entry of the directory itself, if that was removed.
    pub removal: Option<&'a Entry>,
    pub entries: &'a [Entry],
}

/// An entry, with its relation to a deletion. One that surely belongs to it is `Restored`.
pub(super) type Verdict<'a> = (&'a Entry, RestoreChoice);

impl Entry {
    pub(super) fn process(&self) -> Process<'_> {
        let remover = &self.remover;
        if remover.process == 0 { UNKNOWN } else { (remover.session, remover.process, &remover.program[..]) }
    }

    /// Returns the place of the removal in time. A rank gives many entries of one log the same time.
    pub(super) fn order(&self) -> (i64, i64) {
        (self.key.removed_at, self.remover.called_at)
    }

    /// Returns true if the process has found the name in a listing.
    pub(super) fn was_listed(&self) -> bool {
        matches!(self.remover.manner(), RemovalManner::Listed | RemovalManner::Recursive)
    }

    pub(super) fn was_replaced(&self) -> bool {
        self.remover.manner() == RemovalManner::Replaced
    }

    /// Returns true if a program has most likely removed a temporary file of its own.
    fn follows_work(&self) -> bool {
        self.remover.manner() == RemovalManner::AfterWork
    }

    /// Returns true if the removal is not just a step in the work of a program.
    pub(super) fn is_deliberate(&self) -> bool {
        !self.follows_work() && !self.was_replaced()
    }
}

fn runs_one_of((.., program): Process<'_>, tools: &[&str]) -> bool {
    tools.iter().any(|tool| tool.as_bytes() == program)
}

/// Returns true for a program that removes what its user names. Several runs of it may be one deletion.
fn is_hand_tool(process: Process<'_>) -> bool {
    runs_one_of(process, &REMOVAL_PROGRAMS) || process.2 == b"pando"
}

fn is_tool(process: Process<'_>) -> bool {
    is_hand_tool(process) || runs_one_of(process, &DRIVER_PROGRAMS)
}

fn have_same_program(one: Process<'_>, other: Process<'_>) -> bool {
    one.2 == other.2 || is_hand_tool(one) && is_hand_tool(other)
}

/// Returns the anchor for the entries of living directories. A program that is still busy there does not provide it.
pub(super) fn find_anchor<'a>(entries: impl Iterator<Item = &'a Entry> + Clone) -> Option<&'a Entry> {
    let busy: BTreeSet<Process<'_>> = entries.clone().filter(|it| it.follows_work()).map(Entry::process).collect();
    let weight = |entry: &Entry| match entry.is_deliberate() {
        true if entry.was_listed() || entry.is_dir() || !busy.contains(&entry.process()) => 2,
        _ => u8::from(!entry.was_replaced()),
    };
    entries.max_by_key(|entry| (weight(entry), entry.order()))
}

/// See the [module](self).
#[derive(Clone, Debug)]
pub(super) struct Deletion {
    /// The last entry. Further anchors follow if its process has removed only directories.
    pub anchors: Vec<Entry>,
    /// The longest pause within the deletion, in nanoseconds.
    pub since: i64,
    /// All entries count that were removed at most `since` before the anchor.
    pub is_by_time: bool,
}

/// The listings of one process.
#[derive(Default)]
struct Listings {
    /// The last listing of each directory, by its index.
    last: BTreeMap<usize, u64>,
    /// The first removal after one of these listings. The removal of a tree begins here.
    first_removal: Option<(i64, i64)>,
}

fn all<'a>(dirs: &[Directory<'a>]) -> impl Iterator<Item = (usize, Directory<'a>, &'a Entry)> {
    let of_dir = |(at, dir): (usize, Directory<'a>)| dir.entries.iter().map(move |entry| (at, dir, entry));
    dirs.iter().copied().enumerate().flat_map(of_dir)
}

/// Returns the listings of the processes that have any.
fn listings_of<'a>(dirs: &[Directory<'a>]) -> BTreeMap<Process<'a>, Listings> {
    let mut listings = BTreeMap::<Process<'a>, Listings>::new();
    for (at, _, entry) in all(dirs).filter(|(.., entry)| entry.was_listed()) {
        let last = listings.entry(entry.process()).or_default().last.entry(at).or_default();
        *last = entry.remover.listing.max(*last);
    }
    for (at, _, entry) in all(dirs).filter(|(.., entry)| entry.was_listed()) {
        let of_process = listings.entry(entry.process()).or_default();
        if of_process.last.get(&at) == Some(&entry.remover.listing) {
            of_process.first_removal = Some(of_process.first_removal.map_or(entry.order(), |it| it.min(entry.order())));
        }
    }
    listings
}

impl Deletion {
    /// Returns the time from which an entry is recent enough in any case.
    pub fn start(&self) -> i64 {
        self.anchors[0].key.removed_at.saturating_sub(self.since)
    }

    /// Returns true if the removal of a recent directory belongs to the deletion, whatever its entries are.
    pub fn includes(&self, dir: &Entry) -> bool {
        self.is_by_time || dir.process() == self.anchors[0].process()
    }

    /// Returns the verdicts about all entries, in their order.
    pub fn judge<'a>(&self, dirs: &[Directory<'a>]) -> Vec<Vec<Verdict<'a>>> {
        if self.is_by_time {
            let by_time =
                |entry: &'a Entry| (entry, if entry.key.removed_at >= self.start() { Restored } else { Older });
            return dirs.iter().map(|dir| dir.entries.iter().map(by_time).collect()).collect();
        }
        let listings = listings_of(dirs);
        let processes = self.processes(dirs, &listings);
        let judge_entry = |at: usize, entry: &Entry, is_repeated: bool| match processes.get(&entry.process()) {
            _ if entry.was_replaced() => Replaced,
            _ if entry.key == self.anchors[0].key && !entry.follows_work() => Restored,
            None => Separate,
            // A program that removes a name again and again during its work does not need it, as with a journal.
            Some(_) if is_repeated && entry.follows_work() && entry.key != self.anchors[0].key => Separate,
            Some(of_process) => match self.judge_step(dirs[at], at, entry, listings.get(&entry.process())) {
                Restored => *of_process,
                doubt => doubt,
            },
        };
        let of_dir = |at: usize| {
            let mut verdicts = Vec::with_capacity(dirs[at].entries.len());
            for of_name in dirs[at].entries.chunk_by(|one, other| one.key.name == other.key.name) {
                let mut removals = BTreeMap::<Process<'_>, usize>::new();
                for entry in of_name.iter().filter(|entry| entry.follows_work() && !entry.is_dir()) {
                    *removals.entry(entry.process()).or_default() += 1;
                }
                let is_repeated = |entry: &Entry| removals.get(&entry.process()).is_some_and(|count| *count > 1);
                verdicts.extend(of_name.iter().map(|entry| (entry, judge_entry(at, entry, is_repeated(entry)))));
            }
            verdicts
        };
        let mut verdicts = Vec::from_iter((0..dirs.len()).map(of_dir));
        self.mark_older(&mut verdicts);
        verdicts
    }

    /// Returns the processes that have taken part in the deletion, or may have.
    fn processes<'a>(
        &'a self,
        dirs: &[Directory<'a>],
        listings: &BTreeMap<Process<'a>, Listings>,
    ) -> BTreeMap<Process<'a>, RestoreChoice> {
        let mut processes: BTreeMap<_, _> = self.anchors.iter().map(|it| (it.process(), Uncertain)).collect();
        if self.anchors[0].process() != UNKNOWN {
            processes.insert(self.anchors[0].process(), Restored);
        }
        for (_, dir, entry) in all(dirs).filter(|(.., entry)| entry.is_deliberate()) {
            let process = entry.process();
            // A process that has also removed the directory has finished its work there.
            if process == UNKNOWN || dir.removal.is_some_and(|removal| removal.process() == process) {
                continue;
            }
            let is_earlier_run = |(number, anchor): (usize, &Entry)| {
                let anchor_lists = listings.contains_key(&anchor.process());
                let is_rerun = entry.was_listed() && anchor_lists;
                // A loop in a shell, or a pool of processes, removes the names one by one.
                let is_loop = (dir.removal.is_none() || number > 0) && (is_tool(process) || !anchor_lists);
                have_same_program(process, anchor.process()) && (is_rerun || is_loop)
            };
            if entry.remover.manner() == RemovalManner::Recursive {
                // The process was interrupted while it removed this directory.
                processes.insert(process, Restored);
            } else if self.anchors.iter().enumerate().any(is_earlier_run) {
                processes.entry(process).or_insert(Uncertain);
            }
        }
        processes
    }

    /// Judges an entry of a process of the deletion. A long-lived program may have removed the name during its other work.
    fn judge_step(&self, dir: Directory<'_>, at: usize, entry: &Entry, listings: Option<&Listings>) -> RestoreChoice {
        if is_tool(entry.process()) || entry.process() == UNKNOWN {
            return Restored;
        }
        if entry.was_listed() {
            // Some programs list a large directory again and again while they empty it.
            let is_of_last_listing = listings.and_then(|it| it.last.get(&at)) == Some(&entry.remover.listing);
            return if is_of_last_listing { Restored } else { Uncertain };
        }
        let is_before_tree = listings.and_then(|it| it.first_removal).is_some_and(|first| entry.order() < first);
        let is_temporary = entry.follows_work() && !entry.is_dir();
        let is_in_removed_dir = dir.removal.is_some();
        match (is_before_tree, is_temporary) {
            (true, _) if is_temporary || is_in_removed_dir => Separate,
            (true, _) => Uncertain,
            (false, true) if is_in_removed_dir => Uncertain,
            (false, true) if self.anchors[0].follows_work() && listings.is_none() => Uncertain,
            (false, true) => Separate,
            (false, false) => Restored,
        }
    }

    /// Finds the beginning of the deletion, and marks the entries before it. A slow deletion may take any time, as long as
    /// it makes no longer pause than `since`. The tool of the anchor may also have been suspended.
    fn mark_older(&self, verdicts: &mut [Vec<Verdict<'_>>]) {
        let anchor = &self.anchors[0];
        let mut steps: Vec<&Entry> = Vec::new();
        for &(entry, choice) in verdicts.iter().flatten() {
            if choice == Restored && is_tool(entry.process()) || choice.is_chosen() && entry.was_listed() {
                steps.push(entry);
            }
        }
        steps.sort_by_key(|entry| std::cmp::Reverse(entry.key.removed_at));
        let mut start = self.start();
        for step in steps {
            let is_of_anchor_tool = step.process() == anchor.process() && is_tool(step.process());
            if step.key.removed_at >= start || is_of_anchor_tool {
                start = start.min(step.key.removed_at.saturating_sub(self.since));
            }
        }
        for (entry, choice) in verdicts.iter_mut().flatten() {
            if entry.key.removed_at < start && *choice != Replaced {
                *choice = Older;
            }
        }
    }

    /// Returns a further anchor if the chosen entries contain no regular file. Somebody has then emptied the tree first.
    pub fn further_anchor(verdicts: &[Vec<Verdict<'_>>]) -> Option<Entry> {
        let judged = || verdicts.iter().flatten().copied();
        if judged().any(|(entry, choice)| choice.is_chosen() && entry.attr.kind() == FileKind::File) {
            return None;
        }
        let separate = judged().filter(|(entry, choice)| *choice == Separate && entry.is_deliberate());
        separate.map(|(entry, _)| entry).max_by_key(|entry| entry.order()).cloned()
    }
}

#[cfg(test)]
mod tests;
