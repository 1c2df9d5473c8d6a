//! The start of a plan: the deletion that a path stands for, and the directories that have had this path.

use std::borrow::Cow;

use super::deletion::{Deletion, find_anchor};
use super::join::{Join, Versions};
use super::selection::{Chosen, select};
use super::{DirId, Entry, History, LeftOut, Plan, Reads, Request, RestoreChoice, Stop};

/// The directories in which a deletion begins, with the entries that the user may mean.
struct Tops<'a> {
    history: &'a History,
    dirs: Vec<(DirId, Cow<'a, [Entry]>)>,
    /// The times of the entries that were left out because they belong to other users.
    of_others: Vec<i64>,
}

impl Tops<'_> {
    /// Adds a directory, if it was read. With another `uid` than root, only the entries of that user count.
    fn add(&mut self, dir: DirId, uid: u32) {
        let Some(entries) = &self.history[dir].entries else { return };
        let mut list = Cow::Borrowed(&entries.list[..]);
        if uid != 0 {
            let others = list.to_mut().extract_if(.., |entry| entry.attr.uid != uid);
            self.of_others.extend(others.map(|entry| entry.key.removed_at));
        }
        self.dirs.push((dir, list));
    }

    /// Returns the entry with which the last deletion in these directories has ended, unless the `removal` of the path
    /// itself is the later one.
    fn anchor(&self, request: &Request, removal: Option<&Entry>) -> Option<Entry> {
        let entries = self.dirs.iter().flat_map(|(_, entries)| entries.iter());
        let last = if request.is_by_time { entries.max_by_key(|it| it.order()) } else { find_anchor(entries) }?;
        // A program that is still busy may have made the directory again, and may remove its temporary files there.
        let is_later =
            removal.is_none_or(|own| last.order() >= own.order() && (request.is_by_time || last.is_deliberate()));
        is_later.then(|| last.clone())
    }
}

/// Plans the restore of the last removal of a path, or of the last deletion below it if that is later.
///
/// # Errors
/// See [`Stop`].
pub fn plan(history: &History, request: &Request) -> Result<Plan, Stop> {
    let tops_for = |uid| {
        let mut tops = Tops { history, dirs: Vec::new(), of_others: Vec::new() };
        for dir in request.living.into_iter().flat_map(|top| history.living_tree(top)) {
            tops.add(dir, uid);
        }
        tops
    };
    let last_removal = request.removals.last();
    let removal = last_removal.map(|(_, entry)| entry);
    // In a shared directory, a user means only his own files.
    let mut tops = tops_for(request.uid);
    // If keys were deleted in the living directory, an earlier S3 prefix may have outdated contents of them. So that prefix
    // counts as a part of the living directory, also for a user who has no entry there.
    let earlier_prefix =
        || removal.filter(|it| it.is_prefix() && tops_for(0).anchor(request, removal).is_some()).cloned();
    let in_living = tops.anchor(request, removal).or_else(earlier_prefix);
    let (anchor, top, uid) = match (request.living.zip(in_living), last_removal) {
        (Some((living, anchor)), _) => (anchor, Some(living), request.uid),
        (None, Some((_, entry))) if entry.is_forbidden => return Err(Stop::Forbidden),
        (None, Some((_, entry))) => {
            tops.dirs.clear();
            (entry.clone(), history.dir_of(entry), 0)
        }
        (None, None) if tops.of_others.is_empty() => return Err(Stop::NothingKept),
        (None, None) => return Err(Stop::OnlyOfOthers),
    };
    let is_by_time = request.is_by_time || anchor.was_replaced();
    let deletion = Deletion { is_by_time, anchors: vec![anchor], since: request.since };
    let mut left_out = Vec::new();
    let earlier = top.map_or(Ok(Vec::new()), |top| earlier_dirs(history, request, (top, &deletion), &mut left_out))?;
    let removed = Vec::from_iter(earlier.iter().copied().chain(top.filter(|top| history[*top].removal.is_some())));
    let unread = Vec::from_iter(removed.iter().filter_map(|dir| history.unread(history[*dir].entry()?)));
    if !unread.is_empty() {
        return Err(Stop::Read(Reads { entries: unread, deletion: Some(deletion), ..Reads::default() }));
    }
    for dir in &removed {
        tops.add(*dir, uid);
    }
    let lists = Vec::from_iter(tops.dirs.iter().map(|(dir, entries)| (*dir, &entries[..])));
    let selection = select(history, deletion.clone(), &lists, request.takes_uncertain).map_err(Stop::Read)?;

    // A prefix of another deletion counts only if it has an entry of this one, or might have.
    let counts = |dir: &DirId| {
        let is_included = Some(*dir) == top || history[*dir].entry().is_some_and(|entry| deletion.includes(entry));
        is_included || selection.get(dir).is_none_or(Chosen::may_have_entries)
    };
    let removed = removed.into_iter().filter(counts).filter_map(|dir| Some((dir, history[dir].entry()?.clone())));
    let versions = Versions { living: top.filter(|top| history[*top].removal.is_none()), removed: removed.collect() };
    let join = Join::new(history, request, selection, deletion.start());
    let mut plan = match (top, last_removal) {
        (Some(top), _) => join.of_directory(top, versions).map_err(Stop::Read)?,
        (None, Some((dir, file))) => join.of_file(*dir, file.clone()),
        (None, None) => return Err(Stop::NothingKept),
    };
    plan.left_out.extend(left_out);
    plan.of_others = tops.of_others.iter().filter(|removed_at| **removed_at >= deletion.start()).count() as u64;
    Ok(plan)
}

/// Returns the earlier directories with the path of `top` that the deletion may have removed, in the order of time. Only the
/// path of an S3 prefix has any. Of the others, `left_out` gets the last one for each reason.
fn earlier_dirs(
    history: &History,
    request: &Request,
    (top, deletion): (DirId, &Deletion),
    left_out: &mut Vec<LeftOut>,
) -> Result<Vec<DirId>, Stop> {
    let others = request.removals.iter().filter_map(|(_, entry)| Some((history.dir_of(entry)?, entry)));
    let others = Vec::from_iter(others.filter(|(dir, _)| *dir != top));
    if others.is_empty() {
        return Ok(Vec::new());
    }
    if !request.removals.iter().any(|(_, entry)| entry.is_prefix()) {
        let lacking = || Stop::Read(Reads { facts: vec![top], ..Reads::default() });
        if history[top].removal.is_some() || history[top].facts.as_ref().ok_or_else(lacking)?.attr.digest.is_none() {
            return Ok(Vec::new());
        }
    }
    let mut earlier = Vec::new();
    for (dir, entry) in others.into_iter().rev() {
        let why = if entry.key.removed_at < deletion.start() {
            RestoreChoice::Older
        } else if entry.is_prefix() || deletion.includes(entry) {
            earlier.push(dir);
            continue;
        } else {
            RestoreChoice::Separate
        };
        if left_out.iter().all(|known| known.why != why) {
            left_out.push(LeftOut { path: history[top].path.clone(), entry: entry.clone(), why });
        }
    }
    earlier.reverse();
    Ok(earlier)
}
