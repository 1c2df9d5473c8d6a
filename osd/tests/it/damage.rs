//! Damaged content on a disk: the other members repair it (I10).

use std::sync::Arc;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_osd::engine::memory::MemoryEngine;
use pando_osd::engine::{Change, Engine, ObjectKey, Transaction};
use pando_osd_client::ObjectClient;
use pando_osd_core::keys;
use pando_proto::ids::DATA_POOL;
use pando_proto::osd::{CommitOutcome, ObjectId, TrimKind};
use pando_proto::{Ino, OsdId, PgId, Reason, ShardId, SubtreeId};
use pando_test_support::wait::{wait_until_async, within};

use crate::cluster::{Cluster, batch, bytes};

fn object(index: u64) -> ObjectId {
    ObjectId { pool: DATA_POOL.0, ino: 9, index, vintage: None }
}

/// Three OSDs with an object of several blocks, their engines, the placement group, and the only client of the session.
async fn three_with_an_object() -> (Cluster, Vec<Arc<MemoryEngine>>, PgId, ObjectClient) {
    let engines: Vec<_> = (0..3).map(|_| Arc::new(MemoryEngine::new(1 << 30))).collect();
    let cluster =
        Cluster::with_engines(engines.iter().map(|engine| Arc::clone(engine) as Arc<dyn Engine>).collect(), 3).await;
    let objects = cluster.objects();
    objects.write(object(0), 0, 0, Bytes::from(vec![b'x'; 200_000])).await.unwrap();
    let pg = cluster.map.current().pg_of_object(DATA_POOL, Ino(9), 0);
    (cluster, engines, pg, objects)
}

fn key(index: u64) -> ObjectKey {
    ObjectKey { ino: Ino(9), index }
}

fn engine_number(map: &ClusterMap, osd: OsdId) -> usize {
    map.osds[&osd].uuid[0] as usize - 1
}

/// Waits until a copy has the same content as the others.
async fn repaired(engine: &MemoryEngine, pg: PgId, expected: &[u8]) {
    let is_repaired = async || engine.read(pg, key(0), 0, 1 << 20).ok().as_deref() == Some(expected);
    wait_until_async("the copy is repaired", is_repaired).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn i10_a_write_on_a_damaged_block_of_a_member_is_repaired_from_the_primary() {
    let (cluster, engines, pg, objects) = three_with_an_object().await;
    let map = cluster.map.current();
    let member = engine_number(&map, map.pgs[&pg].members[1]);
    assert!(engines[member].corrupt_block(pg, key(0), 0));
    // The write covers a part of the damaged block.
    let write = objects.write(object(0), 0, 5, bytes("new"));
    within(write).await.unwrap();
    let mut expected = vec![b'x'; 200_000];
    expected[5..8].copy_from_slice(b"new");
    repaired(&engines[member], pg, &expected).await;
    objects.write(object(0), 0, 0, bytes("and on")).await.unwrap();
    let after = cluster.placed(3).await;
    assert!(after.osds.values().all(|osd| osd.up && osd.incarnation == 1), "nobody has died");
    cluster.assert_members_equal(&after);
}

#[tokio::test(flavor = "multi_thread")]
async fn i10_a_write_on_a_damaged_block_of_the_primary_makes_it_step_down() {
    let (cluster, engines, pg, objects) = three_with_an_object().await;
    let map = cluster.map.current();
    let number = engine_number(&map, map.pgs[&pg].members[0]);
    assert!(engines[number].corrupt_block(pg, key(0), 0));
    let write = objects.write(object(0), 0, 5, bytes("new"));
    within(write).await.unwrap();
    // All other placement groups continue, also those of this primary.
    let records = cluster.records();
    for shard in 0..4 {
        records.commit(batch(shard, 1, 1, &[("k", "v")])).await.unwrap();
    }
    assert!(cluster.map.current().osds.values().all(|osd| osd.up && osd.incarnation == 1), "nobody has died");
    let map = cluster.placed(3).await;
    let mut expected = vec![b'x'; 200_000];
    expected[5..8].copy_from_slice(b"new");
    repaired(&engines[number], pg, &expected).await;
    cluster.assert_members_equal(&map);
}

#[tokio::test(flavor = "multi_thread")]
async fn i10_only_writes_on_damaged_blocks_of_the_only_copy_are_refused() {
    let engine = Arc::new(MemoryEngine::new(1 << 30));
    let cluster = Cluster::with_engines(vec![Arc::clone(&engine) as Arc<dyn Engine>], 1).await;
    let objects = cluster.objects();
    objects.write(object(0), 0, 0, Bytes::from(vec![b'x'; 200_000])).await.unwrap();
    let pg = cluster.map.current().pg_of_object(DATA_POOL, Ino(9), 0);
    assert!(engine.corrupt_block(pg, key(0), 0));
    for _ in 0..10 {
        assert_eq!(objects.write(object(0), 0, 5, bytes("new")).await.unwrap_err().reason, Reason::Corrupt);
    }
    for index in 1..10 {
        objects.write(object(index), 0, 0, bytes("data")).await.unwrap();
    }
    assert_eq!(objects.read(object(0), 0, 150_000, 1).await.unwrap(), "x");
    objects.trim(object(0), 1, TrimKind::Delete, 0, 0).await.unwrap();
    objects.write(object(0), 1, 0, bytes("new")).await.unwrap();
    assert_eq!(objects.read(object(0), 1, 0, 10).await.unwrap(), "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn i10_another_member_answers_a_read_of_a_damaged_block() {
    let (cluster, engines, pg, objects) = three_with_an_object().await;
    let map = cluster.map.current();
    let number = engine_number(&map, map.pgs[&pg].members[0]);
    assert!(engines[number].corrupt_block(pg, key(0), 0));
    let read = objects.read(object(0), 0, 0, 5);
    assert_eq!(within(read).await.unwrap(), "xxxxx");
    repaired(&engines[number], pg, &[b'x'; 200_000]).await;
    let map = cluster.placed(3).await;
    cluster.assert_members_equal(&map);
}

/// Kills the primary of a placement group, and starts it again when another member is primary.
async fn another_leads(cluster: &mut Cluster, pg: PgId) {
    let map = cluster.map.current();
    let number = engine_number(&map, map.pgs[&pg].members[0]);
    cluster.kill(number);
    cluster.end_lease(number).await;
    cluster.map_with("its end", |map| map.pgs.values().all(|pg| pg.members.len() == 2)).await;
    cluster.start(number).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn i10_a_new_primary_with_damaged_session_windows_steps_down() {
    let (mut cluster, engines, pg, objects) = three_with_an_object().await;
    let map = cluster.map.current();
    let next = engine_number(&map, map.pgs[&pg].members[1]);
    assert!(engines[next].corrupt_record(pg, &keys::session(cluster.client)));
    another_leads(&mut cluster, pg).await;
    let write = objects.write(object(0), 0, 0, bytes("new"));
    within(write).await.unwrap();
    let map = cluster.placed(3).await;
    cluster.assert_members_equal(&map);
}

#[tokio::test(flavor = "multi_thread")]
async fn i10_a_primary_with_a_damaged_fence_steps_down() {
    let (mut cluster, engines, _, _) = three_with_an_object().await;
    let records = cluster.records();
    records.commit(batch(0, 1, 1, &[("k", "v")])).await.unwrap();
    let map = cluster.map.current();
    let pg = map.pg_of_shard(ShardId(0));
    let next = engine_number(&map, map.pgs[&pg].members[1]);
    assert!(engines[next].corrupt_record(pg, &keys::fence(ShardId(0), SubtreeId(1))));
    another_leads(&mut cluster, pg).await;
    let commit = records.commit(batch(0, 1, 2, &[("k", "w")]));
    let done = within(commit).await.unwrap();
    assert_eq!(done.outcome(), CommitOutcome::Done);
    let map = cluster.placed(3).await;
    cluster.assert_members_equal(&map);
}

#[tokio::test(flavor = "multi_thread")]
async fn i10_a_copy_with_a_damaged_state_record_is_replaced() {
    let (mut cluster, engines, pg, objects) = three_with_an_object().await;
    let map = cluster.map.current();
    let number = engine_number(&map, map.pgs[&pg].members[0]);
    cluster.kill(number);
    cluster.end_lease(number).await;
    cluster.map_with("its end", |map| map.pgs.values().all(|pg| pg.members.len() == 2)).await;
    assert!(engines[number].corrupt_record(pg, &keys::POSITION));
    objects.write(object(0), 0, 5, bytes("new")).await.unwrap();
    cluster.start(number).await;
    let map = cluster.placed(3).await;
    assert!(engines[number].get(pg, &keys::POSITION).unwrap().is_some());
    cluster.assert_members_equal(&map);
}

#[tokio::test(flavor = "multi_thread")]
async fn r65_a_scrub_replaces_wrong_content_with_right_checksums_on_any_copy() {
    let (cluster, engines, pg, _objects) = three_with_an_object().await;
    let lost = Change::Forget { object: key(0) };
    let outdated = Change::write(key(0), 7, bytes("old"));
    for (member, change) in [(1, outdated.clone()), (0, lost), (0, outdated)] {
        let map = cluster.placed(3).await;
        let engine = &engines[engine_number(&map, map.pgs[&pg].members[member])];
        engine.commit(&[Transaction { pg, changes: vec![change] }]).unwrap();
        cluster.mon.admin().start_scrub().await.unwrap();
        repaired(engine, pg, &[b'x'; 200_000]).await;
    }
    assert_eq!(cluster.objects().read(object(0), 0, 0, 10).await.unwrap(), "xxxxxxxxxx");
}

#[tokio::test(flavor = "multi_thread")]
async fn i10_an_object_without_a_good_copy_fails_alone_and_can_be_deleted() {
    let (cluster, engines, pg, objects) = three_with_an_object().await;
    let config = cluster.map.current().pgs[&pg].config;
    assert!(engines.iter().all(|engine| engine.corrupt_block(pg, key(0), 0)));
    for outcome in within(futures_util::future::join_all((0..8).map(|at| objects.read(object(0), 0, at, 5)))).await {
        assert_eq!(outcome.unwrap_err().reason, Reason::Corrupt);
    }
    assert_eq!(within(objects.read(object(0), 0, 150_000, 1)).await.unwrap(), "x");
    within(objects.trim(object(0), 1, TrimKind::Delete, 0, 0)).await.unwrap();
    let map = cluster.mon.get_map(pando_proto::Epoch(0)).await.unwrap();
    assert_eq!(map.pgs[&pg].config, config);
    cluster.assert_members_equal(&map);
}

#[tokio::test(flavor = "multi_thread")]
async fn i10_objects_that_each_have_one_good_copy_are_repaired_by_their_reads() {
    let (cluster, engines, pg, objects) = three_with_an_object().await;
    let map = cluster.map.current();
    let indexes = Vec::from_iter((0..).filter(|index| map.pg_of_object(DATA_POOL, Ino(9), *index) == pg).take(3));
    for (good, index) in indexes.iter().enumerate() {
        objects.write(object(*index), 0, 0, Bytes::from(vec![b'x'; 200_000])).await.unwrap();
        assert!((0..3).all(|number| number == good || engines[number].corrupt_block(pg, key(*index), 0)));
    }
    for index in &indexes {
        assert_eq!(within(objects.read(object(*index), 0, 0, 5)).await.unwrap(), "xxxxx");
    }
    // Only the objects that the primary could not read are repaired.
    let is_readable = |index: &&u64| engines.iter().all(|engine| engine.read(pg, key(**index), 0, 5).is_ok());
    assert_eq!(indexes.iter().filter(is_readable).count(), 2);
    assert_eq!(cluster.mon.get_map(pando_proto::Epoch(0)).await.unwrap().pgs[&pg].config, map.pgs[&pg].config);
}
