//! [`Moves`]: the directories of the base that either end has renamed, and that both still have (R147).

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use futures_util::future::try_join;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_mds_core::snapshots::Scope;
use pando_proto::Errno;

use crate::entry::Entry;
use crate::error::Result;
use crate::history::{Cursor, Entries, History, Versions};
use crate::listing::{Listings, walk};

/// The search enters no further new or removed directory when it holds so many. Those below are sent again.
const MAX_UNMATCHED: usize = 1_000_000;
/// The moves that are looked up at the same time.
const PARALLEL_MOVES: usize = 64;

/// The later paths of renamed directories, by their paths in the base.
pub(crate) type Renames = BTreeMap<Vec<u8>, Vec<u8>>;

/// The search for the renames of one end. A rename is a directory that has left one place, and has come to another.
struct Search<'a> {
    history: &'a History,
    renames: Renames,
    /// The paths of the directories that only the base has at their places, and then of those that only the later snapshot
    /// has. The keys are their lasting numbers.
    unmatched: [BTreeMap<u64, Vec<u8>>; 2],
    /// The unmatched directories that the search has not entered, each with its side.
    closed: Vec<(usize, u64)>,
    /// The lasting numbers of the directories whose two paths are known.
    matched: BTreeSet<u64>,
}

impl<'a> Search<'a> {
    async fn visit(search: &RefCell<Self>, cursor: Cursor<'a>) -> Result<Vec<Cursor<'a>>> {
        let history = search.borrow().history;
        let mut below = Vec::from_iter(cursor.scope.passages.keys().map(|name| history.pass(&cursor, name)));
        let names = (!cursor.scope.is_whole).then(|| cursor.scope.names.iter().cloned().collect());
        let mut listings = Listings::new([cursor.dirs.base, cursor.dirs.now], names);
        while let Some((_, entries)) = listings.next().await? {
            let [base, now] = entries.map(|entry| entry.filter(|entry| entry.is_dir()));
            let entries = Versions { base, now };
            if entries.are(Entry::is_inode_of) {
                below.push(history.enter(&entries));
                continue;
            }
            for (side, entry) in [entries.base, entries.now].into_iter().enumerate() {
                let paths = entry.and_then(|entry| search.borrow_mut().add(side, &entry));
                if let Some([from, to]) = paths
                    && let Some(entries) = look_up(history, &from, &to).await?
                {
                    below.push(history.enter(&entries));
                    search.borrow_mut().renames.insert(from, to);
                }
            }
        }
        Ok(below)
    }

    /// Notes a directory that only one side has at its place. Returns both of its paths, if the other one is known.
    fn add(&mut self, side: usize, entry: &Entry) -> Option<[Vec<u8>; 2]> {
        let ino = entry.attr.lasting_ino;
        if self.matched.contains(&ino) {
            return None;
        }
        let Some(other) = self.unmatched[1 - side].remove(&ino) else {
            self.unmatched[side].insert(ino, entry.path());
            self.closed.push((side, ino));
            return None;
        };
        self.matched.insert(ino);
        Some(if side == 0 { [entry.path(), other] } else { [other, entry.path()] })
    }

    /// Returns the next level of the unmatched directories. A rename may lead out of a removed one, or into a new one.
    fn open_next(&mut self) -> Vec<Cursor<'a>> {
        let [gone, come] = self.unmatched.each_ref().map(BTreeMap::len);
        let mut cursors = Vec::new();
        if gone == 0 || come == 0 || gone + come > MAX_UNMATCHED {
            return cursors;
        }
        for (side, ino) in std::mem::take(&mut self.closed) {
            let Some(path) = self.unmatched[side].get(&ino) else { continue };
            let dirs = match &self.history.base {
                Some(top) if side == 0 => Versions { base: Some(top.dir.below(path)), now: None },
                _ => Versions { base: None, now: Some(self.history.now.dir.below(path)) },
            };
            cursors.push(Cursor { dirs, scope: Scope::whole() });
        }
        cursors
    }
}

/// Finds the directories that have another name or parent than in the base.
pub(crate) async fn find_renames(history: &History) -> Result<Renames> {
    if history.base.is_none() || !history.changes.may_have_moves() {
        return Ok(Renames::new());
    }
    let search = RefCell::new(Search {
        history,
        renames: Renames::new(),
        unmatched: <_>::default(),
        closed: Vec::new(),
        matched: BTreeSet::new(),
    });
    let mut cursors = vec![history.enter(&history.tops())];
    while !cursors.is_empty() {
        walk(cursors, |cursor| Search::visit(&search, cursor)).await?;
        cursors = search.borrow_mut().open_next();
    }
    // The search may have entered a renamed directory from both sides. What it has matched there has only come along.
    let all = search.into_inner().renames;
    let has_come_along = |from: &[u8], to: &[u8]| {
        let (parent, name) = from.split_at(from.iter().rposition(|byte| *byte == b'/').unwrap_or(0));
        [&follow(&all, parent), name].concat() == to
    };
    Ok(all.clone().into_iter().filter(|(from, to)| !has_come_along(from, to)).collect())
}

/// Returns the later path of a directory of the base, unless it was removed.
fn follow(renames: &Renames, path: &[u8]) -> Vec<u8> {
    let mut ends = (1..=path.len()).rev().filter(|end| path.get(*end).is_none_or(|byte| *byte == b'/'));
    ends.find_map(|end| Some([renames.get(&path[..end])?, &path[end..]].concat())).unwrap_or_else(|| path.to_vec())
}

/// Returns the entries at a path of the base and at a later one, if both are the same directory.
async fn look_up(history: &History, from: &[u8], to: &[u8]) -> Result<Option<Entries>> {
    let Some(top) = &history.base else { return Ok(None) };
    match try_join(Entry::of(&top.dir.below(from)), Entry::of(&history.now.dir.below(to))).await {
        Err(it) if matches!(it.errno(), Some(Errno::ENOENT | Errno::ENOTDIR | Errno::EXDEV | Errno::ELOOP)) => Ok(None),
        Err(error) => Err(error),
        Ok((base, now)) => Ok(now.is_inode_of(&base).then_some(Versions { base: Some(base), now: Some(now) })),
    }
}

/// One directory in all four trees.
#[derive(Debug)]
pub(crate) struct Move {
    pub source: Entries,
    pub target: Entries,
    /// The ends that have renamed the directory itself.
    pub is_by_source: bool,
    pub is_by_target: bool,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Moves {
    /// The moves by the lasting numbers at the source.
    by_source: BTreeMap<u64, Rc<Move>>,
    /// The directories of the target, by their lasting numbers.
    pub at_target: BTreeMap<u64, Rc<Entry>>,
    /// Some directory has another path at the target than at the source.
    pub are_due: bool,
}

impl Moves {
    pub async fn find(source: &History, by_source: &Renames, target: &History) -> Result<Self> {
        let by_target = &find_renames(target).await?;
        let look = async |path: &Vec<u8>| {
            let [at_source, at_target] = [by_source, by_target].map(|renames| follow(renames, path));
            let (source, target) =
                try_join(look_up(source, path, &at_source), look_up(target, path, &at_target)).await?;
            let is_by_source = by_source.contains_key(path);
            let is_by_target = by_target.contains_key(path);
            Result::<_>::Ok(source.zip(target).map(|(source, target)| Move {
                source,
                target,
                is_by_source,
                is_by_target,
            }))
        };
        let paths = BTreeSet::from_iter(by_source.keys().chain(by_target.keys()));
        let found: Vec<_> = stream::iter(paths).map(look).buffered(PARALLEL_MOVES).try_collect().await?;
        let mut moves = Self::default();
        for found in found.into_iter().flatten() {
            let Some((wanted, present)) = found.source.now.clone().zip(found.target.now.clone()) else { continue };
            moves.are_due |= wanted.path() != present.path();
            moves.at_target.insert(present.attr.lasting_ino, present);
            moves.by_source.insert(wanted.attr.lasting_ino, Rc::new(found));
        }
        Ok(moves)
    }

    /// Returns the move that brings the directory for an entry of the source.
    pub fn arrival(&self, entry: &Entry) -> Option<Rc<Move>> {
        self.by_source.get(&entry.attr.lasting_ino).cloned()
    }

    /// Returns true if a move takes an entry of the target from its place.
    pub fn takes(&self, entry: &Entry) -> bool {
        self.at_target.contains_key(&entry.attr.lasting_ino)
    }
}
