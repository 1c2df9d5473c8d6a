use pando_cluster_map::{Command, CreateCluster, FEATURE_LEVEL, PoolSpec, RegisterOsd, SetMon};
use pando_proto::mon::Holds::{All, Data, Metadata};
use pando_proto::mon::{DiskUsage, PoolOutlook};

use super::super::osd_warnings;
use super::super::space::{self, Space};
use super::*;
use crate::input::Status;

const GIB: u64 = 1 << 30;
const MIXED: [(&str, Holds); 4] = [("a", Metadata), ("b", Metadata), ("a", Data), ("b", Data)];

fn advice(map: &ClusterMap) -> Vec<String> {
    super::advice(map, &misplacements(map))
}

fn cluster(osds: &[(&str, Holds)]) -> ClusterMap {
    let mut map = ClusterMap { feature_level: FEATURE_LEVEL, ..ClusterMap::default() };
    let pool = Some(PoolSpec::new(2, 4));
    let mons = vec![SetMon { id: 1, address: "mon:1".into() }];
    let expected_osds = osds.len() as u32;
    let create = CreateCluster { cluster_id: vec![1; 16], expected_osds, metadata: pool, data: pool, mons };
    map.apply(&Command::CreateCluster(create)).unwrap();
    for (number, (host, holds)) in (1..).zip(osds) {
        let osd = RegisterOsd {
            uuid: vec![number; 16],
            boot_id: vec![1],
            address: "osd:1".into(),
            host: (*host).into(),
            holds: (*holds).into(),
            ..RegisterOsd::default()
        };
        map.apply(&Command::RegisterOsd(osd)).unwrap();
    }
    map
}

/// Returns reports in which the disks for metadata have so many of their 100 GiB left, and the others 90.
fn reports(map: &ClusterMap, left: u64) -> Status {
    let disks = map.osds.iter().map(|(id, osd)| {
        let writable_bytes = GIB * if osd.holds == Metadata { left } else { 90 };
        let held_bytes = 100 * GIB - writable_bytes;
        (
            *id,
            DiskUsage {
                total_bytes: 100 * GIB,
                held_bytes,
                writable_bytes,
                disk_id: id.0.into(),
                ..DiskUsage::default()
            },
        )
    });
    Status { disks: disks.collect(), ..Status::default() }
}

#[test]
fn r143_full_ssds_beside_empty_hard_disks_leave_no_room() {
    let map = cluster(&MIXED);
    assert_eq!([20, 3, 0].map(|left| Space::of(&map, &reports(&map, left).disks).writable_bytes / GIB), [90, 3, 0]);
    let full = reports(&map, 0);
    let pools = [1, 2].map(|pool| space::of_pool(&map, &full.disks, &PoolOutlook { pool, ..PoolOutlook::default() }));
    assert_eq!(pools.map(|pool| [pool.used_bytes() / GIB, pool.writable_bytes() / GIB]), [[200, 0], [20, 90]]);
    let warning = &osd_warnings::of_osds(&map, &full, &Default::default())[0];
    assert!(warning.contains("metadata pool") && warning.contains("inline limit"), "{warning}");
}

#[test]
fn r143_a_disk_is_compared_only_with_those_of_its_kind() {
    let map = cluster(&MIXED);
    assert_eq!([osd_warnings::advice(&map, &reports(&map, 20)), advice(&map)].concat(), [""; 0]);
}

#[test]
fn r143_the_status_names_the_kind_of_disk_that_is_missing() {
    for (holds, missing) in [(Metadata, "data"), (Data, "metadata")] {
        let expected = format!("the {missing} pool waits for its first disk: start an OSD with `--holds {missing}`");
        assert_eq!(osd_warnings::of_pgs(&cluster(&[("a", holds), ("b", holds)]), &[]), [expected]);
    }
    assert!(osd_warnings::of_pgs(&cluster(&MIXED[..3]), &[])[0].ends_with("start more OSDs that hold data"));
    assert!(advice(&cluster(&MIXED[1..]))[0].contains("(osd.2): start an OSD that holds metadata on a,"));
    let mut degraded = cluster(&MIXED);
    degraded.apply(&Command::OsdDown(pando_cluster_map::DaemonState { id: 4, incarnation: 1 })).unwrap();
    assert!(
        osd_warnings::of_osds(&degraded, &Status::default(), &Default::default())[0]
            .ends_with("a new OSD that holds data on b")
    );
    let crowded = cluster(&[("a", Metadata), ("b", Metadata), ("a", Data), ("a", Data)]);
    assert!(osd_warnings::of_hosts(&crowded)[0].ends_with("start an OSD that holds data on another host"));
}

#[test]
fn r143_the_status_names_disks_that_miss_their_purpose() {
    let mut map = cluster(&[("a", Metadata), ("a", Data), ("b", All)]);
    assert!(advice(&map)[0].starts_with("both pools use osd.3"));
    map.stores.metadata_in_database = true;
    assert!(matches!(&advice(&map)[..], [only] if only.starts_with("the disks of osd.1 stay empty")));
}
