//! Disks that hold only metadata, or only data (R143).

use std::collections::BTreeSet;

use pando_proto::mon::Holds::{self, All, Data, Metadata};
use pando_proto::mon::Stores;
use pando_proto::random::splitmix;

use super::hosts::{finish_all_copies, finish_copy, random_event, registration};
use super::*;
use crate::{FEATURE_LEVEL, Mon, PoolKind, placement};

/// The OSDs 1 to 3 are SSDs, and 4 to 6 hard disks. OSD N is on host N modulo 3.
const MIXED: [Holds; 6] = [Metadata, Metadata, Metadata, Data, Data, Data];

fn disk(number: u8, holds: Holds) -> RegisterOsd {
    RegisterOsd { holds: holds.into(), ..registration(number, 0, usize::from(number) % 3) }
}

fn with_pools(size: u32, [metadata, data]: [u32; 2], disks: Vec<RegisterOsd>) -> ClusterMap {
    let Command::CreateCluster(mut creation) = create(disks.len() as u32, size) else { unreachable!() };
    creation.metadata = Some(PoolSpec::new(size, metadata));
    creation.data = Some(PoolSpec::new(size, data));
    let mut map = ClusterMap { feature_level: FEATURE_LEVEL, ..ClusterMap::default() };
    step(&mut map, &Command::CreateCluster(creation)).unwrap();
    for disk in disks {
        step(&mut map, &Command::RegisterOsd(disk)).unwrap();
    }
    map
}

fn with_disks(kinds: &[Holds]) -> ClusterMap {
    with_pools(3, [4, 8], (1..).zip(kinds).map(|(number, holds)| disk(number, *holds)).collect())
}

fn set(osds: impl IntoIterator<Item = u32>, holds: Holds) -> Command {
    Command::SetOsds(SetOsds { osd_ids: osds.into_iter().collect(), holds: holds.into() })
}

fn misplaced(map: &ClusterMap) -> [usize; 2] {
    PoolKind::ON_DISKS.map(|kind| placement::misplacement(map, kind).count())
}

fn hosts<'m>(map: &'m ClusterMap, pg: &Pg) -> BTreeSet<&'m str> {
    pg.members.iter().map(|osd| map.osds[osd].host.as_str()).collect()
}

fn is_whole(map: &ClusterMap) -> bool {
    map.pgs.values().all(|pg| hosts(map, pg).len() == 3)
}

fn copies(map: &ClusterMap) -> BTreeSet<(PgId, OsdId)> {
    map.pgs.iter().flat_map(|(id, pg)| pg.members.iter().map(|osd| (*id, *osd))).collect()
}

/// Returns three hosts with two small and four large disks each.
fn large_hosts(small: Holds, large: Holds) -> ClusterMap {
    let sized = |number| match number {
        1..=6 => disk(number, small),
        _ => RegisterOsd { total_bytes: 10 << 30, ..disk(number, large) },
    };
    with_pools(3, [16, 48], (1..=18).map(sized).collect())
}

fn assert_apart_and_even(map: &ClusterMap) {
    assert!(is_whole(map) && misplaced(map) == [0, 0]);
    let counts: Vec<usize> = map.osds.keys().map(|osd| map.pgs_of_osd(*osd).len()).collect();
    assert_eq!(counts, [vec![8; 6], vec![12; 12]].concat());
}

#[test]
fn r143_each_pool_fills_its_own_disks_evenly() {
    let mut map = large_hosts(Metadata, Data);
    finish_all_copies(&mut map);
    assert_apart_and_even(&map);
    assert_eq!((map.suitable_pg_count(), map.due_growth()), (12 * 16, None));
    assert!(map.has_choice_of_disks() && !with_disks(&MIXED).has_choice_of_disks());
}

#[test]
fn r143_a_change_to_both_kinds_keeps_all_hosts_and_moves_no_copy_twice() {
    for seed in 0..6 {
        let mut dice = seed;
        let mut map = large_hosts(All, All);
        finish_all_copies(&mut map);
        let first = copies(&map);
        let mut arrived = BTreeSet::new();
        let mut commands = [set(1..=6, Metadata), set(7..=18, Data)];
        commands.rotate_left(seed as usize % 2);
        for (command, most) in commands.iter().zip([seed * 10, 1000]) {
            step(&mut map, command).unwrap();
            for _ in 0..most {
                if !finish_copy(&mut map, splitmix(&mut dice) as usize) {
                    break;
                }
                assert!(is_whole(&map), "seed {seed}");
                arrived.extend(&copies(&map) - &first);
            }
        }
        assert_apart_and_even(&map);
        assert_eq!(arrived, &copies(&map) - &first, "seed {seed}");
    }
}

#[test]
fn r143_the_forecast_has_the_copies_that_move() {
    let mut map = large_hosts(All, All);
    finish_all_copies(&mut map);
    let first = copies(&map);
    step(&mut map, &set(7..=18, Data)).unwrap();
    let coming = |map: &ClusterMap| placement::arrivals(map).values().map(|counts| counts.coming).sum::<u64>();
    let forecast = coming(&map);
    let mut rebooting = map.clone();
    step(&mut rebooting, &Command::OsdDown(daemon(9, 1))).unwrap();
    assert_eq!(coming(&rebooting), forecast);
    let remaining = placement::remaining_moves(&map);
    finish_all_copies(&mut map);
    assert_eq!([forecast as usize, remaining], [(&copies(&map) - &first).len(); 2]);
}

#[test]
fn r143_a_copy_does_not_go_on_to_a_disk_that_has_changed_its_kind() {
    let mut map = with_disks(&MIXED);
    step(&mut map, &Command::RegisterOsd(disk(7, All))).unwrap();
    let has_data = |map: &ClusterMap| map.pgs_of_osd(OsdId(7)).iter().any(|id| id.pool == DATA_POOL);
    assert!(has_data(&map));
    step(&mut map, &set([7], Metadata)).unwrap();
    assert!(!has_data(&map));
}

#[test]
fn r143_a_hard_disk_stands_in_for_a_dead_ssd_until_it_is_replaced() {
    let mut map = with_disks(&[&MIXED[..], &[Metadata]].concat());
    finish_all_copies(&mut map);
    // The host reboots, and its hard disk is back first.
    for command in [Command::OsdDown(daemon(2, 1)), Command::OsdDown(daemon(5, 1)), Command::OsdUp(daemon(5, 1))] {
        step(&mut map, &command).unwrap();
    }
    finish_all_copies(&mut map);
    assert_eq!(misplaced(&map), [0, 0]);
    step(&mut map, &Command::OsdOut(daemon(2, 1))).unwrap();
    finish_all_copies(&mut map);
    assert!(is_whole(&map), "the second SSD of another host is no choice");
    assert_eq!(misplaced(&map), [4, 0]);
    step(&mut map, &Command::RegisterOsd(disk(8, Metadata))).unwrap();
    finish_all_copies(&mut map);
    assert!(is_whole(&map) && misplaced(&map) == [0, 0]);
}

#[test]
fn r143_an_ssd_is_no_spare_for_a_dead_hard_disk() {
    let mut map = with_disks(&MIXED);
    step(&mut map, &Command::OsdDown(daemon(5, 1))).unwrap();
    let waiting = map.clone();
    step(&mut map, &Command::OsdOut(daemon(5, 1))).unwrap();
    assert!(!placement::can_replace(&map, OsdId(5)) && map == waiting);
    step(&mut map, &Command::RegisterOsd(disk(7, Data))).unwrap();
    step(&mut map, &Command::OsdOut(daemon(5, 1))).unwrap();
    finish_all_copies(&mut map);
    assert_eq!(placement::crowded_hosts(&map), [("host1", placement::Crowding { pgs: 8, movable: 0 })].into());
}

#[test]
fn r143_the_weight_of_an_ssd_does_not_change_the_shares_of_the_hard_disks() {
    let ssd = RegisterOsd { weight: 5, ..disk(1, Metadata) };
    let map = with_pools(1, [4, 8], vec![ssd, disk(2, Data), RegisterOsd { total_bytes: 3 << 30, ..disk(3, Data) }]);
    assert_eq!([2, 3].map(|osd| map.pgs_of_osd(OsdId(osd)).len()), [2, 6]);
}

#[test]
fn r143_a_pool_waits_for_its_first_disk() {
    for (first, later, waiting) in [(Metadata, Data, DATA_POOL), (Data, Metadata, METADATA_POOL)] {
        let mut map = with_disks(&[first; 3]);
        assert!(map.pgs.iter().all(|(id, pg)| pg.members.is_empty() == (id.pool == waiting)));
        for number in 4..=6 {
            step(&mut map, &Command::RegisterOsd(disk(number, later))).unwrap();
        }
        finish_all_copies(&mut map);
        assert!(is_whole(&map) && misplaced(&map) == [0, 0]);
    }
}

#[test]
fn r143_the_kind_survives_a_restart_with_another_flag_and_lost_mons() {
    let mut map = with_disks(&MIXED);
    step(&mut map, &Command::RegisterOsd(RegisterOsd { boot_id: vec![9], ..disk(1, Data) })).unwrap();
    let recovered = ClusterMap::from_proto(&map.to_proto()).unwrap().recovered(7, 1, Mon::default());
    assert!(recovered.osds.values().map(|osd| osd.holds).eq(MIXED));
    assert_eq!(copies(&recovered), copies(&map));
}

#[test]
fn r143_a_change_that_takes_a_needed_host_is_refused_with_the_figures() {
    let mut map = with_disks(&MIXED);
    let message = in_use(step(&mut map, &set([4], Metadata)));
    assert!(message.starts_with("the pool data has 3 replicas, and would keep 2 of its 3 hosts"), "{message}");
    assert!(matches!(step(&mut map, &set([1, 99], All)), Err(CommandError::Unknown(_))));
    map.feature_level = 2;
    let compression = Command::SetSetting(SetSetting { name: "compression".into(), value: "on".into() });
    for command in [set([1], All), Command::RegisterOsd(disk(7, Data)), compression] {
        assert_eq!(step(&mut map, &command), Err(CommandError::Unsupported));
    }
}

#[test]
fn r143_an_override_can_choose_a_copy_on_the_wrong_kind_of_disk() {
    let mut map = with_pools(1, [1, 1], vec![disk(1, Metadata), disk(2, Data)]);
    step(&mut map, &Command::OsdDown(daemon(2, 1))).unwrap();
    step(&mut map, &Command::RegisterOsd(disk(3, Data))).unwrap();
    step(&mut map, &Command::OverridePg(OverridePg { pool: DATA_POOL.0, index: 0, config: 1, osd_id: 1 })).unwrap();
    assert_eq!(misplaced(&map), [0, 1]);
    finish_all_copies(&mut map);
    assert_eq!(misplaced(&map), [0, 0]);
}

#[test]
fn r143_any_osd_serves_a_pool_in_a_bucket() {
    let mut map = with_disks(&[Metadata; 3]);
    let stores = Stores { version: 1, bucket: "s3://b".into(), data_in_bucket: true, ..Stores::default() };
    step(&mut map, &Command::SetStores(stores)).unwrap();
    assert!(map.pgs.keys().all(|id| map.pg_state(*id) == PgState::Healthy) && misplaced(&map) == [0, 0]);
}

#[test]
fn r143_after_any_history_hosts_come_first_and_then_the_kind_of_disk() {
    let mut stranded = 0;
    for seed in 0..200 {
        let mut state = seed;
        let mut dice = |count: usize| (splitmix(&mut state) % count as u64) as usize;
        let kinds = [All, Metadata, Data];
        let disks = (1..5 + dice(4) as u8)
            .map(|number| RegisterOsd { holds: dice(3) as i32, ..registration(number, 0, dice(4)) });
        let disks = disks.collect();
        let mut map = with_pools(1 + dice(3) as u32, [4, 8], disks);
        for _ in 0..dice(60) {
            let before = map.clone();
            match dice(8) {
                0 | 1 => drop(step(&mut map, &set([1 + dice(8) as u32], kinds[dice(3)]))),
                2 => drop(step(&mut map, &Command::RegisterOsd(disk(1 + dice(10) as u8, kinds[dice(3)])))),
                _ => random_event(&mut map, &mut dice),
            }
            for (id, pg) in map.pgs.iter().filter(|(id, _)| id.pool == DATA_POOL) {
                let had = [&before.pgs[id].members[..], &before.pgs[id].joining, &before.pgs[id].absent].concat();
                let mut new = placement::places(pg).filter(|osd| !had.contains(osd));
                assert!(new.all(|osd| map.osds[&osd].holds != Metadata), "seed {seed}: data go to an SSD");
            }
        }
        for (&id, osd) in &map.osds.clone() {
            step(&mut map, &Command::OsdOut(daemon(id.0, osd.incarnation))).unwrap();
        }
        // A copy from a last member that is down never ends, and further moves to its destination wait for it (R66).
        for (&id, osd) in &map.osds.clone() {
            if !map.pgs_of_osd(id).is_empty() {
                step(&mut map, &Command::OsdUp(daemon(id.0, osd.incarnation))).unwrap();
            }
        }
        finish_all_copies(&mut map);
        for (id, pg) in map.pgs.iter().filter(|(id, _)| map.pg_state(**id) == PgState::Healthy) {
            let wrong = if id.pool == DATA_POOL { Metadata } else { Data };
            let score =
                |pg: &Pg| (hosts(&map, pg).len(), pg.members.iter().filter(|osd| map.osds[osd].holds != wrong).count());
            stranded += pg.members.len() - score(pg).1;
            // No exchange of one member improves the group.
            let spares = map.osds.iter().filter(|(osd, it)| it.up && it.is_in_service() && !pg.members.contains(osd));
            for (spare, _) in spares.filter(|(_, it)| id.pool == METADATA_POOL || it.holds != Metadata) {
                for at in 0..pg.members.len() {
                    let mut other = pg.clone();
                    other.members[at] = *spare;
                    assert!(score(&other) <= score(pg), "seed {seed}: {id} is {pg:?}, without {spare}: {:?}", map.osds);
                }
            }
        }
    }
    assert!(stranded > 50, "{stranded}");
}
