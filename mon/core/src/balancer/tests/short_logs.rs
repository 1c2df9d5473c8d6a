//! The ranks that ask for short logs.

use super::*;

/// Returns the ranks that ask for short logs, if the first ranks have reported these loads.
fn asking(world: &World, busy: &[u32]) -> Vec<u32> {
    asking_with(world, busy, 0.9, 0.0)
}

fn asking_with(world: &World, busy: &[u32], divisible: f64, divisible_soon: f64) -> Vec<u32> {
    let load = SubtreeLoad { ops: 100.0, divisible, divisible_soon, ..SubtreeLoad::default() };
    let subtrees = BTreeMap::from([(ROOT_SUBTREE, load)]);
    let loads: Vec<Load> =
        busy.iter().map(|busy| Load { busy: *busy, ops: 100.0, subtrees: subtrees.clone() }).collect();
    let asks = |rank: &Rank| {
        wants_short_logs(&world.map, &world.policy, &world.history, *rank, |rank| loads.get(rank.0 as usize))
    };
    world.map.ranks.keys().copied().filter(asks).map(|rank| rank.0).collect()
}

#[test]
fn r71_a_saturated_rank_asks_only_while_another_one_has_room() {
    let world = World::new(3);
    assert_eq!(asking(&world, &[1000, 900, 100]), [0, 1]);
    assert_eq!(asking(&world, &[1000, 750, 600]), [0]);
    assert_eq!(asking(&world, &[1000, 900, 800]), [0; 0], "no move would help");
    assert_eq!(asking(&world, &[600, 0, 0]), [0; 0], "no rank is saturated");
    assert_eq!(asking(&world, &[1000]), [0; 0], "the load of the others is unknown");
    assert_eq!(asking_with(&world, &[1000, 0, 0], 0.0, 0.0), [0; 0], "the load is in one directory");
    assert_eq!(asking_with(&world, &[1000, 0, 0], 0.0, 0.9), [0], "its new directories will soon be dealt");
    assert_eq!(asking(&World::new(1), &[1000]), [0; 0]);
}

#[test]
fn r71_a_rank_asks_only_if_its_subtrees_may_move() {
    let mut world = World::new(2);
    world.policy.mode = Mode::Manual;
    assert_eq!(asking(&world, &[1000, 0]), [0]);
    world.policy.mode = Mode::Off;
    assert_eq!(asking(&world, &[1000, 0]), [0; 0]);

    world.map.ranks.get_mut(&Rank(1)).unwrap().draining = true;
    assert_eq!(asking(&world, &[1000, 1000]), [1], "a drain needs neither the balancer nor room");
    world.policy.mode = Mode::Auto;
    assert_eq!(asking(&world, &[1000, 0]), [0; 0], "a drained rank takes no subtrees");
    world.map.ranks.get_mut(&Rank(0)).unwrap().up = false;
    assert_eq!(asking(&world, &[0, 1000]), [0; 0]);
}

#[test]
fn r71_a_rank_stops_asking_when_the_balancer_finds_no_relief() {
    let mut world = with_dirs(2, &[300.0; 8]);
    world.apply(Command::PinSubtree(PinSubtree { subtree: ROOT_SUBTREE.0, rank: Some(0) }));
    world.rest(3);
    assert_eq!(asking(&world, &[1000, 0]), [0; 0]);
    world.apply(Command::PinSubtree(PinSubtree { subtree: ROOT_SUBTREE.0, rank: None }));
    world.plan();
    assert_eq!(asking(&world, &[1000, 0]), [0]);
}
