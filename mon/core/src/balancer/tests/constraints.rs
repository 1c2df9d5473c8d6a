//! Constraints of the administrator: pins, draining, spreads, and a balancer that is off.

use super::*;

#[test]
fn pinned_subtrees_move_to_their_rank_and_stay_there() {
    let mut world = with_subtrees(3, &[400.0; 6], |_| 0);
    let pinned = world.subtree_of(Ino(1000));
    world.apply(Command::PinSubtree(PinSubtree { subtree: pinned.0, rank: Some(2) }));
    let first = world.step();
    assert_eq!(first.moves.len(), 1);
    assert_eq!((first.moves[0].subtree, first.moves[0].to, first.moves[0].cause), (pinned, Rank(2), Cause::Pin));
    for _ in 0..20 {
        assert!(world.step().moves.iter().all(|one| one.subtree != pinned));
    }
    assert_eq!(world.map.subtrees[&pinned].owner, Rank(2));
    // A pin also applies to the subtrees below.
    let below = world.dir(50, Ino(1000), 10.0);
    let below = world.split(pinned, below, false);
    world.relocate(below, Rank(1));
    let decision = world.step();
    assert!(decision.moves.iter().any(|one| (one.subtree, one.to) == (below, Rank(2))), "{decision:?}");
    // A rank that is down cannot get the subtree.
    world.apply(Command::PinSubtree(PinSubtree { subtree: pinned.0, rank: Some(1) }));
    world.apply(Command::RankDown(RankDown { id: 1, incarnation: 1, assignments: vec![] }));
    let decision = world.step();
    assert!(decision.moves.iter().all(|one| one.cause != Cause::Pin), "{decision:?}");
    assert!(decision.reason.contains("pinned to a rank that is down"), "{}", decision.reason);
}

/// The nearest pin counts, so that contradicting pins cannot move a subtree back and forth.
#[test]
fn the_nearest_pin_applies_and_subtrees_stay_there() {
    let mut world = with_subtrees(3, &[10.0; 3], |_| 0);
    let above = world.subtree_of(Ino(1000));
    let dir = world.dir(50, Ino(1000), 10.0);
    let below = world.split(above, dir, false);
    let dir = world.dir(51, dir, 10.0);
    let lowest = world.split(below, dir, false);
    for (subtree, rank) in [(ROOT_SUBTREE, 2), (above, 1), (below, 2), (lowest, 1)] {
        world.apply(Command::PinSubtree(PinSubtree { subtree: subtree.0, rank: Some(rank) }));
    }
    for _ in 0..5 {
        world.step();
    }
    let owner = |world: &World, id: SubtreeId| world.map.subtrees[&id].owner;
    assert_eq!([ROOT_SUBTREE, above, below, lowest].map(|id| owner(&world, id)), [2, 1, 2, 1].map(Rank));
    world.rest(20);
}

#[test]
fn a_pinned_subtree_is_not_split() {
    let mut world = with_dirs(3, &[300.0; 16]);
    world.apply(Command::PinSubtree(PinSubtree { subtree: ROOT_SUBTREE.0, rank: Some(0) }));
    world.rest(20);
}

#[test]
fn a_draining_rank_is_emptied_in_every_mode_and_stays_empty() {
    for mode in [Mode::Off, Mode::Manual, Mode::Auto] {
        let mut world = with_subtrees(3, &[50.0; 9], |_| 0);
        world.policy.mode = mode;
        world.apply(Command::DrainRank(DrainRank { rank: 0, draining: true }));
        let decision = world.step();
        assert_eq!(decision.moves.len(), 10, "the root too");
        assert!(decision.moves.iter().all(|one| one.cause == Cause::Drain));
        let counts = [1, 2].map(|rank| world.map.subtrees.values().filter(|one| one.owner == Rank(rank)).count());
        assert_eq!(counts, [5, 5]);
        world.rest(10);
    }
    let mut world = with_subtrees(2, &[900.0; 2], |_| 1);
    world.apply(Command::DrainRank(DrainRank { rank: 1, draining: true }));
    world.apply(Command::DrainRank(DrainRank { rank: 0, draining: true }));
    let decision = world.step();
    assert!(decision.moves.is_empty() && decision.reason.contains("no other rank"), "{decision:?}");
    world.apply(Command::DrainRank(DrainRank { rank: 0, draining: false }));
    world.step();
    assert_eq!(world.demand_on(1), 0.0);
    world.rest(20);
}

#[test]
fn spread_directories_are_distributed_with_and_without_load() {
    for demand in [0.0, 10.0] {
        let mut world = with_subtrees(3, &[demand; 40], |_| 0);
        world.policy.idle_rounds = 5;
        world.apply(Command::SpreadSubtree(SpreadSubtree { subtree: ROOT_SUBTREE.0, spread: true }));
        world.step();
        let dealt = |world: &World| {
            [0, 1, 2].map(|rank| world.map.children(ROOT_SUBTREE).filter(|(_, one)| one.owner == Rank(rank)).count())
        };
        let mut counts = dealt(&world);
        counts.sort_unstable();
        assert_eq!(counts, [13, 13, 14]);
        world.rest(20);
        assert_eq!(world.map.subtrees.len(), 41, "none goes back for being idle");
        // A directory that is created later is split off too.
        let dir = world.dir(40, Ino::ROOT, demand);
        world.split(ROOT_SUBTREE, dir, true);
        world.step();
        assert_eq!(dealt(&world).iter().max(), Some(&14));
        // One rank is removed, and another one is added.
        world.apply(Command::DrainRank(DrainRank { rank: 1, draining: true }));
        world.step();
        world.step();
        assert_eq!(dealt(&world)[1], 0);
        world.apply(Command::DrainRank(DrainRank { rank: 1, draining: false }));
        world.step();
        assert_eq!(dealt(&world).iter().max(), Some(&14));
    }
}

fn spread_over_two_ranks() -> World {
    let mut world = with_subtrees(2, &[0.0; 8], |number| number as u32 % 2);
    world.apply(Command::SpreadSubtree(SpreadSubtree { subtree: ROOT_SUBTREE.0, spread: true }));
    world.rest(3);
    world
}

#[test]
fn load_moves_the_children_of_a_spread_directory_for_good() {
    let mut world = spread_over_two_ranks();
    world.demands.extend([1001, 1003, 1005, 1007].map(|dir| (Ino(dir), 300.0)));
    (0..6).for_each(|_| drop(world.step()));
    assert_eq!(world.busy(), [600, 600]);
    world.rest(100);
}

#[test]
fn r21_a_child_that_was_fetched_for_its_removal_is_not_spread_again() {
    let mut world = spread_over_two_ranks();
    let fetched = [1001, 1003, 1005].map(|dir| world.subtree_of(Ino(dir)));
    fetched.iter().for_each(|id| world.relocate(*id, Rank(0)));
    (0..50).for_each(|_| drop(world.step()));
    assert!(fetched.iter().all(|id| world.map.subtrees[id].owner == Rank(0)));
}

#[test]
fn idle_subtrees_are_merged_when_their_parent_is_not_spread_any_more() {
    let mut world = with_subtrees(2, &[0.0; 6], |number| number as u32 % 2);
    world.policy.idle_rounds = 5;
    world.apply(Command::SpreadSubtree(SpreadSubtree { subtree: ROOT_SUBTREE.0, spread: true }));
    world.rest(40);
    assert_eq!(world.map.subtrees.len(), 7);
    world.apply(Command::SpreadSubtree(SpreadSubtree { subtree: ROOT_SUBTREE.0, spread: false }));
    for _ in 0..60 {
        world.step();
    }
    assert_eq!(world.map.subtrees.len(), 1, "{:?}", world.map.subtrees);
}

#[test]
fn r74_an_idle_subtree_with_a_right_is_not_merged() {
    let mut world = with_subtrees(1, &[0.0; 2], |_| 0);
    let fixed = world.subtree_of(Ino(1001));
    world.map.feature_level = crate::FEATURE_LEVEL;
    let rights = vec![pando_proto::rights::Right::Read.to(fixed)];
    world.apply(Command::AddUser(pando_proto::mon::User { rights, ..pando_proto::mon::User::client("ci") }));
    for _ in 0..40 {
        world.step();
    }
    assert_eq!(world.map.subtrees.keys().collect::<Vec<_>>(), [&ROOT_SUBTREE, &fixed]);
    let merge = Command::MergeSubtree(MergeSubtree { child: fixed.0, ..MergeSubtree::default() });
    assert!(matches!(world.map.apply(&merge), Err(CommandError::InUse(_))));
}

#[test]
fn mode_off_plans_nothing_and_mode_manual_only_records() {
    let mut world = with_subtrees(2, &[600.0, 600.0], |_| 0);
    world.policy.mode = Mode::Off;
    world.rest(5);
    assert_eq!(world.plan().reason, "the balancer is off (balancer_mode 0)");
    world.policy.mode = Mode::Manual;
    world.step();
    let (first, second) = (world.step(), world.step());
    assert_eq!(first.moves.len(), 1);
    assert!(first.reason.ends_with("(balancer_mode 1: not done)"), "{}", first.reason);
    assert!(second.is_like(&first), "{first:?} {second:?}");
    assert_eq!(world.demand_on(0), 1200.0);
    // Deals are only recorded too.
    let mut world = with_dirs(2, &[600.0, 600.0]);
    world.policy.mode = Mode::Manual;
    world.step();
    let (first, second) = (world.step(), world.step());
    assert!(!first.deals.is_empty() && second.is_like(&first), "{first:?} {second:?}");
}

#[test]
fn idle_automatic_subtrees_are_merged_one_at_a_time() {
    let mut world = with_subtrees(2, &[1.0; 4], |_| 0);
    let wanted = world.dir(9, Ino::ROOT, 1.0);
    let wanted = world.split(ROOT_SUBTREE, wanted, false);
    let far = world.subtree_of(Ino(1003));
    world.relocate(far, Rank(1));
    world.rest(20);
    assert_eq!(world.map.subtrees.len(), 6, "all have load");
    world.demands.values_mut().for_each(|demand| *demand = 0.0);
    for _ in 0..40 {
        let before = world.map.subtrees.len();
        world.step();
        assert!(before - world.map.subtrees.len() <= 1);
    }
    let left: Vec<SubtreeId> = world.map.subtrees.keys().copied().collect();
    assert_eq!(left, [ROOT_SUBTREE, wanted], "what a person split off stays");
}
