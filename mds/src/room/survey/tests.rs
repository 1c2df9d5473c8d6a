use pando_cluster_map::{Command, CreateCluster, FEATURE_LEVEL, PoolSpec, RegisterOsd, SetMon};

use super::*;

const UNIT: u64 = 1 << 20;

/// Returns a cluster with empty disks of so many units, in which all direct shards are in use.
fn cluster(sizes: &[u64], replicas: u32) -> (ClusterMap, BTreeMap<OsdId, Disk>) {
    let mut map = ClusterMap { feature_level: FEATURE_LEVEL, ..ClusterMap::default() };
    let pool = Some(PoolSpec::new(replicas, 16));
    let mons = vec![SetMon { id: 1, address: "mon:1".into() }];
    let expected_osds = sizes.len() as u32;
    let create = CreateCluster { cluster_id: vec![1; 16], expected_osds, metadata: pool, data: pool, mons };
    map.apply(&Command::CreateCluster(create)).unwrap();
    for (number, size) in (1..).zip(sizes) {
        let osd = RegisterOsd {
            uuid: vec![number; 16],
            boot_id: vec![1],
            address: "osd:1".into(),
            host: number.to_string(),
            total_bytes: size * UNIT,
            ..RegisterOsd::default()
        };
        map.apply(&Command::RegisterOsd(osd)).unwrap();
    }
    if let Some(grow) = map.due_growth() {
        map.apply(&grow).unwrap();
    }
    let groups = map.pools[&METADATA_POOL].pg_count;
    map.ino_cursors.extend((0..groups).map(|index| (ShardId::direct(index), 1)));
    let disks =
        map.osds.iter().map(|(id, osd)| (*id, Disk { free_bytes: osd.total_bytes, total_bytes: osd.total_bytes }));
    let disks = disks.collect();
    (map, disks)
}

/// Writes into one directory until a disk is full. A fiftieth of the bytes are names. Returns the used part of the disks.
fn fill(sizes: &[u64], replicas: u32) -> f64 {
    let (map, mut disks) = cluster(sizes, replicas);
    let home = ShardId(0);
    let mut fill_shard = None;
    for step in 0.. {
        let survey = Survey::of(&map, &disks);
        fill_shard =
            fill_shard.filter(|shard| survey.can_fill(*shard)).or_else(|| survey.choose_fill_shard(SubtreeId(1), step));
        let target = fill_shard.filter(|_| survey.crowded.contains(&home)).unwrap_or(home);
        for (shard, bytes) in [(target, UNIT), (home, UNIT / 50)] {
            for osd in &map.pgs[&map.pg_of_shard(shard)].members {
                disks.entry(*osd).and_modify(|disk| disk.free_bytes = disk.free_bytes.saturating_sub(bytes));
            }
        }
        if disks.values().any(|disk| disk.free_bytes == 0) {
            break;
        }
    }
    1.0 - disks.values().map(|disk| disk.free_bytes).sum::<u64>() as f64 / (sizes.iter().sum::<u64>() * UNIT) as f64
}

#[test]
fn r82_one_directory_fills_equal_and_unequal_disks() {
    let cases: [(&[u64], u32); 8] = [
        (&[200; 4], 1),
        (&[100, 200, 400, 800], 1),
        (&[200; 4], 2),
        (&[200; 4], 3),
        (&[200; 7], 3),
        (&[100, 100, 200, 200, 300, 300], 2),
        (&[100, 100, 200, 200, 300, 300, 400, 400], 3),
        (&[100; 20], 3),
    ];
    for (sizes, replicas) in cases {
        let used = fill(sizes, replicas);
        assert!(used >= 0.9, "{sizes:?} with {replicas} replicas: {used}");
    }
}

#[test]
fn r82_only_a_disk_that_is_far_fuller_than_the_others_gets_relief() {
    let (mut map, mut disks) = cluster(&[100; 4], 1);
    let home = map.pgs[&map.pg_of_shard(ShardId(0))].members[0];
    let mut survey = |map: &ClusterMap, own: u64, others: u64| {
        disks.iter_mut().for_each(|(id, disk)| disk.free_bytes = UNIT * if *id == home { own } else { others });
        let survey = Survey::of(map, &disks);
        (survey.crowded.contains(&ShardId(0)), survey.overfull.contains(&ShardId(0)), survey.lacking_bytes / UNIT)
    };
    assert_eq!(survey(&map, 95, 100), (false, false, 0));
    assert_eq!(survey(&map, 80, 100), (true, false, 0));
    assert_eq!(survey(&map, 0, 100), (true, true, 71));
    assert_eq!(survey(&map, 0, 6), (true, false, 0), "the others are nearly full too");
    map.pgs.values_mut().next_back().unwrap().joining.push(OsdId(home.0 % 4 + 1));
    assert_eq!(survey(&map, 0, 100), (true, false, 0), "placement groups move");
}

#[test]
fn r143_ssds_are_not_overfull_because_the_hard_disks_are_empty() {
    let (mut map, mut disks) = cluster(&[100, 100, 100, 100], 1);
    for id in [OsdId(3), OsdId(4)] {
        map.osds.get_mut(&id).unwrap().holds = pando_proto::mon::Holds::Data;
    }
    for id in [OsdId(1), OsdId(2)] {
        disks.get_mut(&id).unwrap().free_bytes = 30 * UNIT;
    }
    assert_eq!(lacking_bytes(&map, &disks), [].into());
    assert_eq!(*Survey::of(&map, &disks).crowded, [].into(), "new files would go to the groups on hard disks");
    disks.get_mut(&OsdId(1)).unwrap().free_bytes = UNIT;
    assert!(lacking_bytes(&map, &disks).into_keys().eq([OsdId(1)]));
}
