//! The earlier contents of objects through gRPC, on one OSD (R102, R103).

use futures_util::future::try_join_all;
use pando_osd_client::ObjectClient;
use pando_proto::generation::with_vintage;
use pando_proto::ids::DATA_POOL;
use pando_proto::osd::{ObjectId, ThinRequest, TrimKind};
use pando_proto::{Ino, PgId, Reason};

use crate::cluster::{Cluster, bytes};

const PG: PgId = PgId { pool: DATA_POOL, index: 0 };
const FILE: u64 = 9;

fn object(index: u64, vintage: Option<u32>) -> ObjectId {
    ObjectId { pool: DATA_POOL.0, ino: FILE, index, vintage }
}

/// Returns the first indexes after 0 whose objects are in `PG`.
fn indexes_in_pg(cluster: &Cluster, ino: u64, count: usize) -> Vec<u64> {
    let map = cluster.map.current();
    (1..).filter(|index| map.pg_of_object(DATA_POOL, Ino(ino), *index) == PG).take(count).collect()
}

async fn write_all(objects: &ObjectClient, indexes: &[u64], vintage: u32, text: &str) {
    let write = |index: &u64| objects.write(object(*index, None), with_vintage(1, vintage), 0, bytes(text));
    try_join_all(indexes.iter().map(write)).await.unwrap();
}

/// Returns the contents of an object in the vintages 0 to 5, and checks that a stat agrees with each.
async fn history(objects: &ObjectClient, index: u64) -> Vec<String> {
    let mut contents = Vec::new();
    for id in (0..=5).map(|vintage| object(index, Some(vintage))) {
        let data = objects.read(id, 0, 0, 100).await.unwrap();
        let stat = objects.stat(id).await.unwrap();
        assert_eq!((stat.exists, stat.size, stat.stored_bytes > 0), (!data.is_empty(), data.len() as u64, stat.exists));
        contents.push(String::from_utf8(data.to_vec()).unwrap());
    }
    contents
}

async fn thin(objects: &ObjectClient, index: u64, read_vintages: &[u32], generation: u64, has_ended: bool) {
    let object = Some(object(index, None));
    let request = ThinRequest { object, read_vintages: read_vintages.to_vec(), generation, has_ended, map_epoch: 0 };
    objects.thin(request).await.unwrap();
}

async fn list(objects: &ObjectClient, after: u64, limit: usize) -> (Vec<u64>, bool) {
    let (page, has_more) = objects.list(PG, Some(object(after, Some(1))), limit as u32).await.unwrap();
    assert!(page.iter().all(|id| *id == object(id.index, Some(1))));
    (page.iter().map(|id| id.index).collect(), has_more)
}

#[tokio::test(flavor = "multi_thread")]
async fn r102_each_vintage_keeps_its_content_until_no_reader_is_left() {
    let cluster = Cluster::new(1, 1).await;
    let objects = cluster.objects();
    write_all(&objects, &[0], 1, "first").await;
    write_all(&objects, &[0], 3, "TH").await;
    objects.trim(object(0, None), with_vintage(2, 4), TrimKind::Truncate, 3, 0).await.unwrap();
    objects.trim(object(0, None), with_vintage(3, 5), TrimKind::Delete, 0, 0).await.unwrap();
    assert_eq!(history(&objects, 0).await, ["", "first", "first", "THrst", "THr", ""]);
    assert_eq!(objects.read(object(0, Some(2)), 0, 1, 3).await.unwrap(), "irs");
    thin(&objects, 0, &[2, 4], with_vintage(3, 5), false).await;
    assert_eq!(history(&objects, 0).await, ["", "first", "first", "", "THr", ""]);
}

#[tokio::test(flavor = "multi_thread")]
async fn r102_a_copy_has_the_whole_object() {
    let cluster = Cluster::new(1, 1).await;
    let objects = cluster.objects();
    let last = cluster.map.current().object_size() - 1;
    objects.write(object(0, None), with_vintage(1, 1), last, bytes("a")).await.unwrap();
    objects.write(object(0, None), with_vintage(1, 2), last, bytes("b")).await.unwrap();
    assert_eq!(objects.read(object(0, Some(1)), 0, last - 1, 9).await.unwrap(), "\0a");
}

#[tokio::test(flavor = "multi_thread")]
async fn r102_a_list_has_each_object_that_exists_or_has_a_copy_and_a_thinning_reaches_all() {
    let cluster = Cluster::new(1, 1).await;
    let objects = cluster.objects();
    // The objects and their copies each need more than one page of 128 headers.
    let all = indexes_in_pg(&cluster, FILE, 135);
    let other = ObjectId { ino: FILE + 1, ..object(indexes_in_pg(&cluster, FILE + 1, 200)[199], None) };
    objects.write(other, 1, 0, bytes("other")).await.unwrap();
    write_all(&objects, &all, 1, "old").await;
    assert_eq!(list(&objects, 0, 0).await, (all.clone(), false));
    assert_eq!(list(&objects, 0, 128).await, (all[..128].to_vec(), true));
    write_all(&objects, &all[..133], 2, "new").await;
    for index in [all[0], all[5], all[132]] {
        objects.trim(object(index, None), with_vintage(2, 3), TrimKind::Delete, 0, 0).await.unwrap();
    }
    for limit in [1, 6, 125, 126, 127, 128, 134, 135, 136] {
        assert_eq!(list(&objects, 0, limit).await, (all[..limit.min(135)].to_vec(), limit < 135), "{limit}");
    }
    for at in [0, 5, 132, 134] {
        assert_eq!(list(&objects, all[at] - 1, 0).await.0, all[at..]);
        assert_eq!(list(&objects, all[at], 0).await.0, all[at + 1..]);
    }

    thin(&objects, all[0], &[2], with_vintage(2, 3), false).await;
    for index in &all[..133] {
        assert_eq!(objects.read(object(*index, Some(1)), 0, 0, 9).await.unwrap(), "");
    }
    assert_eq!(history(&objects, all[132]).await, ["", "", "new", "", "", ""]);
    assert_eq!(history(&objects, all[134]).await, ["", "old", "old", "old", "old", "old"]);

    thin(&objects, all[0], &[], with_vintage(3, 3), true).await;
    assert_eq!(list(&objects, 0, 0).await, (vec![], false));
    let unwritten = object(indexes_in_pg(&cluster, FILE, 136)[135], None);
    let late = objects.write(unwritten, with_vintage(2, 3), 0, bytes("late")).await;
    assert_eq!(late.unwrap_err().reason, Reason::StaleGeneration);
    assert_eq!(objects.read(other, 1, 0, 9).await.unwrap(), "other");
}
