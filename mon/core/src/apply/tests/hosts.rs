//! Hosts as failure domains (R80), and new directories in the place of known ones (R81).

use std::collections::BTreeSet;

use pando_proto::random::splitmix;

use super::*;
use crate::{FEATURE_LEVEL, placement};

const MAX_OSDS: u8 = 9;
const HOSTS: usize = 4;

pub(super) fn registration(disk: u8, boot: u64, host: usize) -> RegisterOsd {
    let Command::RegisterOsd(registration) = register_osd(disk, 0) else { unreachable!() };
    RegisterOsd { boot_id: boot.to_be_bytes().into(), host: format!("host{host}"), ..registration }
}

/// Returns a cluster whose OSDs have come one after the other, on these hosts.
fn on_hosts(hosts: &[usize], size: u32, level: u32) -> ClusterMap {
    let mut map = ClusterMap::default();
    step(&mut map, &create(size, size)).unwrap();
    step(&mut map, &Command::RaiseFeatureLevel(RaiseFeatureLevel { level })).unwrap();
    for (disk, host) in (1..).zip(hosts) {
        step(&mut map, &Command::RegisterOsd(registration(disk, 0, *host))).unwrap();
    }
    map
}

/// Ends one copy. Returns false if none is under way.
pub(super) fn finish_copy(map: &mut ClusterMap, choice: usize) -> bool {
    let served = map.pgs.iter().filter(|(id, _)| map.primary(**id).is_some());
    let joins: Vec<_> =
        served.flat_map(|(id, pg)| pg.joining.iter().map(|osd| confirm(*id, pg.config, *osd))).collect();
    joins.get(choice % joins.len().max(1)).map(|join| step(map, join).unwrap()).is_some()
}

pub(super) fn finish_all_copies(map: &mut ClusterMap) {
    assert!((0..1000).any(|_| !finish_copy(map, 0)), "the moves do not end");
}

pub(super) fn random_event(map: &mut ClusterMap, dice: &mut impl FnMut(usize) -> usize) {
    let (id, osd) = map.osds.iter().nth(dice(map.osds.len())).map(|(id, osd)| (*id, osd.clone())).unwrap();
    let of_host = map.osds.iter().filter(|(_, other)| other.host == osd.host);
    let of_host: Vec<_> = of_host.map(|(id, other)| daemon(id.0, other.incarnation)).collect();
    let state = daemon(id.0, osd.incarnation);
    let commands = match dice(12) {
        0 => vec![Command::RegisterOsd(registration(1 + dice(MAX_OSDS.into()) as u8, map.epoch.0, dice(HOSTS)))],
        1 => vec![Command::OsdDown(state)],
        2 => vec![Command::OsdUp(state)],
        3 => {
            of_host.iter().copied().map(Command::OsdDown).chain(of_host.iter().copied().map(Command::OsdOut)).collect()
        }
        4 => of_host.into_iter().map(Command::OsdUp).collect(),
        5 => vec![Command::DrainOsd(DrainOsd { osd_id: id.0, draining: !osd.draining })],
        6 if map.osds.len() > 3 => vec![Command::RemoveOsd(RemoveDaemon { id: id.0 })],
        _ => {
            for _ in 0..dice(8) {
                finish_copy(map, dice(100));
            }
            Vec::new()
        }
    };
    for command in commands {
        let _ = step(map, &command);
    }
}

#[test]
fn r80_after_any_history_each_group_is_on_as_many_hosts_as_possible() {
    for seed in 0..150 {
        let mut state = seed;
        let mut dice = |count: usize| (splitmix(&mut state) % count as u64) as usize;
        let hosts: Vec<usize> = (0..3 + dice(4)).map(|_| dice(HOSTS)).collect();
        let mut map = on_hosts(&hosts, 2 + dice(2) as u32, FEATURE_LEVEL);
        for _ in 0..dice(60) {
            random_event(&mut map, &mut dice);
        }
        for (&id, osd) in &map.osds.clone() {
            step(&mut map, &Command::OsdOut(daemon(id.0, osd.incarnation))).unwrap();
        }
        finish_all_copies(&mut map);
        let usable = map.osds.values().filter(|osd| osd.up && osd.is_in_service());
        let usable: BTreeSet<_> = usable.map(|osd| &osd.host).collect();
        // A group with a member that is away waits for that member.
        for (id, pg) in map.pgs.iter().filter(|(id, _)| map.pg_state(**id) == PgState::Healthy) {
            let used: BTreeSet<_> = pg.members.iter().map(|osd| &map.osds[osd].host).collect();
            assert!(used.len() == pg.members.len() || usable.is_subset(&used), "seed {seed}: {id} is {pg:?}: {map:?}");
        }
    }
}

#[test]
fn r66_cancelled_moves_leave_all_copies_in_their_places() {
    let mut map = on_hosts(&[0, 1], 2, FEATURE_LEVEL);
    let members = |map: &ClusterMap| map.pgs.values().map(|pg| pg.members.clone()).collect::<Vec<_>>();
    let before = members(&map);
    step(&mut map, &Command::RegisterOsd(registration(3, 0, 2))).unwrap();
    assert!(!placement::optional_moves_to(&map, OsdId(3)).is_empty());
    step(&mut map, &Command::CancelMoves(daemon(3, 1))).unwrap();
    assert!(!finish_copy(&mut map, 0) && members(&map) == before);

    step(&mut map, &Command::DrainOsd(DrainOsd { osd_id: 1, draining: true })).unwrap();
    assert_eq!(placement::optional_moves_to(&map, OsdId(3)), [], "a drain has to go on");
    assert!(finish_copy(&mut map, 0));
}

#[test]
fn r80_the_copies_of_an_earlier_release_spread_after_the_update() {
    let mut map = on_hosts(&[0, 0, 1, 1, 2, 2], 3, 1);
    finish_all_copies(&mut map);
    let before = placement::crowded_hosts(&map);
    assert!(!before.is_empty() && before.values().all(|crowding| crowding.movable == crowding.pgs), "{before:?}");
    step(&mut map, &Command::RaiseFeatureLevel(RaiseFeatureLevel { level: FEATURE_LEVEL })).unwrap();
    finish_all_copies(&mut map);
    assert_eq!(placement::crowded_hosts(&map), [].into());
}

#[test]
fn a_stop_is_judged_by_the_members_that_are_left() {
    let mut map = on_hosts(&[0, 1, 2], 3, FEATURE_LEVEL);
    let failing = |map: &ClusterMap, osds: &[u32]| {
        let effect = placement::stop_effect(map, &osds.iter().copied().map(OsdId).collect());
        (effect.without_writes.len(), effect.without_reads.len())
    };
    assert_eq!([failing(&map, &[1]), failing(&map, &[1, 2]), failing(&map, &[1, 2, 3])], [(0, 0), (12, 0), (12, 12)]);
    step(&mut map, &Command::OsdDown(daemon(1, 1))).unwrap();
    assert_eq!([failing(&map, &[1]), failing(&map, &[2])], [(0, 0), (12, 0)]);
    step(&mut map, &Command::OsdUp(daemon(1, 1))).unwrap();
    assert_eq!(failing(&map, &[2]), (12, 0), "a joiner is no copy yet");
    finish_all_copies(&mut map);
    assert_eq!(failing(&map, &[2]), (0, 0));
    for osd in [1, 2] {
        step(&mut map, &Command::OsdDown(daemon(osd, 1))).unwrap();
    }
    assert_eq!(failing(&map, &[1]), (12, 0), "groups that fail already count too");
}

#[test]
fn r81_a_new_directory_takes_the_places_of_the_one_that_was_there() {
    let at = |disk, data_dir: &str| {
        Command::RegisterOsd(RegisterOsd { data_dir: data_dir.into(), ..registration(disk, 0, 2) })
    };
    for (data_dir, waiting) in [("/disk", 0), ("/other", 12)] {
        let mut map = on_hosts(&[0, 1], 2, FEATURE_LEVEL);
        map.pools.values_mut().for_each(|pool| pool.size = 3);
        step(&mut map, &at(3, "/disk")).unwrap();
        finish_all_copies(&mut map);
        step(&mut map, &Command::OsdDown(daemon(3, 1))).unwrap();
        step(&mut map, &at(4, data_dir)).unwrap();
        finish_all_copies(&mut map);
        assert_eq!(map.pgs.keys().filter(|id| map.pg_state(**id) != PgState::Healthy).count(), waiting);
    }
}
