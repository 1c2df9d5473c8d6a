//! The planner and the map of a cluster with many OSDs.

use std::time::{Duration, Instant};

use pando_cluster_map::placement::{crowded_hosts, loads};
use pando_cluster_map::{
    ClusterMap, Command, ConfirmMember, CreateCluster, DaemonState, DrainOsd, FEATURE_LEVEL, MAX_PGS, PoolSpec,
    RaiseFeatureLevel, RegisterOsd, SetMon, invariants,
};
use pando_proto::MAX_MESSAGE_BYTES;
use pando_proto::ids::DATA_POOL;
use prost::Message as _;

const OSDS_PER_HOST: u32 = 16;

fn register(number: u32) -> Command {
    Command::RegisterOsd(RegisterOsd {
        uuid: u128::from(number).to_be_bytes().into(),
        boot_id: vec![1; 16],
        address: format!("10.0.{}.{}:7200", number / 256, number % 256),
        host: format!("store-{}.example.org", number / OSDS_PER_HOST),
        data_dir: format!("/var/lib/pando/osd-{number}"),
        total_bytes: 20 << 40,
        ..RegisterOsd::default()
    })
}

fn confirmations(map: &ClusterMap) -> Vec<Command> {
    let joins = map.pgs.iter().filter_map(|(id, pg)| {
        Some(ConfirmMember { pool: id.pool.0, index: id.index, config: pg.config, osd_id: pg.joining.first()?.0 })
    });
    joins.map(Command::ConfirmMember).collect()
}

/// Applies commands, and ends all copies that follow from them. Prints the time that a mon would need.
fn settle(map: &mut ClusterMap, event: &str, commands: impl Iterator<Item = Command>) {
    let mut commands: Vec<Command> = commands.collect();
    let mut times = Vec::new();
    while !commands.is_empty() {
        for command in &commands {
            let began = Instant::now();
            map.apply(command).unwrap();
            times.push(began.elapsed());
        }
        assert!(times.len() < 4 * map.pgs.len(), "{event}: the moves do not end");
        commands = confirmations(map);
    }
    invariants::check(map).unwrap();
    assert!(crowded_hosts(map).is_empty(), "{event}");
    let total: Duration = times.iter().sum();
    println!("{event}: {} commands in {total:.1?}, the longest in {:.1?}", times.len(), times.iter().max().unwrap());
}

/// `PANDO_OSDS=4096` runs the largest cluster.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn r66_a_large_cluster_stays_even_and_its_map_fits_into_a_message() {
    let osds: u32 = std::env::var("PANDO_OSDS").map_or(128, |osds| osds.parse().unwrap());
    let first = osds - OSDS_PER_HOST;
    let pool = Some(PoolSpec::new(3, MAX_PGS.min(4 * osds)));
    let mut map = ClusterMap::default();
    let create = Command::CreateCluster(CreateCluster {
        cluster_id: vec![1; 16],
        expected_osds: 3,
        metadata: pool,
        data: pool,
        mons: vec![SetMon { id: 1, address: "mon:1".into() }],
    });
    map.apply(&create).unwrap();
    // The command allows only 1,024. Each further OSD would cause its own moves.
    map.expected_osds = first;
    map.apply(&Command::RaiseFeatureLevel(RaiseFeatureLevel { level: FEATURE_LEVEL })).unwrap();
    settle(&mut map, "the first start", (0..first).map(register));
    settle(&mut map, "a new host", (first..osds).map(register));
    let copies: Vec<u64> = loads(&map, DATA_POOL).values().map(|load| load.pool).collect();
    assert!(copies.iter().max().unwrap() - copies.iter().min().unwrap() <= 1);

    let host = || (1..=OSDS_PER_HOST).map(|id| DaemonState { id, incarnation: 1 });
    settle(&mut map, "a lost host", host().map(Command::OsdDown).chain(host().map(Command::OsdOut)));
    settle(&mut map, "a drain", [Command::DrainOsd(DrainOsd { osd_id: osds, draining: true })].into_iter());
    assert!(map.pgs.values().all(|pg| pg.members.len() == 3 && pg.members.iter().all(|osd| osd.0 != osds)));

    let encoded = map.to_proto();
    println!("the map has {} bytes", encoded.encoded_len());
    assert!(encoded.encoded_len() < MAX_MESSAGE_BYTES / 2);
    assert!(ClusterMap::from_proto(&encoded).unwrap() == map);
}
