//! Hosts that reserve numbers for the ranks of one process.

use std::collections::BTreeMap;

use super::*;
use crate::FEATURE_LEVEL;
use crate::balancer::assign;

fn reserve(host: &str, count: u32) -> Command {
    Command::ReserveRanks(ReserveRanks { host: host.to_owned(), count })
}

fn without_ranks() -> ClusterMap {
    let mut map = ClusterMap::default();
    step(&mut map, &create(1, 1)).unwrap();
    step(&mut map, &Command::RaiseFeatureLevel(RaiseFeatureLevel { level: FEATURE_LEVEL })).unwrap();
    map
}

fn numbers(map: &ClusterMap, host: &str) -> Vec<u32> {
    map.ranks_of_host(host).map(|(rank, _)| rank.0).collect()
}

fn start_host(map: &mut ClusterMap, host: &str, count: u32, boot: u8) -> Vec<u32> {
    step(map, &reserve(host, count)).unwrap();
    for rank in numbers(map, host) {
        step(map, &register_rank(rank, boot)).unwrap();
    }
    numbers(map, host)
}

fn stop_host(map: &mut ClusterMap, host: &str) {
    for rank in numbers(map, host) {
        let down = rank_down(rank, map.ranks[&Rank(rank)].incarnation);
        step(map, &down).unwrap();
    }
}

#[test]
fn r13_a_host_keeps_its_numbers_and_leaves_no_rank_behind() {
    let mut map = without_ranks();
    assert_eq!(start_host(&mut map, "a", 3, 1), [0, 1, 2]);
    assert!(matches!(step(&mut map, &reserve("a", 1)), Err(CommandError::InUse(_))));
    stop_host(&mut map, "a");
    assert_eq!(map.subtrees[&ROOT_SUBTREE].owner, Rank(2));
    step(&mut map, &reserve("a", 2)).unwrap();
    assert_eq!((map.ranks.len(), map.subtrees[&ROOT_SUBTREE].owner), (3, Rank(0)), "an owner is not removed");
    assert_eq!(start_host(&mut map, "a", 2, 2), [0, 1]);
    assert_eq!((map.ranks.len(), map.subtrees[&ROOT_SUBTREE].owner), (2, Rank(0)));
    step(&mut map, &register_rank(3, 1)).unwrap();
    assert_eq!(start_host(&mut map, "b", 2, 1), [2, 4]);
    assert_eq!(map.ranks[&Rank(2)].incarnation, 4, "the earlier process of this number stays fenced");
    stop_host(&mut map, "a");
    assert_eq!(start_host(&mut map, "a", 3, 3), [0, 1, 5]);
}

#[test]
fn a_reservation_needs_the_feature_a_name_and_free_numbers() {
    let mut map = without_ranks();
    for invalid in [reserve("", 1), reserve("7", 1), reserve("a", 0), reserve("a", 1025), reserve("a", u32::MAX)] {
        assert!(matches!(step(&mut map, &invalid), Err(CommandError::Invalid(_))), "{invalid:?}");
    }
    map.feature_level = 4;
    assert_eq!(map.apply(&reserve("a", 1)), Err(CommandError::Unsupported));
}

#[test]
fn r13_a_failover_prefers_another_host() {
    let mut map = without_ranks();
    let heir = |map: &ClusterMap| assign(map, &BTreeMap::new(), Rank(0))[0].1.0;
    start_host(&mut map, "a", 2, 1);
    assert_eq!((heir(&map), map.standbys_of(Rank(0)).count()), (1, 0));
    step(&mut map, &register_rank(2, 1)).unwrap();
    assert_eq!((heir(&map), map.standbys_of(Rank(0)).count()), (1, 1), "another process at the same address");
    start_host(&mut map, "b", 1, 1);
    assert_eq!(heir(&map), 3);
    step(&mut map, &Command::DrainRank(DrainRank { rank: 3, draining: true })).unwrap();
    assert_eq!(heir(&map), 1);
    let elsewhere = RegisterRank { rank: 4, boot_id: vec![1], address: "other:7100".into() };
    step(&mut map, &Command::RegisterRank(elsewhere)).unwrap();
    assert_eq!(heir(&map), 4);
}

fn any_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        4 => (prop::sample::select(vec!["a", "b"]), 1..4u32).prop_map(|(host, count)| reserve(host, count)),
        3 => (0..5u32, 1..4u8).prop_map(|(rank, boot)| register_rank(rank, boot)),
        8 => (0..5u32).prop_map(|rank| rank_down(rank, 0)),
        1 => (0..5u32).prop_map(|id| Command::RemoveRank(RemoveDaemon { id })),
        4 => subtrees::any_subtree_command(),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn a_reservation_changes_only_the_ranks_of_its_host(commands in prop::collection::vec(any_command(), 0..60)) {
        let mut map = without_ranks();
        for command in commands {
            let command = match command {
                Command::RankDown(RankDown { id, incarnation: 0, .. }) => {
                    rank_down(id, map.ranks.get(&Rank(id)).map_or(0, |info| info.incarnation))
                }
                other => subtrees::aim(&map, other),
            };
            let before = map.clone();
            let result = step(&mut map, &Command::from_bytes(&command.to_bytes()).unwrap());
            prop_assert!(map.subtrees.values().all(|subtree| map.ranks.contains_key(&subtree.owner)));
            if let (Command::ReserveRanks(ReserveRanks { host, count }), Ok(_)) = (&command, result) {
                step(&mut map, &command).unwrap();
                let (old, new) = (numbers(&before, host), numbers(&map, host));
                prop_assert_eq!(new.len(), *count as usize);
                prop_assert!(old.iter().take(new.len()).all(|rank| new.contains(rank)));
                let mut others = before.ranks.iter().filter(|(_, info)| info.host != *host);
                prop_assert!(others.all(|(rank, info)| map.ranks.get(rank) == Some(info)));
            }
        }
        prop_assert_eq!(ClusterMap::from_proto(&map.to_proto()), Ok(map));
    }
}
