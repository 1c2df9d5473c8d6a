//! The counting of a rank, and its reports about a quota (R96, R97).

use pando_cluster_map::ClusterMap;
use pando_mds_core::records::Key;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::ReportSizeRequest;
use pando_proto::mds::operation::Op;
use pando_proto::{Epoch, Errno};
use pando_test_support::wait::wait_until_async;

use crate::harness::*;
use crate::snapshots::{open_large, report, skip_a_moment, update};

fn limit_bytes(map: &mut ClusterMap) {
    update(map);
    let root = map.subtrees.get_mut(&ROOT_SUBTREE).unwrap();
    root.counted_since = Epoch(1);
    root.quota.bytes = 10;
}

/// Waits until the map says whether the limit is reached.
async fn await_report(rank: &TestRank, is_reached: bool) {
    wait_until_async("the rank reports its quota", async || {
        skip_a_moment().await;
        rank.map.borrow().subtrees[&ROOT_SUBTREE].reached.bytes == is_reached
    })
    .await;
}

#[test]
fn r97_a_reached_quota_is_reported_and_deletes_the_data_of_a_refused_size() {
    run(async {
        let world = World { first_change: Some(limit_bytes), ..World::default() };
        let rank = TestRank::start(&world, 1, 64 << 20).await;
        let mut client = rank.connect(1).await;
        let (ino, placement) = open_large(&mut client, "large", 1).await;
        client.call(write_file("small", b"0123456789")).await.unwrap();
        await_report(&rank, true).await;

        world.objects.put(ino, 0, placement.generation, b"data");
        let grown = Op::ReportSize(ReportSizeRequest { handle: 1, report: report(1 << 20, &placement), ino });
        assert_eq!(client.call(grown).await.unwrap_err().errno, Errno::EDQUOT);

        client.call(unlink("small")).await.unwrap();
        await_report(&rank, false).await;
        let is_purged = async || world.records.keys(|key| matches!(key, Key::Purge(_))).is_empty();
        wait_until_async("the purges have ended", is_purged).await;
        assert_eq!(world.objects.object(ino, 0).unwrap_or_default().1, "");
        rank.stop().await;
    });
}
