//! The operations on snapshots, as far as the namespace decides them. Tasks do the rest with the cluster map (R105).

use std::sync::Arc;

use pando_cluster_map::snapshots::check_schedule;
use pando_cluster_map::{ClusterMap, mirrors};
use pando_proto::mds::change_snapshot_request::Change;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Reply;
use pando_proto::mds::{
    Caller, ChangeSnapshotRequest, CreateSnapshot, ListSnapshotsRequest, ListSnapshotsResponse, Operation, Target,
};
use pando_proto::mon::Snapshot;
use pando_proto::snapshots::check_name;
use pando_proto::{ClientId, Errno, Error, Ino, Reason, SubtreeId};

use super::{SnapshotPath, removed, unknown};
use crate::api::Task;
use crate::features::clones::check_replaceable;
use crate::features::hooks::uncleared_root;
use crate::operation::interrupt::{Interrupt, OpResult, invalid};
use crate::operation::permission::{Credentials, EXECUTE, READ};
use crate::operation::resolve::find;
use crate::operation::view::View;
use crate::store::inode::{Inode, is_dir};

/// The reason why a full cluster makes no snapshot (I9).
pub const FULL: &str = "the cluster is full, and a snapshot would keep what is deleted: free some space first";

fn find_directory(view: &mut View<'_>, who: Credentials<'_>, target: Option<&Target>) -> OpResult<(Ino, Arc<Inode>)> {
    uncleared_root(view, target)?.map_or_else(|| find(view, who, target, true), Ok)
}

pub(crate) fn list(view: &mut View<'_>, request: &ListSnapshotsRequest) -> OpResult<ListSnapshotsResponse> {
    let who = Credentials::new(request.caller.as_ref());
    let (ino, inode) = find_directory(view, who, request.target.as_ref())?;
    is_dir(&inode).ok_or(Errno::ENOTDIR)?;
    who.check(&inode, READ)?;
    if ino == view.root() {
        return Err(Task::ListSnapshots.into());
    }
    Ok(ListSnapshotsResponse { ino: ino.0, ..ListSnapshotsResponse::default() })
}

/// Follows the path of an operation that only a snapshot can answer, until it enters `.snapshots`.
pub(crate) fn enter(view: &mut View<'_>, caller: Option<&Caller>, target: Option<&Target>) -> OpResult<Reply> {
    find(view, Credentials::new(caller), target, true)?;
    Err(invalid("the target of ListChanges, ListTree and SummarizeTree is a directory in a snapshot"))
}

/// Lets a read continue in a snapshot if its path has led there. Other operations keep their error EROFS.
pub(crate) fn continue_read(view: &mut View<'_>, operation: &Operation, stop: Interrupt) -> Interrupt {
    let (Interrupt::Error(_), Some(path)) = (&stop, view.snapshot_path.take()) else { return stop };
    let (subtree, root) = (view.ns.config.subtree, view.root());
    let Some((op, dir)) = operation.op.as_ref().zip(view.ns.cached_inode(root)) else { return stop };
    let way = || SnapshotPath { operation: operation.clone(), subtree, root, dir: dir.clone(), path };
    match op {
        Op::ListChanges(_) => Task::ListChanges(way()).into(),
        Op::ListTree(request) => Task::ListTree(way(), request.awaits_index).into(),
        Op::Stat(_) | Op::Access(_) | Op::ReadFile(_) | Op::Readlink(_) => Task::ReadSnapshot(way()).into(),
        Op::GetXattr(_) | Op::ListXattr(_) | Op::Readdir(_) | Op::SummarizeTree(_) => Task::ReadSnapshot(way()).into(),
        _ => stop,
    }
}

pub(crate) fn change(view: &mut View<'_>, request: &ChangeSnapshotRequest) -> OpResult<Task> {
    let who = Credentials::new(request.caller.as_ref());
    let (ino, inode) = match request.change {
        // R129: a later clearing would count as a change of the new tree.
        Some(Change::Create(_) | Change::Present(_) | Change::Hold(_)) => {
            find(view, who, request.target.as_ref(), true)?
        }
        _ => find_directory(view, who, request.target.as_ref())?,
    };
    if !is_dir(&inode) {
        let text = "only a directory has snapshots: name the directory that contains the file";
        return Err(Error::explained(Errno::ENOTDIR, text.to_owned()).into());
    }
    if inode.dead {
        return Err(Errno::ENOENT.into());
    }
    let end = inode.clone_state.as_ref().and_then(|state| state.end.as_ref());
    if matches!(request.change, Some(Change::Hold(_))) && end.is_some_and(|end| end.has_come) {
        let text = "this base has expired, and its removal has started: run the job again in a minute";
        return Err(Error::explained(Errno::ENOENT, text.to_owned()).into());
    }
    if request.change == Some(Change::Hold(0)) {
        who.check(&inode, READ | EXECUTE)?;
    } else if !who.owns(&inode) {
        let text = "only the owner of a directory makes and removes its snapshots: ask the owner for one";
        return Err(Error::explained(Errno::EPERM, text.to_owned()).into());
    }
    let change = check_change(request.change.clone(), view.ctx.client != ClientId(0))?;
    let (is_root, first_after_promotion) = (ino == view.root(), inode.first_after_promotion);
    // R159: only a promoted directory becomes a subtree for a reader.
    match change {
        Change::Hold(1..) if !is_root => Err(removed().into()),
        Change::Hold(0) if !is_root && first_after_promotion == 0 => Err(never_promoted().into()),
        change => {
            let is_forced = request.is_forced;
            Ok(Task::ChangeSnapshots(SnapshotChange { dir: ino, is_root, change, is_forced, first_after_promotion }))
        }
    }
}

/// Checks the form of a change, before its directory becomes a subtree.
pub fn check_change(change: Option<Change>, has_session: bool) -> Result<Change, Error> {
    let invalid = |message: &str| Error::new(Reason::InvalidRequest, message);
    let change = change.ok_or_else(|| invalid("the request names no change"))?;
    match &change {
        Change::Create(create) if create.is_temporary && !has_session => {
            return Err(invalid("a temporary snapshot needs a session"));
        }
        Change::Hold(_) if !has_session => return Err(invalid("only a session can hold a snapshot")),
        Change::Create(create) if create.is_watched && !create.is_temporary => {
            return Err(invalid("only a temporary snapshot can be watched"));
        }
        Change::Create(create) if !create.is_temporary || !create.name.is_empty() => check_name(&create.name)?,
        Change::Schedule(schedule) if schedule.every_seconds > 0 => check_schedule(*schedule)?,
        _ => {}
    }
    Ok(change)
}

/// Returns the error for a reader who wants a snapshot of a directory that no job has promoted (R159).
pub fn never_promoted() -> Error {
    let text = "no job has promoted this directory, and you may not take a snapshot of it: run a job with --promote \
                first, or name a snapshot as the base";
    Error::explained(Errno::ENODATA, text.to_owned())
}

/// A change of snapshots that its caller may make.
#[derive(Debug)]
pub struct SnapshotChange {
    /// The directory.
    pub dir: Ino,
    /// The lowest number that a snapshot with its last promoted tree can have, or 0.
    pub first_after_promotion: u32,
    is_root: bool,
    change: Change,
    /// Even the last state of a mirror may be removed.
    is_forced: bool,
}

/// The next step of a [`SnapshotChange`].
#[derive(Debug, PartialEq)]
pub enum ChangeStep {
    /// The directory is the root of the subtree, so the map can take the change.
    Make(Change),
    /// The snapshot gets an index, unless it has one.
    Index(Snapshot),
    /// The directory has to become a subtree first.
    Split,
    /// The request ends a schedule that does not exist.
    Nothing,
}

impl SnapshotChange {
    /// Returns the next step in the subtree of the directory.
    ///
    /// # Errors
    /// The cluster is full, the snapshot is unknown or needed, or a limit is reached.
    pub fn step(self, map: &ClusterMap, subtree: SubtreeId, is_full: bool) -> Result<ChangeStep, Error> {
        let Self { is_root, change, .. } = self;
        match &change {
            // I9: with a snapshot, no deletion in the directory would free space.
            Change::Create(_) if is_full => return Err(Error::new(Reason::NoSpace, FULL)),
            Change::Present(_) if !is_root && is_full => return Err(Error::new(Reason::NoSpace, FULL)),
            Change::Index(name) => {
                let found = map.find_snapshot(subtree, name.as_bytes()).filter(|_| is_root);
                return found.cloned().map(ChangeStep::Index).ok_or_else(|| unknown(name.as_bytes()));
            }
            Change::Remove(name) if !is_root => return Err(unknown(name.as_bytes())),
            Change::Schedule(schedule) if !is_root && schedule.every_seconds == 0 => return Ok(ChangeStep::Nothing),
            Change::Create(_) | Change::Schedule(_) | Change::Present(_) | Change::Hold(_) if !is_root => {
                return map.check_snapshot_root(subtree, true).map(|()| ChangeStep::Split);
            }
            // A job that cannot be promoted does not start.
            Change::Create(CreateSnapshot { is_watched: true, .. }) => check_replaceable(map, subtree)?,
            Change::Remove(name) if !self.is_forced => mirrors::check_removal(map, subtree, name)?,
            Change::Create(_) | Change::Schedule(_) | Change::Present(_) | Change::Hold(_) | Change::Remove(_) => {}
        }
        Ok(ChangeStep::Make(change))
    }
}

#[cfg(test)]
mod tests {
    use pando_proto::ids::ROOT_SUBTREE;
    use pando_proto::mds::SnapshotSchedule;

    use super::ChangeStep::{Make, Nothing, Split};
    use super::*;

    #[test]
    fn r105_only_a_new_snapshot_or_schedule_makes_a_directory_a_subtree() {
        let schedule = |every_seconds| Change::Schedule(SnapshotSchedule { every_seconds, ..Default::default() });
        let changes = || [Change::Create(Default::default()), Change::Remove("s".into()), schedule(60), schedule(0)];
        let steps = |is_root, is_full| {
            changes().map(|change| {
                let wanted =
                    SnapshotChange { dir: Ino(9), first_after_promotion: 0, is_root, change, is_forced: false };
                wanted.step(&ClusterMap::default(), ROOT_SUBTREE, is_full).map_err(|error| error.errno)
            })
        };
        let [create, remove, begin, end] = changes().map(|change| Ok(Make(change)));
        assert_eq!(steps(true, false)[0], create);
        assert_eq!(steps(true, true), [Err(Errno::ENOSPC), remove, begin, end]);
        assert_eq!(steps(false, false), [Ok(Split), Err(Errno::ENOENT), Ok(Split), Ok(Nothing)]);
        assert_eq!(steps(false, true), [Err(Errno::ENOSPC), Err(Errno::ENOENT), Ok(Split), Ok(Nothing)]);
    }
}
