//! Even filling and even primaries, from a few OSDs to 288 (R66).

use super::*;
use crate::data_pools::data_pg_count;
use crate::features::FEATURE_LEVEL;

const TERABYTE: u64 = 1_000_000_000_000;
const MAX_RATIO: f64 = 1.05;

fn add_disk(map: &mut ClusterMap, host: u8, terabytes: u64) -> OsdId {
    let id = add_osd(map, host, 1000);
    map.osds.get_mut(&id).unwrap().total_bytes = terabytes * TERABYTE;
    id
}

/// Returns a new cluster with one pool, and with a host and a size for each disk.
fn new_cluster(disks: impl Iterator<Item = (u8, u64)> + Clone, size: u32) -> ClusterMap {
    let mut map = cluster(&[], size, data_pg_count(disks.clone().count() as u32, size));
    map.pools.remove(&METADATA_POOL);
    map.pgs.retain(|id, _| id.pool == DATA_POOL);
    map.feature_level = FEATURE_LEVEL;
    for (host, terabytes) in disks {
        add_disk(&mut map, host, terabytes);
    }
    place_new_pgs(&mut map);
    map
}

fn ratio(values: impl Iterator<Item = f64> + Clone) -> f64 {
    values.clone().reduce(f64::max).unwrap() / values.reduce(f64::min).unwrap()
}

fn fullest_to_emptiest(map: &ClusterMap) -> f64 {
    let counts = counts(map, DATA_POOL);
    let used = map.osds.iter().filter(|(_, osd)| osd.is_in_service());
    ratio(used.map(|(id, osd)| counts[id] as f64 / osd.total_bytes as f64))
}

/// Runs all moves. Returns the number of copies that were made.
fn move_until_even(map: &mut ClusterMap) -> usize {
    let round = |_| {
        empty_osds(map);
        rebalance(map);
        settle(map)
    };
    (0..1000).map(round).take_while(|moved| *moved > 0).sum()
}

#[test]
fn r66_small_clusters_stay_even_when_an_osd_comes_or_goes() {
    for (osds, size) in [(2, 1), (3, 1), (3, 2), (4, 2), (4, 3), (5, 3), (7, 3), (12, 3)] {
        let mut map = new_cluster((0..osds).map(|host| (host, 1)), size);
        let check = |map: &mut ClusterMap, step: &str| {
            move_until_even(map);
            assert!(fullest_to_emptiest(map) <= MAX_RATIO, "{osds} OSDs, {step}: {:?}", counts(map, DATA_POOL));
        };
        check(&mut map, "new");
        add_disk(&mut map, osds, 1);
        check(&mut map, "added");
        map.osds.get_mut(&OsdId(1)).unwrap().draining = true;
        check(&mut map, "drained");
        assert_eq!(counts(&map, DATA_POOL)[&OsdId(1)], 0);
    }
}

#[test]
fn r66_disks_of_different_sizes_fill_the_same_fraction() {
    let map = new_cluster((0..).zip([4, 4, 8, 8, 6, 6]), 2);
    assert!(fullest_to_emptiest(&map) <= MAX_RATIO, "{:?}", counts(&map, DATA_POOL));
}

#[test]
fn r66_primaries_spread_again() {
    let mut map = new_cluster((0..3).map(|host| (host, 1)), 3);
    map.pgs.values_mut().for_each(|pg| pg.members.sort());
    for (id, next) in plan_primaries(&map) {
        map.pgs.get_mut(&id).unwrap().members.sort_by_key(|osd| *osd != next);
    }
    let led: Vec<u64> = loads(&map, DATA_POOL).values().map(|load| load.primaries).collect();
    assert!(led.iter().all(|count| (10..=12).contains(count)), "{led:?}");
    assert_eq!(plan_primaries(&map), []);
}

/// Returns the evenness if each copy of each placement group went to the OSD that a hash names.
fn by_plain_hashing(map: &ClusterMap, size: u32) -> f64 {
    let mut counts = vec![0.0; map.osds.len()];
    for (id, copy) in map.pgs.keys().flat_map(|id| (0..size).map(move |copy| (*id, copy))) {
        counts[tie_break(id, OsdId(copy)) as usize % map.osds.len()] += 1.0;
    }
    ratio(counts.into_iter())
}

/// Prints the figures of docs/experiments.md, with `--nocapture`.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn r66_a_host_of_288_osds_comes_and_goes_with_few_moves() {
    const DISKS_PER_HOST: usize = 24;
    const SIZE: u32 = 3;
    let disks = |hosts: std::ops::Range<u8>| hosts.flat_map(|host| [(host, 1); DISKS_PER_HOST]);
    let mut map = new_cluster(disks(0..12), SIZE);
    let copies = (map.pgs.len() * SIZE as usize) as f64;
    println!("{} placement groups, by plain hashing {:.3}", map.pgs.len(), by_plain_hashing(&map, SIZE));
    let check = |map: &mut ClusterMap, step: &str, least: f64| {
        let moved = move_until_even(map) as f64 / copies;
        let ratio = fullest_to_emptiest(map);
        println!(
            "{step}: fullest to emptiest {ratio:.3}, {:.2} % moved, at least {:.2} %",
            moved * 100.0,
            least * 100.0
        );
        assert!(ratio <= MAX_RATIO && moved <= 1.1 * least, "{step}");
        check_hosts(map, SIZE as usize);
    };
    check(&mut map, "new", 0.0);
    for (host, terabytes) in disks(12..13) {
        add_disk(&mut map, host, terabytes);
    }
    check(&mut map, "a host more", 1.0 / 13.0);
    map.osds.values_mut().filter(|osd| osd.host == "host0").for_each(|osd| osd.draining = true);
    check(&mut map, "a host drained", 1.0 / 13.0);
}
