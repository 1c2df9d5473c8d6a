//! New owners for the subtrees of a dead rank.

use super::*;

#[test]
fn subtrees_of_a_dead_rank_are_spread_by_load() {
    let demands = [500.0, 240.0, 240.0, 20.0, 300.0, 100.0];
    let world = with_subtrees(3, &demands, |number| if number < 4 { 0 } else { number as u32 - 3 });
    let loads = world.loads();
    let assigned = assign(&world.map, &loads, Rank(0));
    assert_eq!(assigned.len(), 5, "the root too");
    let mut after = [300.0, 100.0];
    for (id, rank) in &assigned {
        after[rank.0 as usize - 1] += world.demand_of(*id);
    }
    assert_eq!(assigned[0], (world.subtree_of(Ino(1000)), Rank(2)), "the hottest first, to the one with room");
    assert!((after[0] / after[1] - 1.0f64).abs() < 0.3, "{after:?}");
    // After an election, the load of the dead rank is unknown.
    let unknown: BTreeMap<_, _> = loads.into_iter().filter(|(rank, _)| *rank != Rank(0)).collect();
    let counts =
        [1, 2].map(|rank| assign(&world.map, &unknown, Rank(0)).iter().filter(|(_, to)| *to == Rank(rank)).count());
    assert_eq!(counts, [2, 3]);
    let none = assign(&world.map, &BTreeMap::new(), Rank(0));
    let counts = [1, 2].map(|rank| none.iter().filter(|(_, to)| *to == Rank(rank)).count());
    assert_eq!(counts, [3, 2]);
}

#[test]
fn assignment_after_a_failure_counts_the_current_subtrees_of_each_rank() {
    let mut world = with_subtrees(3, &[100.0; 12], |number| number as u32 % 3);
    let before = world.loads();
    let moved: Vec<SubtreeId> = world
        .map
        .subtrees
        .iter()
        .filter(|(id, one)| one.owner == Rank(0) && **id != ROOT_SUBTREE)
        .map(|(id, _)| *id)
        .collect();
    assert_eq!(moved.len(), 4);
    moved.into_iter().for_each(|id| world.relocate(id, Rank(2)));
    // No rank has reported the effect of these moves yet.
    let assigned = assign(&world.map, &before, Rank(1));
    assert!(assigned.len() == 4 && assigned.iter().all(|(_, to)| *to == Rank(0)), "{assigned:?}");
}

#[test]
fn ranks_without_subtrees_count_as_idle() {
    let world = with_subtrees(3, &[1.0; 5], |_| 0);
    let mut loads = world.loads();
    loads.get_mut(&Rank(1)).unwrap().busy = 30;
    let assigned = assign(&world.map, &loads, Rank(0));
    assert_eq!([1, 2].map(|rank| assigned.iter().filter(|(_, to)| *to == Rank(rank)).count()), [3, 3]);
}

#[test]
fn subtrees_without_a_report_count_as_average_ones() {
    let world = with_subtrees(3, &[100.0; 12], |number| number as u32 % 3);
    let untold = |load: &mut Load| load.subtrees.retain(|id, _| *id == ROOT_SUBTREE || id.0 % 2 == 0);
    let mut loads = world.loads();
    // The subtrees had just moved to the dead rank. They must not all go to the rank with the least load.
    loads.get_mut(&Rank(1)).unwrap().subtrees.clear();
    let assigned = assign(&world.map, &loads, Rank(1));
    let count = |rank| assigned.iter().filter(|(_, to)| *to == Rank(rank)).count();
    assert_eq!((count(0), count(2)), (2, 2), "{assigned:?}");
    // Other subtrees have just moved to the other ranks.
    loads.values_mut().for_each(untold);
    let assigned = assign(&world.map, &loads, Rank(1));
    let count = |rank| assigned.iter().filter(|(_, to)| *to == Rank(rank)).count();
    assert_eq!((count(0), count(2)), (2, 2), "{assigned:?}");
}

#[test]
fn subtrees_of_a_dead_rank_avoid_draining_ranks_and_follow_pins() {
    let mut world = with_subtrees(3, &[100.0; 4], |_| 0);
    world.apply(Command::DrainRank(DrainRank { rank: 1, draining: true }));
    assert!(assign(&world.map, &world.loads(), Rank(0)).iter().all(|(_, rank)| *rank == Rank(2)));
    world.apply(Command::DrainRank(DrainRank { rank: 1, draining: false }));
    let pinned = world.subtree_of(Ino(1002));
    for rank in [1, 2] {
        world.apply(Command::PinSubtree(PinSubtree { subtree: pinned.0, rank: Some(rank) }));
        assert!(assign(&world.map, &world.loads(), Rank(0)).contains(&(pinned, Rank(rank))));
    }
    let mut alone = with_subtrees(1, &[1.0], |_| 0);
    assert_eq!(assign(&alone.map, &alone.loads(), Rank(0)), []);
    alone.apply(Command::DrainRank(DrainRank { rank: 0, draining: true }));
    assert_eq!(assign(&alone.map, &BTreeMap::new(), Rank(0)), []);
}
