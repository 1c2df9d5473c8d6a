//! The operations that remove a clone after its end (R128).
//!
//! They are ordinary ones, so leases, trashes, snapshots and open files work as for `rm -r`. The walk goes depth first. It
//! keeps no state in the pool: the next one finds what is left.

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_proto::mds::change_clone_request::Change;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{
    ChangeCloneRequest, CloneEnd, DirEntry, FileKind, ReaddirRequest, RmdirRequest, SetAttrRequest, Target,
    UnlinkRequest, UnshareRequest,
};
use pando_proto::{Errno, Error, Ino, Reason, SubtreeId};

use super::ClonePlace;

/// The entries that are removed at the same time.
const PAGE_ENTRIES: u32 = 64;

/// The next thing to do with a directory.
#[derive(Debug)]
enum Step {
    /// Let the end come. Only the top begins with this step, which has the holder if that has ended.
    CheckEnd(u64),
    /// Drop the entries that were never copied.
    Discard,
    List,
    /// Remove the entries of a page. A directory among them gets its own steps if it is not empty.
    RemoveEntries(Vec<DirEntry>),
    /// Give the owner all permissions, because a call was refused. Build tools leave such directories.
    Open,
    Remove,
}

/// A directory on the way down.
#[derive(Debug)]
struct Dir {
    ino: u64,
    subtree: SubtreeId,
    /// The directory above, with its subtree.
    parent: (u64, SubtreeId),
    name: Bytes,
    /// The highest directory of the clone in `subtree`, and that in the subtree above. The ranks remove only below these.
    within: (u64, u64),
    /// The route version of `subtree` when the directory was found. It rises if a directory above its root is renamed (R16).
    route: u64,
    step: Step,
    /// The last name that is done, and whether the listing has reached its end.
    after: Bytes,
    is_listed: bool,
    was_opened: bool,
}

impl Dir {
    /// Returns a directory whose name is in this subtree, below `within`. That is 0 for the top.
    fn new(map: &ClusterMap, ino: u64, parent: (u64, SubtreeId), name: Bytes, within: u64) -> Self {
        let own = map.children(parent.1).find(|(_, child)| child.root.0 == ino);
        Self {
            ino,
            subtree: own.map_or(parent.1, |(id, _)| id),
            parent,
            name,
            within: (if own.is_some() || within == 0 { ino } else { within }, within),
            route: own.map_or(0, |(_, child)| child.route),
            step: Step::Discard,
            after: Bytes::new(),
            is_listed: false,
            was_opened: false,
        }
    }

    /// Returns true if the directory is the root of a subtree that may have left the clone.
    fn may_have_moved(&self, map: &ClusterMap) -> bool {
        let is_nested_root = self.route != 0 && self.within.1 != 0;
        is_nested_root && map.subtrees.get(&self.subtree).is_none_or(|subtree| subtree.route != self.route)
    }
}

/// See the [module](self).
#[derive(Debug)]
pub struct Removal {
    top: Ino,
    /// The end, as the owner of the clone has reported it.
    end: Option<CloneEnd>,
    way: Vec<Dir>,
    /// The first reason why an entry stays.
    refusal: Option<Error>,
    /// The user may not remove an entry.
    is_denied: bool,
    /// The watched snapshots that keep a directory.
    watched: Vec<u32>,
}

/// Returns true for an error which shows that somebody else has removed the thing.
fn is_gone(error: &Error) -> bool {
    matches!(error.errno, Errno::ENOENT | Errno::ESTALE)
}

impl Removal {
    /// Begins with the check of the end. `ended_holder` is the holder of the clone if that has ended, or 0.
    pub fn new(map: &ClusterMap, place: &ClonePlace, ended_holder: u64) -> Self {
        let own = map.subtrees.get(&place.subtree).filter(|subtree| subtree.root == place.top);
        let above = own.and_then(|subtree| subtree.parent).unwrap_or(place.subtree);
        let top = Dir { step: Step::CheckEnd(ended_holder), ..Dir::new(map, place.top.0, (0, above), Bytes::new(), 0) };
        Self { top: place.top, end: None, way: vec![top], refusal: None, is_denied: false, watched: Vec::new() }
    }

    /// Returns the end of the clone, if it is known and the clone has one.
    pub fn end(&self) -> Option<&CloneEnd> {
        self.end.as_ref()
    }

    /// Returns the reason why a part of the clone has stayed.
    pub fn refusal(&self) -> Option<&Error> {
        self.refusal.as_ref()
    }

    /// Returns the snapshots that jobs have left in the clone, and that keep it. The caller removes them (R129).
    pub fn watched_snapshots(&self) -> &[u32] {
        &self.watched
    }

    /// Returns the next operations, which may run at the same time, and their subtree. `None` at the end.
    pub fn next_round(&self) -> Option<(SubtreeId, Vec<Op>)> {
        let dir = self.way.last()?;
        let caller = self.end.as_ref().and_then(|end| end.remover.clone());
        let ended_clone = match &self.end {
            // R170: the directories in the draft of a replacement already name the root as their clone.
            Some(end) if end.is_temporary && end.is_remains => end.parent,
            Some(end) if end.is_temporary => self.top.0,
            _ => 0,
        };
        let (within, within_above) = dir.within;
        let at = |base: u64, name: &Bytes| Some(Target { base, path: name.clone() });
        let rmdir = |target, ino, within| {
            let caller = caller.clone();
            Op::Rmdir(RmdirRequest {
                caller,
                target,
                discards_unfilled: true,
                ino,
                ended_clone,
                within,
                ..Default::default()
            })
        };
        let target = at(dir.ino, &Bytes::new());
        let op = match &dir.step {
            Step::CheckEnd(ended) => {
                Op::ChangeClone(ChangeCloneRequest { caller, target, change: Some(Change::CheckEnd(*ended)) })
            }
            Step::Discard => Op::Unshare(UnshareRequest { caller, target, discards: true, ended_clone, within }),
            Step::List => {
                let after = dir.after.clone();
                Op::Readdir(ReaddirRequest { caller, target, after, limit: PAGE_ENTRIES, ..Default::default() })
            }
            Step::Open => Op::SetAttr(SetAttrRequest { caller, target, mode: Some(0o700), ..Default::default() }),
            // No name leads to the remains of a replaced tree.
            Step::Remove if dir.ino == self.top.0 && self.end.as_ref().is_some_and(|end| end.is_remains) => {
                match self.is_denied {
                    true => {
                        Op::ChangeClone(ChangeCloneRequest { caller: None, target, change: Some(Change::Lasts(true)) })
                    }
                    false => Op::Rmdir(RmdirRequest { target, ino: dir.ino, ..Default::default() }),
                }
            }
            Step::Remove => {
                return Some((dir.parent.1, vec![rmdir(at(dir.parent.0, &dir.name), dir.ino, within_above)]));
            }
            Step::RemoveEntries(entries) => {
                let remove = |entry: &DirEntry| match (entry.kind(), at(dir.ino, &entry.name)) {
                    (FileKind::Directory, target) => rmdir(target, entry.ino, within),
                    (_, target) => {
                        Op::Unlink(UnlinkRequest { caller: caller.clone(), target, within, ..Default::default() })
                    }
                };
                return Some((dir.subtree, entries.iter().map(remove).collect()));
            }
        };
        Some((dir.subtree, vec![op]))
    }

    /// Takes the results of a round, in the order of its operations.
    ///
    /// # Errors
    /// A rank is away, or a subtree has changed. The removal has to begin again.
    pub fn take(&mut self, map: &ClusterMap, mut results: Vec<Result<Reply, Error>>) -> Result<(), Error> {
        let mut errors = results.iter().filter_map(|result| result.as_ref().err());
        if let Some(error) = errors.clone().find(|error| error.is_retryable()) {
            return Err(error.clone());
        }
        // The removal of a root has merged its subtree.
        let is_removal = self.way.last().is_some_and(|dir| matches!(dir.step, Step::Remove));
        if self.way.iter().rev().skip(is_removal.into()).any(|dir| dir.may_have_moved(map)) {
            return Err(Error::new(Reason::StaleRoute, "a directory was renamed during the removal"));
        }
        let Some(mut dir) = self.way.pop() else { return Ok(()) };
        let is_refused = errors.any(|error| error.errno == Errno::EACCES);
        let mut below = Vec::new();
        dir.step = match (std::mem::replace(&mut dir.step, Step::List), results.pop()) {
            (Step::List | Step::RemoveEntries(_), _) if is_refused && !dir.was_opened => Step::Open,
            (Step::RemoveEntries(entries), last) => {
                results.extend(last);
                dir.after = entries.last().map(|entry| entry.name.clone()).unwrap_or_default();
                for (entry, result) in entries.into_iter().zip(results) {
                    match result {
                        // The snapshot of a job may be the cause of EBUSY.
                        Err(error)
                            if entry.kind() == FileKind::Directory
                                && matches!(error.errno, Errno::ENOTEMPTY | Errno::EBUSY) =>
                        {
                            below.push(Dir::new(map, entry.ino, (dir.ino, dir.subtree), entry.name, dir.within.0));
                        }
                        result => self.note(result),
                    }
                }
                if dir.is_listed { Step::Remove } else { Step::List }
            }
            (Step::CheckEnd(_), Some(Ok(Reply::ChangeClone(reply)))) => {
                self.end = reply.end;
                let Some(end) = self.end.as_ref().filter(|end| end.has_come) else { return Ok(()) };
                self.enter(map, Dir::new(map, dir.ino, (end.parent, dir.parent.1), end.name.clone(), 0));
                return Ok(());
            }
            (Step::List, Some(Ok(Reply::Readdir(page)))) => {
                dir.is_listed = page.end;
                if page.entries.is_empty() { Step::Remove } else { Step::RemoveEntries(page.entries) }
            }
            // R130: the rest of the remains is an ordinary directory now.
            (Step::Remove, Some(Ok(Reply::ChangeClone(_)))) => {
                self.refusal = None;
                return Ok(());
            }
            (Step::Remove, Some(Err(error))) if error.errno == Errno::EEXIST => {
                self.refusal = Some(error);
                return Ok(());
            }
            (Step::Discard, Some(Err(error))) if is_gone(&error) => return Ok(()),
            // The listing shows whether one of these has failed.
            (Step::Discard, _) => Step::List,
            (Step::Open, _) => {
                dir.was_opened = true;
                Step::List
            }
            (Step::CheckEnd(_) | Step::List | Step::Remove, result) => {
                result.into_iter().for_each(|result| self.note(result));
                return Ok(());
            }
        };
        self.way.push(dir);
        below.into_iter().for_each(|dir| self.enter(map, dir));
        Ok(())
    }

    /// Adds a directory to the way. One with a quota, a trash, snapshots or a right stays whole.
    fn enter(&mut self, map: &ClusterMap, dir: Dir) {
        match map.check_not_fixed(dir.subtree) {
            Err(error) if dir.subtree != dir.parent.1 => {
                let watched = map.watched_snapshots().filter(|it| it.subtree == dir.subtree.0 && !map.is_locked(it));
                self.watched.extend(watched.map(|snapshot| snapshot.number));
                self.note(Err(error));
            }
            _ => self.way.push(dir),
        }
    }

    fn note(&mut self, result: Result<Reply, Error>) {
        self.is_denied |= result.as_ref().is_err_and(|error| matches!(error.errno, Errno::EACCES | Errno::EPERM));
        if self.refusal.is_none() {
            self.refusal = result.err().filter(|error| !is_gone(error));
        }
    }
}
