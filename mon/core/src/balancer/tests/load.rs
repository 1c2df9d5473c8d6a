//! Moves and deals because of load, and cases in which nothing should happen.

use super::*;

#[test]
fn sixteen_equal_directories_are_spread_over_three_ranks_and_then_rest() {
    // Together they want five times the capacity of one rank.
    for demand in [100.0, 300.0] {
        let mut world = with_dirs(3, &[demand; 16]);
        for _ in 0..6 {
            world.step();
        }
        let mut counts: Vec<f64> = (0..3).map(|rank| world.demand_on(rank) / demand).collect();
        counts.sort_by(f64::total_cmp);
        assert_eq!(counts, [5.0, 5.0, 6.0]);
        world.rest(100);
    }
}

#[test]
fn a_saturated_rank_gets_one_deal_with_a_share_for_each_other_rank() {
    let mut world = with_dirs(6, &[300.0; 24]);
    assert_eq!(world.plan().deals, []);
    let deals = world.plan().deals;
    let shares = (1..6).map(|rank| mon::Share { rank, permille: 167 }).collect();
    assert_eq!(deals, [mon::Deal { subtree: 1, epoch: 1, from: 0, shares, pieces: vec![] }]);
    for _ in 1..world.policy.retry_rounds {
        assert_eq!(world.plan().deals, [], "the owner is still at it");
    }
    assert_eq!(world.plan().deals[0].shares, [mon::Share { rank: 5, permille: 500 }], "nothing may have fit");
    assert!((0..50).all(|_| world.plan().deals.is_empty()), "the owner finds nothing to deal");
    world.deal(&deals[0]);
    assert!((0..6).all(|rank| world.demand_on(rank) == 1200.0));
    world.rest(50);
}

#[test]
fn r56_nothing_is_dealt_before_all_daemons_can_do_that() {
    let mut world = with_dirs(3, &[300.0; 16]);
    world.map.feature_level = 4;
    world.rest(10);
    assert!(world.plan().reason.contains("until all daemons are updated"));
}

#[test]
fn a_rank_that_returns_gets_its_share() {
    for dirs in [15, 60] {
        let mut world = with_dirs(6, &vec![9000.0 / dirs as f64; dirs]);
        world.apply(Command::DrainRank(DrainRank { rank: 5, draining: true }));
        (0..10).for_each(|_| drop(world.step()));
        world.apply(Command::DrainRank(DrainRank { rank: 5, draining: false }));
        (0..10).for_each(|_| drop(world.step()));
        assert!(world.busy().iter().all(|busy| *busy >= 900), "{dirs}: {:?}", world.busy());
    }
}

#[test]
fn a_small_imbalance_has_to_last_longer_than_a_large_one() {
    let rounds = |other: f64| {
        let mut world = with_subtrees(2, &[[100.0; 10], [other / 10.0; 10]].concat(), |number| number as u32 / 10);
        (1..30).find(|_| !world.step().moves.is_empty())
    };
    assert_eq!([0.0, 450.0, 720.0, 950.0].map(rounds), [Some(2), Some(3), Some(7), None]);
}

#[test]
fn a_move_waits_until_the_imbalance_has_cost_as_much_as_the_copy_of_its_cache() {
    let rounds = |cached_inodes: u64| {
        let mut world = with_subtrees(2, &[100.0; 10], |_| 0);
        world.cached_inodes = cached_inodes;
        let is_due = |decision: Decision| {
            assert!(!decision.reason.contains("cannot be divided"), "{decision:?}");
            !decision.moves.is_empty()
        };
        (1..100).find(|_| is_due(world.step()))
    };
    assert_eq!([100, 5000, u64::MAX].map(rounds), [Some(2), Some(12), Some(34)]);
}

#[test]
fn directories_that_are_too_busy_to_move_are_searched_for_smaller_ones() {
    let mut world = with_subtrees(2, &[500.0], |_| 1);
    for large in [1, 2] {
        let parent = world.dir(large, Ino::ROOT, 0.0);
        for number in 0..8 {
            world.dir(10 * large + number, parent, 60.0);
        }
    }
    for _ in 0..40 {
        world.step();
    }
    assert!(world.demand_on(0) <= 800.0, "{:?}", world.busy());
}

#[test]
fn a_new_subtree_is_not_moved_before_its_load_is_reported() {
    let demands = [200.0, 120.0, 600.0, 200.0, 200.0, 120.0, 600.0, 200.0, 200.0, 160.0, 200.0, 200.0];
    let mut world = with_dirs(3, &demands);
    world.lags = true;
    let mut moves = 0;
    for _ in 0..8 {
        moves += world.step().moves.len();
    }
    let most = (0..3).map(|rank| world.demand_on(rank)).fold(0.0, f64::max);
    assert!(most <= 1250.0, "a third is 1000: {most}");
    assert!(moves <= 8, "each goes once: {moves}");
    world.rest(100);
}

#[test]
fn directories_deep_below_the_root_are_found() {
    let mut world = World::new(3);
    let mut at = Ino::ROOT;
    for number in 0..3 {
        at = world.dir(number, at, 0.0);
    }
    for number in 10..26 {
        world.dir(number, at, 200.0);
    }
    for _ in 0..15 {
        world.step();
    }
    let most = (0..3).map(|rank| world.demand_on(rank)).fold(0.0, f64::max);
    assert!(most <= 1200.0, "6 of 16 at most: {most}");
    world.rest(100);
}

#[test]
fn unequal_directories_are_spread_too() {
    let demands = [900.0, 500.0, 400.0, 300.0, 200.0, 200.0, 100.0, 100.0, 50.0, 50.0, 50.0, 50.0, 50.0, 25.0, 25.0];
    let mut world = with_dirs(3, &demands);
    for _ in 0..8 {
        world.step();
    }
    let most = (0..3).map(|rank| world.demand_on(rank)).fold(0.0, f64::max);
    assert!(most <= 1200.0, "a third is 1000, and reports show no more than that: {most}");
    world.rest(100);
}

#[test]
fn nothing_moves_from_ranks_below_saturation() {
    let mut world = with_dirs(3, &[40.0; 16]);
    assert_eq!(world.busy(), [640, 0, 0]);
    world.rest(20);
    assert_eq!(world.plan().reason, "no rank is near saturation");
}

#[test]
fn one_round_of_high_load_causes_no_move() {
    let mut world = with_dirs(3, &[100.0; 16]);
    for round in 0..20 {
        for demand in world.demands.values_mut() {
            *demand = if round % 2 == 0 { 100.0 } else { 10.0 };
        }
        let decision = world.step();
        assert!(decision.moves.is_empty() && decision.deals.is_empty(), "{decision:?}");
    }
}

#[test]
fn nothing_is_split_when_there_are_very_many_subtrees() {
    let mut world = with_dirs(3, &[300.0; 16]);
    let (loads, root) = (world.loads(), world.map.subtrees[&ROOT_SUBTREE].clone());
    let one =
        Subtree { parent: Some(ROOT_SUBTREE), parent_dir: Some(Ino::ROOT), epoch: Epoch(1), ..Subtree::default() };
    for number in 0..most_automatic_subtrees(&world.map) as u64 {
        world.map.subtrees.insert(SubtreeId(100 + number), Subtree { root: Ino(100_000 + number), ..one.clone() });
    }
    for (subtrees, most) in [(world.map.subtrees.clone(), 0), ([(ROOT_SUBTREE, root)].into(), 1)] {
        world.map.subtrees = subtrees;
        world.history = History::default();
        let mut deals = 0;
        for _ in 0..3 {
            deals += plan(&world.map, &loads, &world.policy, &mut world.history).deals.len();
        }
        assert_eq!(deals, most);
    }
}

#[test]
fn a_single_hot_directory_does_not_move_from_rank_to_rank() {
    // The clients saturate every rank that owns the subtree.
    let mut world = with_subtrees(3, &[3000.0, 10.0, 10.0], |_| 0);
    for _ in 0..10 {
        world.step();
    }
    world.rest(50);
    assert!(world.plan().reason.contains("its load cannot be divided"));
    assert_eq!(world.map.subtrees[&world.subtree_of(Ino(1000))].owner, Rank(0));
}

#[test]
fn one_of_two_busy_subtrees_moves() {
    let mut world = with_subtrees(2, &[600.0, 600.0], |_| 0);
    let moves: Vec<_> = (0..4).flat_map(|_| world.step().moves).collect();
    assert_eq!(moves.len(), 1, "{moves:?}");
    assert_eq!((world.demand_on(0), world.demand_on(1)), (600.0, 600.0));
    assert_eq!(moves[0].reason, "it takes 50 % of a rank; mds.0 is at 100 %, mds.1 at 0 %");
    world.rest(50);
}

#[test]
fn a_move_with_a_small_gain_is_not_made() {
    // The loads are 900 and 800. The best move would only reach 850.
    let mut world = with_subtrees(2, &[50.0; 34], |number| u32::from(number >= 18));
    assert_eq!(world.busy(), [900, 800]);
    world.rest(20);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn balanced_load_causes_no_moves_although_reports_are_inexact() {
    for demand in [60.0, 80.0, 400.0] {
        let mut world = with_subtrees(3, &[demand; 36], |number| number as u32 % 3);
        world.noise = 0.1;
        world.rest(200);
    }
}

#[test]
fn a_subtree_that_has_just_moved_does_not_move_again() {
    let mut world = with_subtrees(2, &[500.0, 450.0, 50.0], |_| 0);
    let mut moved: BTreeMap<SubtreeId, u32> = BTreeMap::new();
    for round in 0..60 {
        // The load moves with the first directory, so a move would not help.
        let owner = world.map.subtrees[&world.subtree_of(Ino(1000))].owner;
        let other = if owner == Rank(0) { 1000.0 } else { 100.0 };
        world.demands.insert(Ino(1001), other);
        for one in world.step().moves {
            let last = moved.insert(one.subtree, round);
            assert!(
                last.is_none_or(|last| u64::from(round - last) > world.policy.cool_down_rounds),
                "{one:?} {round} {last:?}"
            );
        }
    }
}

#[test]
fn nothing_moves_while_the_reports_do_not_show_the_last_moves() {
    let mut world = with_subtrees(2, &[300.0; 6], |_| 0);
    world.policy.settle_rounds = 3;
    let rounds: Vec<usize> = (0..12).map(|_| world.step().moves.len()).collect();
    let moved: Vec<usize> = (0..12).filter(|round| rounds[*round] > 0).collect();
    assert!(moved.windows(2).all(|pair| pair[1] - pair[0] > 3), "{rounds:?}");
}

#[test]
fn a_moving_subtree_counts_at_its_destination() {
    let mut world = with_subtrees(2, &[400.0; 4], |_| 0);
    world.policy.settle_rounds = 0;
    world.step();
    let on_its_way = world.subtree_of(Ino(1000));
    world.apply(Command::StartMove(StartMove { subtree: on_its_way.0, to: 1, to_merge: false }));
    // Otherwise nothing more is planned before the move has ended.
    world.policy.confirm_rounds = 0;
    let decision = world.plan();
    assert!(decision.moves.iter().all(|one| one.subtree != on_its_way), "{decision:?}");
    assert_eq!(decision.moves.len(), 1, "two of four are enough: {decision:?}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, ..ProptestConfig::default() })]

    /// For all loads, the balancer comes to rest. Then no rank is saturated while another one has much capacity left,
    /// unless a single directory is the reason.
    #[test]
    #[ignore = "slow: .ci/run runs it"]
    fn random_loads_lead_to_a_stable_distribution(
        ranks in 2..6u32,
        demands in prop::collection::vec(1.0..600.0f64, 1..24),
        noise in prop_oneof![Just(0.0), Just(0.05)],
        split_before in any::<bool>(),
        cached_inodes in 0..300u64,
    ) {
        let mut world = if split_before {
            with_subtrees(ranks, &demands, |number| number as u32 % ranks)
        } else {
            with_dirs(ranks, &demands)
        };
        (world.noise, world.cached_inodes) = (noise, cached_inodes);
        let (mut moves, mut late) = (0, 0);
        for round in 0..120 {
            let decision = world.step();
            moves += decision.moves.len();
            if round >= 40 {
                late += decision.moves.len() + decision.deals.len();
            }
        }
        // Errors in the reports may delay an improvement, and must not cause moves back and forth.
        let most_late = if noise == 0.0 { 0 } else { 6 };
        prop_assert!(late <= most_late, "still restless after 40 rounds: {late}, {:?}", world.busy());
        prop_assert!(moves <= 2 * demands.len() + 2, "{moves} moves of {} directories", demands.len());
        world.noise = 0.0;
        let wanted: Vec<f64> = (0..ranks).map(|rank| world.demand_on(rank)).collect();
        let most = wanted.iter().copied().fold(0.0, f64::max);
        let least = wanted.iter().copied().fold(f64::MAX, f64::min);
        let biggest = demands.iter().copied().fold(0.0, f64::max);
        // A rank reports 1000 at most, even if the clients want more.
        if most > 750.0 && least < 700.0 {
            prop_assert!(most.min(1000.0) - least <= biggest.max(400.0) + 150.0, "{wanted:?}, biggest {biggest}");
        }
    }
}
