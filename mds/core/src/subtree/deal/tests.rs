//! The choice for given and for random shapes of trees and loads.

use std::time::Duration;

use pando_proto::{ClientId, Ino};
use proptest::prelude::*;

use super::choice::{choose, divisible};
use super::survey::{Count, Facts, Survey, TIED_PART};

/// Directory `n` has the inode number `n + 1`, and directory 0 is the root.
#[derive(Clone, Debug)]
struct Tree {
    facts: Vec<Facts>,
    places: Vec<(usize, u64, Count)>,
    ties: Vec<([usize; 2], f64)>,
}

fn ino(dir: usize) -> Ino {
    Ino(dir as u64 + 1)
}

impl Tree {
    fn new() -> Self {
        Self { facts: vec![Facts::default()], places: Vec::new(), ties: Vec::new() }
    }

    fn dir(&mut self, parent: usize) -> usize {
        self.facts.push(Facts { parent: ino(parent), age: Duration::from_secs(3600), ..Facts::default() });
        self.facts.len() - 1
    }

    fn busy(&mut self, parent: usize, session: u64, all: f64) -> usize {
        let dir = self.dir(parent);
        self.places.push((dir, session, Count { all, is_cached: false }));
        dir
    }

    fn with_logs(mut self) -> Self {
        self.places.iter_mut().for_each(|(_, _, count)| count.is_cached = true);
        self
    }

    fn survey(&self) -> Survey {
        let places = self.places.iter().map(|(dir, session, count)| (ino(*dir), ClientId(*session), *count));
        let ties = self.ties.iter().map(|(dirs, count)| (dirs.map(ino), *count));
        Survey::new(ino(0), places, ties, |dir| Some(self.facts[dir.0 as usize - 1]))
    }

    fn is_below(&self, mut dir: usize, top: usize) -> bool {
        while dir > top {
            dir = self.facts[dir].parent.0 as usize - 1;
        }
        dir == top
    }

    fn load_of(&self, top: usize) -> f64 {
        self.places.iter().filter(|(dir, ..)| self.is_below(*dir, top)).map(|(.., count)| count.all).sum()
    }

    /// Deals to ranks that have no load yet.
    fn deal(&self, ranks: usize) -> Vec<(usize, Option<usize>)> {
        let survey = self.survey();
        let chosen = choose(&survey, &vec![1.0 / ranks as f64; ranks - 1]);
        chosen.into_iter().map(|(node, share)| (survey.nodes[node].ino.0 as usize - 1, share)).collect()
    }

    fn leaving(&self, ranks: usize) -> Vec<usize> {
        self.deal(ranks).into_iter().filter(|(_, share)| share.is_some()).map(|(dir, _)| dir).collect()
    }

    /// Returns the load of the busiest rank after a deal.
    fn peak(&self, ranks: usize) -> f64 {
        let mut loads = vec![0.0; ranks];
        for (dir, share) in self.deal(ranks) {
            loads[share.map_or(0, |share| share + 1)] += self.load_of(dir);
        }
        loads[0] = self.load_of(0) - loads[1..].iter().sum::<f64>();
        loads.into_iter().fold(0.0, f64::max)
    }
}

/// Returns equal trees at some depth, which `sessions` use in turn.
fn homes(depth: usize, count: u64, sessions: u64) -> Tree {
    let mut tree = Tree::new();
    let parent = (0..depth).fold(0, |parent, _| tree.dir(parent));
    for home in 0..count {
        tree.busy(parent, home % sessions, 100.0);
    }
    tree
}

#[test]
fn equal_trees_are_divided_evenly_at_any_depth_and_in_any_number() {
    for (depth, count) in [(0, 24), (7, 24), (60, 24), (1, 120), (1, 1200)] {
        let tree = homes(depth, count, 24);
        assert_eq!(tree.peak(6), tree.load_of(0) / 6.0, "{count} at depth {depth}");
        assert!(divisible(&tree.survey()) > 0.9);
    }
}

#[test]
fn the_highest_directories_that_fit_are_taken() {
    let mut tree = Tree::new();
    let teams = [0, 1, 2].map(|_| tree.dir(0));
    for session in 0..30 {
        tree.busy(teams[session as usize % 3], session, 100.0);
    }
    let leaving = tree.leaving(3);
    assert!(leaving.len() == 2 && leaving.iter().all(|dir| teams.contains(dir)), "{leaving:?}");
}

#[test]
fn one_of_two_directories_leaves_however_many_ranks_have_room() {
    let survey = homes(1, 2, 2).survey();
    for others in [1, 5, 40] {
        let chosen = choose(&survey, &vec![0.5 / others as f64; others]);
        assert_eq!(chosen.iter().filter(|(_, share)| share.is_some()).count(), 1, "{others}");
    }
}

#[test]
fn one_busy_directory_stays_where_it_is() {
    let mut tree = Tree::new();
    let dir = tree.dir(0);
    tree.places.extend((0..24).map(|session| (dir, session, Count { all: 100.0, is_cached: false })));
    assert_eq!((tree.leaving(6), divisible(&tree.survey())), (vec![], 0.0));
}

#[test]
fn the_trees_of_a_mount_stay_together_but_those_of_a_gateway_do_not() {
    let tree = homes(1, 40, 8).with_logs();
    let dealt = tree.deal(4);
    let user = |dir: usize| tree.places.iter().find(|place| place.0 == dir).unwrap().1;
    assert!(dealt.iter().all(|a| dealt.iter().all(|b| user(a.0) != user(b.0) || a.1 == b.1)), "{dealt:?}");
    assert_eq!(tree.peak(4), 1000.0);
    assert_eq!(homes(1, 40, 1).peak(4), 1000.0);
    assert_eq!(homes(1, 40, 1).with_logs().leaving(4), [0; 0]);
}

#[test]
fn directories_that_renames_tie_together_stay_but_their_neighbours_leave() {
    let mut tree = Tree::new();
    let [from, to, other] = [0, 0, 0].map(|parent| tree.dir(parent));
    for session in 0..12 {
        let pair = [tree.busy(from, session, 30.0), tree.busy(to, session, 30.0)];
        // The last session has not come to its first rename yet.
        tree.ties.extend((session < 11).then_some((pair, 10.0)));
    }
    assert_eq!((tree.leaving(6), divisible(&tree.survey())), (vec![], 0.0));
    for session in 20..32 {
        tree.busy(other, session, 60.0);
    }
    let leaving = tree.leaving(6);
    assert!(leaving.iter().all(|dir| tree.is_below(*dir, other)), "{leaving:?}");
    assert_eq!(tree.peak(6), 720.0);
}

#[test]
fn a_new_directory_leaves_when_it_has_shown_that_it_lasts() {
    let leaves = |seconds: u64, load: f64, is_makers: bool, has_lost_sibling: bool| {
        let mut tree = Tree::new();
        for session in 0..6 {
            let dir = tree.busy(0, session, load);
            let maker = Some(ClientId(if is_makers { session } else { 99 }));
            tree.facts[dir] = Facts { age: Duration::from_secs(seconds), maker, has_lost_sibling, ..tree.facts[dir] };
        }
        !tree.leaving(3).is_empty()
    };
    assert!(leaves(2, 30.0, false, false), "somebody has prepared it for others");
    assert!(!leaves(2, 30.0, true, false) && leaves(25, 30.0, true, false) && leaves(2, 2000.0, true, false));
    assert!(!leaves(25, 30.0, true, true) && !leaves(2, 2000.0, false, true));
    assert!(leaves(70, 30.0, true, true) && leaves(25, 5000.0, true, true));
}

#[test]
fn new_directories_count_as_divisible_soon_until_one_of_them_is_removed() {
    let soon = |count: u64, has_lost_sibling: bool| {
        let mut tree = Tree::new();
        for session in 0..count {
            let dir = tree.dir(0);
            let inner = tree.busy(dir, session, 30.0);
            for dir in [dir, inner] {
                tree.facts[dir] = Facts { age: Duration::from_secs(2), has_lost_sibling, ..tree.facts[dir] };
            }
        }
        tree.survey().on_first_probation()
    };
    assert_eq!([soon(4, false), soon(1, false), soon(4, true)], [0.75, 0.0, 0.0]);
}

#[test]
fn the_tree_of_a_mount_stays_whole_while_most_of_its_calls_pass_its_cache() {
    let mut tree = homes(1, 40, 1);
    tree.places[0].2.is_cached = true;
    assert_eq!(tree.leaving(4), [0; 0]);
}

/// Returns trees from flat to deep, with loads that differ by up to three orders of magnitude.
fn any_tree() -> impl Strategy<Value = Tree> {
    (1..40usize, prop::collection::vec((any::<usize>(), 0.0..3.0f64), 1..150)).prop_map(|(reach, dirs)| {
        let mut tree = Tree::new();
        for (number, (pick, exponent)) in dirs.into_iter().enumerate() {
            let parent = if reach > 30 { pick % (1 + number / 20) } else { number.saturating_sub(pick % reach) };
            tree.busy(parent, number as u64, 10f64.powf(exponent));
        }
        tree
    })
}

proptest! {
    #[test]
    fn no_border_is_inside_another_or_cuts_through_renames_or_short_jobs(
        mut tree in any_tree(),
        ties in prop::collection::vec((any::<[usize; 2]>(), 0.1..50.0f64), 0..6),
        jobs in prop::collection::vec(any::<usize>(), 0..6),
        sessions in 1..200u64,
        has_logs in any::<bool>(),
        ranks in 2..13usize,
    ) {
        let count = tree.facts.len();
        tree.ties = ties.into_iter().map(|(dirs, renames)| (dirs.map(|dir| dir % count), renames)).collect();
        tree.places.iter_mut().for_each(|place| place.1 %= sessions);
        let mut jobs: Vec<usize> = jobs.into_iter().map(|dir| dir % count).filter(|dir| *dir > 0).collect();
        jobs.retain(|job| tree.load_of(*job) < 19_000.0);
        for job in &jobs {
            tree.facts[*job] = Facts { age: Duration::from_secs(1), has_lost_sibling: true, ..tree.facts[*job] };
        }
        let tree = if has_logs { tree.with_logs() } else { tree };
        let dealt = tree.deal(ranks);
        for (at, (dir, _)) in dealt.iter().enumerate() {
            prop_assert!(*dir != 0 && jobs.iter().all(|job| !tree.is_below(*dir, *job)));
            prop_assert!(dealt.iter().enumerate().all(|(other, piece)| other == at || !tree.is_below(*dir, piece.0)));
            let crossing = tree.ties.iter().filter(|([a, b], _)| tree.is_below(*a, *dir) != tree.is_below(*b, *dir));
            prop_assert!(crossing.map(|tie| tie.1).sum::<f64>() <= (tree.load_of(*dir) + 6.0) * TIED_PART);
        }
    }

    #[test]
    fn no_rank_gets_much_more_than_its_share_or_the_busiest_directory(mut tree in any_tree(), ranks in 2..13usize) {
        // The load of an inner directory could only leave together with everything below it.
        let facts = tree.facts.clone();
        tree.places.retain(|(dir, ..)| facts.iter().all(|other| other.parent != ino(*dir)));
        let share = tree.load_of(0) / ranks as f64;
        // A directory of which one session causes 80 % counts as one.
        let largest = tree.places.iter().map(|place| place.2.all).fold(0.0, f64::max) / 0.8;
        prop_assert!(tree.peak(ranks) <= share + largest.max(share / 3.0) * 1.1, "{} of {share}", tree.peak(ranks));
    }
}
