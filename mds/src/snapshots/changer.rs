//! Requests that make or remove a snapshot of a subtree's root, or change its schedule.

use pando_cluster_map::snapshots::check_schedule;
use pando_proto::mds::SnapshotInfo;
use pando_proto::mds::change_snapshot_request::Change;
use pando_proto::mon::change_snapshots_request::Change as MapChange;
use pando_proto::mon::{RemoveSnapshots, SetSchedule, Snapshot};
use pando_proto::snapshots::check_name;
use pando_proto::{ClientId, Error, Ino, Reason, SubtreeId};

use super::{Cutter, unknown};

/// Checks the form of a change, before its directory becomes a subtree.
pub(crate) fn check_change(change: Option<Change>, has_session: bool) -> Result<Change, Error> {
    let invalid = |message: &str| Error::new(Reason::InvalidRequest, message);
    let change = change.ok_or_else(|| invalid("the request names no change"))?;
    match &change {
        Change::Create(create) if create.is_temporary && !has_session => {
            return Err(invalid("a temporary snapshot needs a session"));
        }
        Change::Create(create) if !create.is_temporary || !create.name.is_empty() => check_name(&create.name)?,
        Change::Schedule(schedule) if schedule.every_seconds > 0 => check_schedule(*schedule)?,
        _ => {}
    }
    Ok(change)
}

/// Returns a snapshot as clients see it.
pub(super) fn info_of(snapshot: &Snapshot) -> SnapshotInfo {
    let Snapshot { number, created, expires, holder, .. } = *snapshot;
    SnapshotInfo { number, name: snapshot.name.clone(), created, expires, is_temporary: holder != 0, holding: None }
}

/// One request.
pub(crate) struct Changer {
    pub subtree: SubtreeId,
    pub root: Ino,
    pub client: ClientId,
    /// The number of the request in its session; 0 without one.
    pub request: u64,
}

impl Changer {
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
                    client_id: client.0,
                    request,
                    ..Snapshot::default()
                };
                return Ok(Some(match done {
                    Some(done) => info_of(done),
                    None => info_of(&cutter.take(wanted).await?),
                }));
            }
            Change::Remove(_) if done.is_some() => {}
            Change::Remove(name) => {
                let found = map.find_snapshot(subtree, name.as_bytes()).ok_or_else(|| unknown(name.as_bytes()))?;
                let removal = RemoveSnapshots { numbers: vec![found.number], client_id: client.0, request };
                mons.change_snapshots(MapChange::Remove(removal)).await?;
            }
            Change::Schedule(schedule) => {
                let schedule = Some(schedule).filter(|schedule| schedule.every_seconds > 0);
                mons.change_snapshots(MapChange::Schedule(SetSchedule { subtree: subtree.0, schedule })).await?;
            }
        }
        Ok(None)
    }
}
