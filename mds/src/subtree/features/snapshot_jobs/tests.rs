//! The decisions about operations on snapshots.

use pando_cluster_map::snapshots::Snapshots;
use pando_proto::Epoch;
use pando_proto::mon::Snapshot;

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
