//! Owners of subtrees when ranks start and stop.

use super::*;

#[test]
fn the_first_rank_gets_the_root_subtree() {
    let mut map = cluster(1, 1);
    step(&mut map, &register_rank(5, 1)).unwrap();
    assert_eq!(held(&map, ROOT), (5, 1));
    step(&mut map, &register_rank(0, 1)).unwrap();
    assert_eq!(held(&map, ROOT), (5, 1));
}

/// R13, I3.
#[test]
fn subtrees_of_a_dead_rank_get_the_named_owner_or_the_least_loaded_one() {
    let mut map = with_ranks(4);
    let ids: Vec<u64> = (0..7).map(|n| split_off(&mut map, ROOT, 50 + n)).collect();
    relocate(&mut map, ids[0], 1);
    relocate(&mut map, ids[1], 1);
    relocate(&mut map, ids[2], 2);
    step(&mut map, &drain(3, true)).unwrap();
    let assignment = |subtree, rank| Assignment { subtree, rank };
    let mut named = RankDown { id: 0, incarnation: 1, assignments: vec![] };
    // These assignments are invalid: a subtree of another rank, a rank that is down, the dead rank itself, and an
    // unknown rank.
    named.assignments = vec![
        assignment(ids[3], 1),
        assignment(ids[0], 2),
        assignment(ids[4], 9),
        assignment(ids[5], 0),
        assignment(777, 1),
    ];
    let epochs: Vec<_> = ids.iter().map(|id| held(&map, *id).1).collect();
    step(&mut map, &Command::RankDown(named)).unwrap();
    let owners: Vec<u32> = std::iter::once(ROOT).chain(ids.clone()).map(|id| held(&map, id).0).collect();
    // The root subtree goes to rank 2, which owns one already. Subtree 3 follows the request, 4 goes to 2, and 5 to 1
    // or 2. The draining rank gets none.
    assert_eq!(owners, [2, 1, 1, 2, 1, 2, 1, 2]);
    for (index, id) in ids.iter().enumerate() {
        assert_eq!(held(&map, *id).1, epochs[index] + u64::from(index > 2), "{id}");
    }
    // The rank returns under the same number, and owns nothing.
    step(&mut map, &up(0, 1)).unwrap();
    assert!(map.subtrees.values().all(|subtree| subtree.owner != Rank(0)));
    // Only the draining rank is left, so it gets the subtrees.
    for rank in [0, 1, 2] {
        step(&mut map, &rank_down(rank, 1)).unwrap();
    }
    assert!(map.subtrees.values().all(|subtree| subtree.owner == Rank(3)));
}

#[test]
fn a_rank_that_starts_gets_all_subtrees_without_an_owner() {
    let mut map = with_ranks(2);
    let child = split_off(&mut map, ROOT, 50);
    step(&mut map, &rank_down(1, 1)).unwrap();
    step(&mut map, &rank_down(0, 1)).unwrap();
    assert_eq!((held(&map, ROOT), held(&map, child)), ((0, 2), (0, 1)), "nobody is there to take them");
    // The same process continues with its subtrees.
    step(&mut map, &up(0, 1)).unwrap();
    assert_eq!((held(&map, ROOT), held(&map, child)), ((0, 2), (0, 1)));
    step(&mut map, &rank_down(0, 1)).unwrap();
    step(&mut map, &up(1, 1)).unwrap();
    assert_eq!((held(&map, ROOT), held(&map, child)), ((1, 3), (1, 2)), "the first that is heard of serves");
    step(&mut map, &rank_down(1, 1)).unwrap();
    step(&mut map, &register_rank(7, 1)).unwrap();
    assert_eq!((held(&map, ROOT), held(&map, child)), ((7, 4), (7, 3)));
}

#[test]
fn a_subtree_remembers_its_failed_owner_until_it_moves() {
    let mut map = with_ranks(2);
    let of_root = |map: &ClusterMap| map.subtrees[&SubtreeId(ROOT)].clone();
    step(&mut map, &rank_down(0, 1)).unwrap();
    assert_eq!((of_root(&map).owner, of_root(&map).taken_from), (Rank(1), Some(Rank(0))));
    // A restart of the new owner does not change that.
    step(&mut map, &register_rank(1, 2)).unwrap();
    assert_eq!(of_root(&map).taken_from, Some(Rank(0)));
    step(&mut map, &rank_down(1, 2)).unwrap();
    step(&mut map, &register_rank(0, 2)).unwrap();
    assert_eq!((of_root(&map).owner, of_root(&map).taken_from), (Rank(0), Some(Rank(1))), "nobody was up meanwhile");
    step(&mut map, &register_rank(1, 3)).unwrap();
    let CommandValue::Move(move_id) = step(&mut map, &start(ROOT, 1)).unwrap().value else { panic!("no move") };
    let epoch = of_root(&map).epoch.0;
    step(&mut map, &commit(ROOT, 0, epoch, move_id)).unwrap();
    assert_eq!((of_root(&map).owner, of_root(&map).taken_from), (Rank(1), None));
}
