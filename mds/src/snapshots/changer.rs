//! Requests that make or remove a snapshot of a subtree's root, or change its schedule.

use pando_cluster_map::ClusterMap;
use pando_mds_core::snapshots::never_promoted;
use pando_proto::mds::change_snapshot_request::Change;
use pando_proto::mds::{CreateSnapshot, ListSnapshotsResponse, SnapshotInfo};
use pando_proto::mon::change_snapshots_request::Change as MapChange;
use pando_proto::mon::{HoldSnapshot, RemoveSnapshots, SetSchedule, Snapshot, SnapshotUser};
use pando_proto::snapshots::JOB_PREFIX;
use pando_proto::{ClientId, Errno, Error, Ino, Reason, SubtreeId};

use super::{Cutter, unknown};

/// The nanoseconds after which a watched snapshot ends, also if its tree has not changed (R129).
const WATCH_NANOS: i64 = 7 * 24 * 3600 * 1_000_000_000;

/// Returns a snapshot as clients see it.
pub(crate) fn info_of(snapshot: &Snapshot) -> SnapshotInfo {
    let Snapshot { number, created, expires, holder, mirror_interval_seconds, .. } = *snapshot;
    SnapshotInfo {
        number,
        name: snapshot.name.clone(),
        created,
        expires: if holder == 0 { expires.max(snapshot.watched_until) } else { 0 },
        is_temporary: holder != 0,
        mirror_interval_seconds,
        ..SnapshotInfo::default()
    }
}

/// Adds the locks, and the failure of the schedule, to the list of the root of a subtree.
pub(crate) fn add_states(
    list: &mut ListSnapshotsResponse,
    map: &ClusterMap,
    subtree: SubtreeId,
    now: i64,
    is_full: bool,
) {
    for info in &mut list.snapshots {
        let Some(snapshot) = map.open_snapshot(info.number) else { continue };
        info.is_locked = map.is_locked(snapshot);
        info.expires = map.expiry_of(snapshot).or(map.end_of_watched(snapshot)).unwrap_or(0);
    }
    list.is_schedule_locked = map.is_schedule_locked(subtree);
    list.schedule_failure = map.schedule_failure(subtree, now, is_full).map(|it| it.cause).unwrap_or_default();
}

/// The work that comes before the replacement of a tree (R130).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BeforeReplacement {
    /// Keep the present state as a snapshot with this name.
    Keep(String),
    /// Check that the tree has not changed since the watched snapshot with this number.
    Compare(u32),
}

/// One request.
pub(crate) struct Changer {
    pub subtree: SubtreeId,
    pub root: Ino,
    pub client: ClientId,
    /// The number of the request in its session; 0 without one.
    pub request: u64,
    /// The user who asks; empty for an administrator, and in an open cluster.
    pub author: String,
    /// The credential has no right to write in the subtree.
    pub may_only_read: bool,
}

impl Changer {
    /// Returns a watched snapshot with the present state of the tree (R129).
    pub async fn present(&self, cutter: &Cutter, is_full: bool) -> Result<Snapshot, Error> {
        let map = cutter.maps.current();
        if let Some(last) = map.snapshots_for_jobs(self.subtree).next_back()
            && cutter.is_unchanged(last).await?
        {
            return Ok(last.clone());
        }
        if is_full {
            return Err(Error::new(Reason::NoSpace, super::FULL));
        }
        map.check_room_beside_lock(self.subtree)?;
        let name = cutter.maps.current().free_snapshot_name(self.subtree, JOB_PREFIX);
        let watched_until = cutter.clock.wall_nanos().saturating_add(WATCH_NANOS);
        cutter
            .take(Snapshot { subtree: self.subtree.0, root: self.root.0, name, watched_until, ..Snapshot::default() })
            .await
    }

    /// Lets the session use a watched snapshot (R159). The number 0 stands for the choice of a reader, who causes at most one
    /// snapshot for each promotion.
    pub async fn hold(
        &self,
        cutter: &Cutter,
        number: u32,
        first_after_promotion: u32,
        is_full: bool,
    ) -> Result<Snapshot, Error> {
        let map = cutter.maps.current();
        let mut shared = map.snapshots_for_jobs(self.subtree);
        let snapshot = match number {
            0 => match shared.next_back().filter(|newest| newest.number >= first_after_promotion) {
                Some(newest) => newest.clone(),
                None if first_after_promotion > 0 => self.present(cutter, is_full).await?,
                None => return Err(never_promoted()),
            },
            _ => shared.find(|it| it.number == number).cloned().ok_or_else(super::removed)?,
        };
        let user = SnapshotUser { session: self.client.0, is_reader: number == 0 || self.may_only_read };
        let hold = HoldSnapshot { number: snapshot.number, user: Some(user) };
        match cutter.backends.mons.change_snapshots(MapChange::Hold(hold)).await {
            Err(error) if !error.is_retryable() => Err(super::removed()),
            outcome => outcome.map(|_| snapshot),
        }
    }

    /// Does what has to come before the replacement of the tree. The subtree holds its changes meanwhile (R130).
    pub async fn prepare_replacement(&self, cutter: &Cutter, step: BeforeReplacement) -> Result<(), Error> {
        match step {
            BeforeReplacement::Keep(name) => {
                // An earlier attempt has made its snapshot in vain, because the tree may have changed since.
                let map = cutter.maps.current();
                let is_earlier = |it: &&Snapshot| (it.client_id, it.request) == (self.client.0, self.request);
                let earlier = map.snapshots_of(self.subtree).filter(|it| self.request != 0 && !map.is_locked(it));
                let numbers = Vec::from_iter(earlier.filter(is_earlier).map(|snapshot| snapshot.number));
                if !numbers.is_empty() {
                    let removal = RemoveSnapshots { numbers, ..RemoveSnapshots::default() };
                    cutter.backends.mons.change_snapshots(MapChange::Remove(removal)).await?;
                }
                self.run(cutter, Change::Create(CreateSnapshot { name, ..CreateSnapshot::default() })).await.map(drop)
            }
            BeforeReplacement::Compare(number) => {
                let watched = || {
                    let map = cutter.maps.current();
                    map.watched_snapshots().find(|it| it.number == number && it.subtree == self.subtree.0).cloned()
                };
                // A change leaves no mark for a snapshot that has ended during the check.
                if let Some(snapshot) = watched()
                    && cutter.is_unchanged(&snapshot).await?
                    && watched().is_some()
                {
                    return Ok(());
                }
                Err(Error::explained(Errno::ECANCELED, "the directory has changed since the snapshot".to_owned()))
            }
        }
    }

    /// Makes the change. Returns the snapshot that was made.
    pub async fn run(&self, cutter: &Cutter, change: Change) -> Result<Option<SnapshotInfo>, Error> {
        let mons = &cutter.backends.mons;
        let Self { subtree, client, request, .. } = *self;
        let map = cutter.maps.current();
        // I4: an earlier owner may have done the request.
        let done = map.all_snapshots().find(|it| request != 0 && (it.client_id, it.request) == (client.0, request));
        match change {
            Change::Create(create) => {
                let wanted = Snapshot {
                    subtree: subtree.0,
                    root: self.root.0,
                    name: create.name,
                    holder: if create.is_temporary { client.0 } else { 0 },
                    watched_until: if create.is_watched { i64::MAX } else { 0 },
                    mirror_interval_seconds: create.mirror_interval_seconds,
                    client_id: client.0,
                    request,
                    ..Snapshot::default()
                };
                return Ok(Some(match done {
                    Some(done) => info_of(done),
                    None => {
                        map.check_room_beside_lock(subtree)?;
                        // R107: a client may still have a route from this name to an earlier snapshot.
                        let is_namesake = |it: &Snapshot| it.subtree == subtree.0 && it.name == wanted.name;
                        if !wanted.name.is_empty() && map.all_snapshots().any(is_namesake) {
                            cutter.await_snapshot_servers().await?;
                        }
                        info_of(&cutter.take(wanted).await?)
                    }
                }));
            }
            // The actor asks for these in other ways.
            Change::Index(_) | Change::Present(_) | Change::Hold(_) => {}
            Change::Remove(name) => {
                if done.is_none() {
                    let found = map.find_snapshot(subtree, name.as_bytes()).ok_or_else(|| unknown(name.as_bytes()))?;
                    map.check_not_locked(found)?;
                    let numbers = vec![found.number];
                    let removal = RemoveSnapshots { numbers, client_id: client.0, request, is_expiry: false };
                    mons.change_snapshots(MapChange::Remove(removal)).await?;
                }
                // The snapshot is removed in any case. A rank that stays silent gets the map with its next lease (R13).
                let _ = cutter.await_snapshot_servers().await;
            }
            Change::Schedule(schedule) => {
                let schedule = Some(schedule).filter(|schedule| schedule.every_seconds > 0);
                map.check_schedule_change(subtree, schedule)?;
                let (now, author) = (cutter.clock.wall_nanos(), self.author.clone());
                let command = SetSchedule { subtree: subtree.0, schedule, now, author };
                mons.change_snapshots(MapChange::Schedule(command)).await?;
            }
        }
        Ok(None)
    }
}
