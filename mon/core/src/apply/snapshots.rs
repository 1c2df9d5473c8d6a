//! Commands for snapshots (R104, R105, R108).

use std::collections::BTreeSet;
use std::sync::Arc;

use pando_proto::generation::MAX_VINTAGE;
use pando_proto::mon::change_snapshots_request::Change;
use pando_proto::mon::{
    ChangeSnapshotsRequest, HoldSnapshot, LockSnapshotsRequest, RemoveSnapshots, SetSchedule, Snapshot, TakeSnapshot,
    WantedIndex,
};
use pando_proto::snapshots::check_name;
use pando_proto::{ClientId, Error, SubtreeId};

use super::subtree::find;
use super::{Applied, CHANGED, UNCHANGED};
use crate::command::CommandError;
use crate::features::Feature;
use crate::map::ClusterMap;
use crate::snapshot_locks::is_used_by_jobs;
use crate::snapshots::{Snapshots, check_schedule};

/// Indexes that are not complete.
const MAX_WANTED_INDEXES: usize = 1024;

fn edit(map: &mut ClusterMap) -> &mut Snapshots {
    Arc::make_mut(map.snapshots.get_or_insert_default())
}

fn invalid(error: Error) -> CommandError {
    CommandError::Invalid(error.message)
}

fn in_use(error: Error) -> CommandError {
    CommandError::InUse(error.message)
}

pub(super) fn change(map: &mut ClusterMap, command: &ChangeSnapshotsRequest) -> Applied {
    match &command.change {
        Some(Change::Fence(fence)) => fence_writers(map, &fence.client_ids),
        Some(Change::Take(take)) => self::take(map, take),
        Some(Change::Abort(number)) if *number == map.last_cut() + 1 && *number <= MAX_VINTAGE => {
            edit(map).last_number = *number;
            Ok(CHANGED)
        }
        Some(Change::Abort(_)) => Ok(UNCHANGED),
        Some(Change::Remove(remove)) => self::remove(map, remove),
        Some(Change::Forget(forget)) => self::forget(map, &forget.numbers),
        Some(Change::Schedule(schedule)) => set_schedule(map, schedule),
        Some(Change::Lock(lock)) => set_locks(map, lock),
        Some(Change::Index(wanted)) => want_index(map, *wanted),
        Some(Change::Indexed(done)) if map.wanted_indexes().contains(done) => {
            edit(map).wanted_indexes.retain(|wanted| wanted != done);
            Ok(CHANGED)
        }
        Some(Change::Indexed(_)) => Ok(UNCHANGED),
        Some(Change::AllowEndingClones(_)) if map.has_ending_clones() => Ok(UNCHANGED),
        Some(Change::AllowEndingClones(_)) => {
            edit(map).has_ending_clones = true;
            Ok(CHANGED)
        }
        Some(Change::Hold(hold)) => self::hold(map, hold),
        None => Err(CommandError::Invalid("the request names no change of the snapshots".to_owned())),
    }
}

/// The command also starts the sweep for contents that are lent (R109).
fn fence_writers(map: &mut ClusterMap, clients: &[u64]) -> Applied {
    let now = map.next_epoch();
    for client in clients {
        if let Some(session) = map.sessions.get_mut(&ClientId(*client)) {
            session.fenced_at = now;
        }
    }
    map.snapshots.get_or_insert_default();
    Ok(CHANGED)
}

/// A closed snapshot may get an index too, because its clones still read it (R126).
fn want_index(map: &mut ClusterMap, wanted: WantedIndex) -> Applied {
    if map.wanted_indexes().contains(&wanted) {
        return Ok(UNCHANGED);
    }
    if !map.all_snapshots().any(|snapshot| snapshot.number == wanted.snapshot) {
        return Err(CommandError::Unknown(format!("snapshot @{}", wanted.snapshot)));
    }
    if map.wanted_indexes().len() >= MAX_WANTED_INDEXES {
        return Err(CommandError::InUse(format!("{MAX_WANTED_INDEXES} indexes wait for their turn: try again later")));
    }
    edit(map).wanted_indexes.push(wanted);
    Ok(CHANGED)
}

/// Adds a user to a snapshot, and drops those whose sessions have ended (R159).
fn hold(map: &mut ClusterMap, command: &HoldSnapshot) -> Applied {
    let user = command.user.unwrap_or_default();
    let unknown = || CommandError::Unknown(format!("snapshot @{}", command.number));
    let snapshot = map.open_snapshot(command.number).ok_or_else(unknown)?;
    if snapshot.users.contains(&user) {
        return Ok(UNCHANGED);
    }
    let mut users = snapshot.users.clone();
    users.retain(|other| map.session_is_live(ClientId(other.session)));
    users.push(user);
    edit(map).by_number.entry(command.number).and_modify(|snapshot| snapshot.users = users);
    Ok(CHANGED)
}

fn take(map: &mut ClusterMap, command: &TakeSnapshot) -> Applied {
    let snapshot = command.snapshot.clone().unwrap_or_default();
    let Snapshot { number, subtree, .. } = snapshot;
    if map.all_snapshots().any(|taken| *taken == snapshot) {
        return Ok(UNCHANGED);
    }
    let stale = |what: &str, have: u64, given: u64| Err(CommandError::Stale { what: what.to_owned(), have, given });
    if number != map.last_cut() + 1 {
        return stale("the number of the next cut", (map.last_cut() + 1).into(), number.into());
    }
    if number > MAX_VINTAGE {
        return Err(CommandError::InUse("the cluster has used all numbers for snapshots".to_owned()));
    }
    let (top, found) = find(map, subtree)?;
    if found.root.0 != snapshot.root || snapshot.is_removed {
        return Err(CommandError::Invalid(format!("this is no new snapshot of the root of {top}")));
    }
    // Each split, merge, move and takeover begins an epoch, whose actor holds nothing.
    let newest = map.subtrees.values().map(|subtree| subtree.since.0).max().unwrap_or(0);
    let inside = map.with_descendants([top]);
    if newest > command.map_epoch || inside != command.inside.iter().copied().map(SubtreeId).collect() {
        return stale("the map of the last change of a subtree", newest, command.map_epoch);
    }
    if !snapshot.name.is_empty() || snapshot.holder == 0 {
        check_name(&snapshot.name).map_err(invalid)?;
    }
    map.check_new_snapshot(top, &snapshot.name).map_err(in_use)?;
    map.check_snapshot_share(&snapshot).map_err(in_use)?;
    if snapshot.expires > 0 && map.schedule_of(top).is_some() && map.supports(Feature::ScheduleReports) {
        edit(map).schedule_states.entry(top).or_default().last_made = snapshot.created;
    }
    let snapshots = edit(map);
    snapshots.last_number = number;
    snapshots.by_number.insert(number, snapshot);
    for subtree in inside {
        snapshots.covers.entry(subtree).or_default().insert(top, number);
    }
    Ok(CHANGED)
}

fn remove(map: &mut ClusterMap, command: &RemoveSnapshots) -> Applied {
    let mut open = Vec::new();
    for snapshot in command.numbers.iter().filter_map(|number| map.open_snapshot(*number)) {
        if !command.is_expiry {
            map.check_not_locked(snapshot).map_err(in_use)?;
        }
        // The lock or the user may be newer than the map in which the sweep has found the expiry.
        let is_in_use = command.is_expiry && is_used_by_jobs(map, snapshot);
        if !map.has_own_lock(snapshot) && !is_in_use {
            open.push(snapshot.number);
        }
    }
    for number in &open {
        edit(map).by_number.entry(*number).and_modify(|snapshot| {
            snapshot.is_removed = true;
            snapshot.client_id = command.client_id;
            snapshot.request = command.request;
        });
    }
    Ok(if open.is_empty() { UNCHANGED } else { CHANGED })
}

fn forget(map: &mut ClusterMap, numbers: &[u32]) -> Applied {
    let is_forgotten = |snapshot: &&Snapshot| numbers.contains(&snapshot.number) && !map.is_open(snapshot);
    let forgotten: BTreeSet<u32> = map.all_snapshots().filter(is_forgotten).map(|snapshot| snapshot.number).collect();
    if forgotten.is_empty() {
        return Ok(UNCHANGED);
    }
    let Snapshots { by_number, covers, wanted_indexes, .. } = edit(map);
    wanted_indexes.retain(|wanted| !forgotten.contains(&wanted.snapshot));
    by_number.retain(|number, _| !forgotten.contains(number));
    // A cover names a snapshot that exists, so that no subtree keeps versions for nobody.
    let remaining: BTreeSet<(u64, u32)> = by_number.values().map(|it| (it.subtree, it.number)).collect();
    for covers in covers.values_mut() {
        covers.retain(|top, number| {
            *number = remaining.range((top.0, 0)..=(top.0, *number)).next_back().map_or(0, |(_, earlier)| *earlier);
            *number > 0
        });
    }
    covers.retain(|_, covers| !covers.is_empty());
    Ok(CHANGED)
}

fn set_schedule(map: &mut ClusterMap, command: &SetSchedule) -> Applied {
    let (subtree, _) = find(map, command.subtree)?;
    map.check_schedule_change(subtree, command.schedule).map_err(in_use)?;
    let is_same = map.schedule_of(subtree) == command.schedule;
    // A schedule that is set again takes over an equal one that rests.
    if is_same && map.author_without_right(subtree).is_none() {
        return Ok(UNCHANGED);
    }
    let Some(schedule) = command.schedule else {
        edit(map).schedules.remove(&subtree);
        edit(map).schedule_states.remove(&subtree);
        return Ok(CHANGED);
    };
    check_schedule(schedule).map_err(invalid)?;
    map.check_snapshot_root(subtree, false).map_err(|error| CommandError::InUse(error.message))?;
    edit(map).schedules.insert(subtree, schedule);
    if map.supports(Feature::ScheduleReports) {
        let state = edit(map).schedule_states.entry(subtree).or_default();
        state.since = command.now;
        state.author.clone_from(&command.author);
    }
    Ok(CHANGED)
}

fn set_locks(map: &mut ClusterMap, command: &LockSnapshotsRequest) -> Applied {
    let (subtree, _) = find(map, command.subtree)?;
    let mut changed = Vec::new();
    for number in &command.numbers {
        let found = map.open_snapshot(*number).filter(|snapshot| snapshot.subtree == subtree.0);
        let snapshot = found.ok_or_else(|| CommandError::Unknown(format!("snapshot @{number} of {subtree}")))?;
        if snapshot.holder != 0 && command.locks {
            let text = format!("the snapshot `{}` expires when its program exits: make a permanent one", snapshot.name);
            return Err(CommandError::Invalid(text));
        }
        if map.has_own_lock(snapshot) != command.locks {
            changed.push(*number);
        }
    }
    let changes_schedule = command.includes_schedule && map.is_schedule_locked(subtree) != command.locks;
    if changes_schedule && map.schedule_of(subtree).is_none() {
        return Err(CommandError::Unknown(format!("schedule of {subtree}")));
    }
    if changed.is_empty() && !changes_schedule {
        return Ok(UNCHANGED);
    }
    let Snapshots { locked, schedule_states, .. } = edit(map);
    if command.locks {
        locked.extend(changed);
    } else {
        locked.retain(|number| !changed.contains(number));
    }
    if changes_schedule {
        schedule_states.entry(subtree).or_default().is_locked = command.locks;
    }
    Ok(CHANGED)
}

/// Gives a subtree that was split off the covers of its parent.
pub(super) fn inherit_covers(map: &mut ClusterMap, parent: SubtreeId, child: SubtreeId) {
    if let Some(covers) = map.snapshots.as_ref().and_then(|snapshots| snapshots.covers.get(&parent)).cloned() {
        edit(map).covers.insert(child, covers);
    }
}

/// Lets the snapshots of a subtree that was merged count for its parent (R120).
pub(super) fn pass_snapshots_on(map: &mut ClusterMap, child: SubtreeId, parent: SubtreeId) {
    let is_of_child = |snapshot: &Snapshot| [snapshot.subtree, snapshot.merged_into].contains(&child.0);
    if map.supports(crate::Feature::TeamLimits) && map.all_snapshots().any(is_of_child) {
        for snapshot in edit(map).by_number.values_mut().filter(|snapshot| is_of_child(snapshot)) {
            snapshot.merged_into = parent.0;
        }
    }
}

/// Forgets the covers of a subtree that was merged.
pub(super) fn drop_covers(map: &mut ClusterMap, subtree: SubtreeId) {
    if map.covers_of(subtree).next().is_some() {
        edit(map).covers.remove(&subtree);
    }
}
