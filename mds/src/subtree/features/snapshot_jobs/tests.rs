//! The decisions about operations on snapshots.

use pando_cluster_map::snapshots::Snapshots;
use pando_proto::Epoch;
use pando_proto::mds::SnapshotSchedule;
use pando_proto::mon::Snapshot;

use super::ChangeStep::{Make, Nothing, Split};
use super::*;
use crate::subtree::tests::rig::*;

#[test]
fn r108_a_source_is_refused_when_its_snapshot_or_its_loan_has_ended() {
    let snapshot = |number, is_removed| (number, Snapshot { number, is_removed, ..Snapshot::default() });
    let by_number = [snapshot(1, false), snapshot(2, true)].into_iter().collect();
    let mut map = ClusterMap { snapshots: Some(Arc::new(Snapshots { by_number, ..Snapshots::default() })), ..map() };
    map.token_expiry.previous.epoch = Epoch(8);
    let errno = |prepared| check_source(&prepared, &map).err().map(|error| error.errno);
    let stale = Some(Errno::ESTALE);
    assert_eq!([1, 2, 3].map(|number| errno(Prepared::Source(Arc::default(), number))), [None, stale, stale]);
    assert_eq!([7, 8].map(|at| errno(Prepared::Lent(Arc::default(), Epoch(at)))), [Some(Errno::EOPNOTSUPP), None]);
}

#[test]
fn r105_only_a_new_snapshot_or_schedule_makes_a_directory_a_subtree() {
    let schedule = |every_seconds| Change::Schedule(SnapshotSchedule { every_seconds, ..SnapshotSchedule::default() });
    let changes = || [Change::Create(Default::default()), Change::Remove("s".into()), schedule(60), schedule(0)];
    let steps = |dir, is_full| changes().map(|it| ChangeStep::of(it, dir, OWN, &map(), is_full).map_err(|it| it.errno));
    let [create, remove, begin, end] = changes().map(|change| Ok(Make(change)));
    assert_eq!(steps(OWN.root, false)[0], create);
    assert_eq!(steps(OWN.root, true), [Err(Errno::ENOSPC), remove, begin, end]);
    assert_eq!(steps(Ino(9), false), [Ok(Split), Err(Errno::ENOENT), Ok(Split), Ok(Nothing)]);
    assert_eq!(steps(Ino(9), true), [Err(Errno::ENOSPC), Err(Errno::ENOENT), Ok(Split), Ok(Nothing)]);
    assert_eq!([map(), ClusterMap::default()].map(|map| check_supported(&map).is_ok()), [true, false]);
}
