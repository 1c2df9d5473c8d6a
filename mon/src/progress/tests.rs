use std::ops::Range;

use pando_cluster_map::{Osd, Pg, Pool, RankInfo, Subtree};
use pando_proto::ids::{DATA_POOL, ROOT_SUBTREE};
use pando_proto::{ClientId, PgId};

use super::*;

const PG: PgId = PgId { pool: DATA_POOL, index: 0 };

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Three OSDs with one placement group of three replicas, and two ranks. Rank 0 owns the root.
fn cluster() -> ClusterMap {
    let mut map = ClusterMap::default();
    map.osds.extend((1..=3).map(|id| (OsdId(id), Osd { up: true, ..Osd::default() })));
    map.pools.insert(DATA_POOL, Pool { size: 3, min_size: 2, pg_count: 1, ..Pool::default() });
    map.pgs.insert(PG, Pg { config: 1, members: (1..=3).map(OsdId).collect(), ..Pg::default() });
    map.ranks.extend((0..2).map(|id| (Rank(id), RankInfo { up: true, ..RankInfo::default() })));
    map.subtrees.insert(ROOT_SUBTREE, Subtree::default());
    map
}

/// The three OSDs report these waits of their disks. Returns the OSDs that get no lease.
fn beat(progress: &mut Progress, map: &ClusterMap, now: u64, waits: [u64; 3]) -> Vec<u32> {
    for (osd, wait) in (1..).zip(waits) {
        progress.report(Reporter::Osd(OsdId(osd)), &[Awaited::Disk.to_proto(seconds(wait))], seconds(now));
    }
    (1..=3)
        .filter(|osd| progress.withholds_lease(Daemon::Osd(OsdId(*osd)), Duration::ZERO, seconds(now), map))
        .collect()
}

#[test]
fn r59_a_hanging_disk_loses_its_lease_and_a_slow_one_does_not() {
    let mut progress = Progress::default();
    let map = cluster();
    assert_eq!(beat(&mut progress, &map, 100, [7, 0, 0]), [0; 0]);
    assert_eq!(beat(&mut progress, &map, 101, [8, 0, 0]), [1]);
    assert_eq!(beat(&mut progress, &map, 102, [9, 5, 5]), [1], "the decision stands");
}

#[test]
fn r59_no_osd_loses_its_lease_if_the_others_cannot_go_on() {
    let mut progress = Progress::default();
    let map = cluster();
    assert_eq!(beat(&mut progress, &map, 100, [30, 30, 30]), [0; 0], "overload");
    assert_eq!(beat(&mut progress, &map, 101, [30, 3, 0]), [0; 0], "one working copy is too few");
}

#[test]
fn r59_each_stall_doubles_the_time_until_the_osd_returns() {
    let mut progress = Progress::default();
    let map = cluster();
    let mut now = 100;
    for probation in [5, 10, 20] {
        assert_eq!(beat(&mut progress, &map, now, [8, 0, 0]), [1]);
        assert_eq!(beat(&mut progress, &map, now + probation - 1, [0, 0, 0]), [1]);
        assert_eq!(beat(&mut progress, &map, now + probation, [0, 0, 0]), [0; 0]);
        now += 100;
    }
}

#[test]
fn r59_an_osd_on_probation_returns_at_once_if_it_is_needed() {
    let mut progress = Progress::default();
    let mut map = cluster();
    assert_eq!(beat(&mut progress, &map, 100, [8, 0, 0]), [1]);
    map.pgs.insert(PG, Pg { config: 3, members: vec![OsdId(3)], absent: vec![OsdId(1), OsdId(2)], ..Pg::default() });
    assert_eq!(beat(&mut progress, &map, 101, [0, 0, 0]), [0; 0]);
}

/// A client waits for the root from the first to the last of these seconds. Returns the first one in which the rank gets
/// no lease.
fn first_refusal(progress: &mut Progress, map: &ClusterMap, rank: u32, silence: u64, times: Range<u64>) -> Option<u64> {
    times.into_iter().find(|now| {
        let wait = Awaited::Subtree(ROOT_SUBTREE).to_proto(seconds(now - 100));
        progress.expire(seconds(*now));
        progress.report(Reporter::Client(ClientId(9)), &[wait], seconds(*now));
        progress.withholds_lease(Daemon::Rank(Rank(rank)), seconds(silence), seconds(*now), map)
    })
}

#[test]
fn r59_a_rank_loses_its_lease_only_if_clients_wait_and_none_reaches_it() {
    let mut map = cluster();
    let refusal =
        |map: &ClusterMap, rank, silence| first_refusal(&mut Progress::default(), map, rank, silence, 101..130);
    assert!(!Progress::default().withholds_lease(Daemon::Rank(Rank(0)), seconds(50), seconds(100), &map), "idle");
    assert_eq!(refusal(&map, 0, 1), None, "other clients reach the rank");
    assert_eq!(refusal(&map, 1, 50), None, "the client waits for another rank");
    assert_eq!(refusal(&map, 0, 50), Some(108));
    map.ranks.extend((0..2).map(|id| (Rank(id), RankInfo { up: true, host: "a".into(), ..RankInfo::default() })));
    assert_eq!(refusal(&map, 0, 50), None, "a rank of the same process is no standby");
    map.ranks.remove(&Rank(1));
    assert_eq!(refusal(&map, 0, 50), None, "the last rank stays");
}

#[test]
fn r59_a_new_owner_is_not_blamed_for_the_wait_before_it() {
    let mut progress = Progress::default();
    let mut map = cluster();
    map.ranks.insert(Rank(2), RankInfo { up: true, ..RankInfo::default() });
    assert_eq!(first_refusal(&mut progress, &map, 0, 50, 101..130), Some(108));
    map.subtrees.insert(ROOT_SUBTREE, Subtree { owner: Rank(1), ..Subtree::default() });
    assert_eq!(first_refusal(&mut progress, &map, 1, 50, 110..130), Some(117));
}
