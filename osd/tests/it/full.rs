//! OSDs on small disks that run full under load (I9).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use pando_osd::engine::{self, Engine, EngineKind, EngineOptions};
use pando_proto::Reason;
use pando_proto::ids::DATA_POOL;
use pando_proto::osd::{ObjectId, TrimKind};
use pando_test_support::disk::SmallDisk;
use pando_test_support::wait::within;

use crate::cluster::Cluster;

const OSDS: usize = 3;
/// Number of parallel writes.
const WRITERS: u64 = 80;
const OBJECT_BYTES: usize = 1 << 20;

fn object(number: u64) -> ObjectId {
    ObjectId { pool: DATA_POOL.0, ino: 9 + number, index: 0, vintage: None }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run runs it"]
async fn i9_osds_that_run_full_under_load_refuse_writes_and_continue() {
    run_full(272, 40).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run runs it"]
async fn i9_osds_refuse_the_part_of_a_burst_that_does_not_fit() {
    run_full(56, 2).await;
}

/// Fills disks of this size, on which more than so many objects have to fit, and empties them again.
async fn run_full(disk_mib: u64, least_objects: usize) {
    let Some(disks) = (0..OSDS).map(|_| SmallDisk::mount(disk_mib)).collect::<Option<Vec<_>>>() else { return };
    let open = |disk: &SmallDisk| engine::open(EngineKind::Fjall, disk.path(), &EngineOptions::default()).unwrap();
    let (engines, directories): (Vec<Arc<dyn Engine>>, Vec<_>) = disks.iter().map(open).unzip();
    let cluster = Cluster::with_engines(engines, OSDS as u32).await;
    let objects = cluster.objects();
    let writers = (0..WRITERS).map(|writer| {
        let objects = &objects;
        async move {
            for number in (writer..).step_by(WRITERS as usize) {
                let data = Bytes::from(vec![number as u8; OBJECT_BYTES]);
                if let Err(error) = objects.write(object(number), 0, 0, data).await {
                    return (number, error);
                }
            }
            unreachable!("the disks are small")
        }
    });
    let ended = within(join_all(writers)).await;
    for (_, error) in &ended {
        assert_eq!(error.reason, Reason::NoSpace, "{error}");
    }
    let written = || ended.iter().flat_map(|(end, _)| (end % WRITERS..*end).step_by(WRITERS as usize));
    assert!(written().count() > least_objects, "{}", written().count());
    for number in written() {
        let found = objects.read(object(number), 0, 0, 1).await.unwrap();
        assert_eq!(found[..], [number as u8]);
    }
    for number in written() {
        objects.trim(object(number), 1, TrimKind::Delete, 0, 0).await.unwrap();
    }
    let accepted = async {
        let data = Bytes::from(vec![1; OBJECT_BYTES]);
        while let Err(error) = objects.write(object(0), 1, 0, data.clone()).await {
            assert_eq!(error.reason, Reason::NoSpace, "{error}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    within(accepted).await;
    let map = cluster.map.current();
    assert!(map.osds.values().all(|osd| osd.up), "{:?}", map.osds);
    drop((cluster, directories));
}
