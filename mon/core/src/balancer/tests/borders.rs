//! Merges of subtrees whose borders have become costly.

use super::*;

/// Runs rounds in each of which the first two directories have so many renames between them, while there is a border.
fn rename(world: &mut World, renames: usize, rounds: usize) {
    for _ in 0..rounds {
        let pair = [1000, 1001].map(|dir| world.subtree_of(Ino(dir)));
        (0..renames).filter(|_| pair[0] != pair[1]).for_each(|_| world.history.count_transaction(&pair));
        world.step();
    }
}

#[test]
fn subtrees_with_many_renames_between_them_are_merged() {
    let mut world = with_subtrees(3, &[200.0; 3], |number| [1, 2, 2][number]);
    let inner = world.dir(9, Ino(1000), 10.0);
    world.split(world.subtree_of(Ino(1000)), inner, true);
    rename(&mut world, 1, 40);
    rename(&mut world, 0, 40);
    rename(&mut world, 5000, 2);
    rename(&mut world, 0, 40);
    assert_eq!(world.map.subtrees.len(), 5, "neither a few renames nor one burst count");
    rename(&mut world, 5, 12);
    let left: Vec<Ino> = world.map.subtrees.values().map(|subtree| subtree.root).collect();
    assert_eq!(left, [Ino::ROOT, Ino(1002)]);
}

#[test]
fn nothing_is_merged_if_an_administrator_has_made_one_of_the_borders() {
    let mut world = with_dirs(2, &[200.0; 2]);
    world.split(ROOT_SUBTREE, Ino(1000), true);
    world.split(ROOT_SUBTREE, Ino(1001), false);
    rename(&mut world, 50, 20);
    assert_eq!(world.map.subtrees.len(), 3);
}
