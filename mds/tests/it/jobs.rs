//! The status of background jobs in the reports of a rank.

use pando_proto::Rank;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mon::TrashHistory;
use pando_test_support::wait::wait_until_async;

use crate::harness::{TestRank, World, mkdir, run};

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_sweep_reports_its_error_and_its_whole_pass_while_the_rank_owns_the_root() {
    run(async {
        let world = World::default();
        let rank = TestRank::start(&world, 1, 1 << 20).await;
        rank.connect(1).await.call(mkdir("opened")).await.unwrap();
        let sweep = || rank.loads.report().jobs.into_iter().find(|job| job.name == "trash_sweep");
        assert_eq!(sweep(), None, "the cluster has no trash");

        world.records.fail_reads(usize::MAX);
        rank.change_map(|map| map.trash = Some(TrashHistory::default()));
        wait_until_async("a pass fails", async || sweep().is_some_and(|job| job.last_error_at != 0)).await;
        assert_eq!(sweep().unwrap().last_pass_at, 0);

        // The change of the trashes ends the rest.
        world.records.fail_reads(0);
        rank.change_map(|map| map.trash = Some(TrashHistory { dropped_until: 1, ..TrashHistory::default() }));
        wait_until_async("a pass is whole", async || sweep().unwrap().last_pass_at != 0).await;
        assert!(sweep().unwrap().last_error.contains("the placement group did not answer"));

        rank.change_map(|map| map.subtrees.get_mut(&ROOT_SUBTREE).unwrap().owner = Rank(1));
        wait_until_async("the former owner reports no sweep", async || sweep().is_none()).await;
        rank.stop().await;
    });
}
