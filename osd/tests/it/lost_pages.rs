//! Damage of which no member has a good copy is copied as damage, and harms nothing else (R183).

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use pando_osd::engine::memory::MemoryEngine;
use pando_osd::engine::{Engine, ObjectKey, Transaction};
use pando_osd_client::ObjectClient;
use pando_osd_core::{Stored, keys};
use pando_proto::ids::DATA_POOL;
use pando_proto::mon::{Damage, DamageCause};
use pando_proto::osd::{ObjectId, TrimKind};
use pando_proto::{Epoch, Ino, PgId, Reason, ShardId};
use pando_test_support::wait::{wait_until_async, within};

use crate::cluster::{Cluster, batch, bytes};

static CONTENT: [u8; 200_000] = [b'x'; 200_000];
/// The keys of the bodies of the files 1 and 2.
const BODIES: [&str; 2] = ["b\0\0\0\0\0\0\0\x01", "b\0\0\0\0\0\0\0\x02"];

/// OSDs that each have all data: two objects in one placement group, and the bodies of two small files.
struct Rig {
    cluster: Cluster,
    engines: Vec<Arc<MemoryEngine>>,
    objects: ObjectClient,
    pg: PgId,
    indexes: [u64; 2],
}

impl Rig {
    async fn new(size: u32) -> Self {
        let engines = Vec::from_iter((0..size).map(|_| Arc::new(MemoryEngine::new(1 << 30))));
        let cluster = Cluster::with_engines(engines.iter().map(|it| Arc::clone(it) as _).collect(), size).await;
        let map = cluster.map.current();
        let pg = map.pg_of_object(DATA_POOL, Ino(9), 0);
        let indexes = [0, (1..).find(|index| map.pg_of_object(DATA_POOL, Ino(9), *index) == pg).unwrap()];
        let rig = Self { objects: cluster.objects(), cluster, engines, pg, indexes };
        for number in 0..2 {
            rig.objects.write(rig.object(number), 0, 0, Bytes::from_static(&CONTENT)).await.unwrap();
        }
        rig.cluster.records().commit(batch(0, 1, 1, &[(BODIES[0], "one"), (BODIES[1], "two")])).await.unwrap();
        rig
    }

    fn object(&self, number: usize) -> ObjectId {
        ObjectId { pool: DATA_POOL.0, ino: 9, index: self.indexes[number], vintage: None }
    }

    fn key(&self, number: usize) -> ObjectKey {
        ObjectKey { ino: Ino(9), index: self.indexes[number] }
    }

    fn damage_record(&self, osd: usize, key: &str) {
        let pg = self.cluster.map.current().pg_of_shard(ShardId(0));
        assert!(self.engines[osd].corrupt_record(pg, &keys::record(ShardId(0), key.as_bytes())));
    }

    async fn stop_last(&mut self) {
        let last = self.engines.len() - 1;
        self.cluster.kill(last);
        self.cluster.end_lease(last).await;
        self.cluster.map_with("its end", |map| map.pgs.values().all(|pg| pg.members.len() == last)).await;
    }

    /// Replaces the last OSD by one with an empty disk.
    async fn replace_last(&mut self) {
        self.stop_last().await;
        let last = self.engines.len() - 1;
        let map = self.cluster.map.current();
        self.cluster.mon.admin().remove_osd(*map.osds.iter().find(|(_, osd)| !osd.up).unwrap().0).await.unwrap();
        // The logs in memory would bring the new copy all writes without a read of the disk.
        (0..last).for_each(|number| self.cluster.kill(number));
        for number in 0..last {
            self.cluster.end_lease(number).await;
            self.cluster.start(number).await;
        }
        self.engines[last] = Arc::new(MemoryEngine::new(1 << 30));
        self.cluster.engines.push(Arc::clone(&self.engines[last]) as _);
        self.cluster.nodes.push(None);
        self.cluster.start(last + 1).await;
    }

    async fn get(&self, key: &str) -> Result<Option<Bytes>, Reason> {
        let found = within(self.cluster.records().get(ShardId(0), vec![bytes(key)])).await;
        found.map(|mut values| values.remove(0)).map_err(|error| error.reason)
    }

    async fn reports(&self, is_expected: impl Fn(&[Damage]) -> bool) {
        let has_report = async || is_expected(&self.cluster.mon.admin().status().await.unwrap().scrub.unwrap().damage);
        wait_until_async("the damage is reported", has_report).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn r183_the_only_copy_fills_a_new_disk_although_it_is_damaged() {
    let mut rig = Rig::new(2).await;
    assert!(rig.engines[0].corrupt_block(rig.pg, rig.key(0), 70_000));
    rig.damage_record(0, BODIES[0]);
    rig.replace_last().await;
    let before = rig.cluster.placed(2).await;
    rig.reports(|damage| BTreeSet::from_iter(damage.iter().map(|it| it.ino)) == [1, 9].into()).await;
    for engine in &rig.engines {
        let read = |offset, length| engine.read(rig.pg, rig.key(0), offset, length);
        assert!(read(70_000, 1).is_err());
        assert_eq!([read(0, 65_536).unwrap(), read(81_920, 65_536).unwrap()], [&CONTENT[..65_536]; 2]);
    }
    assert_eq!(rig.get(BODIES[0]).await, Err(Reason::Corrupt));
    assert_eq!(rig.get(BODIES[1]).await, Ok(Some(bytes("two"))));
    let scan = within(rig.cluster.records().scan(ShardId(0), bytes("b"), bytes("c"), 9)).await;
    assert_eq!(scan.unwrap_err().reason, Reason::Corrupt);
    let (objects, object) = (&rig.objects, rig.object(0));
    assert_eq!(within(objects.read(object, 0, 70_000, 1)).await.unwrap_err().reason, Reason::Corrupt);
    assert_eq!(within(objects.write(object, 0, 70_000, bytes("new"))).await.unwrap_err().reason, Reason::Corrupt);
    within(objects.write(object, 0, 5, bytes("new"))).await.unwrap();
    within(objects.trim(object, 1, TrimKind::Truncate, 0, 0)).await.unwrap();
    within(objects.write(object, 1, 0, Bytes::from_static(&CONTENT))).await.unwrap();
    within(rig.cluster.records().commit(batch(0, 1, 2, &[(BODIES[0], "new")]))).await.unwrap();
    let after = rig.cluster.mon.get_map(Epoch(0)).await.unwrap();
    // Only the primaries may have been spread again.
    assert!(after.pgs.iter().all(|(id, pg)| pg.members.len() == 2 && pg.config <= before.pgs[id].config + 1));
    rig.cluster.assert_members_equal(&after);
    rig.reports(<[Damage]>::is_empty).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn r183_two_survivors_with_different_damage_lose_nothing() {
    let mut rig = Rig::new(3).await;
    for (number, body) in BODIES.into_iter().enumerate() {
        assert!(rig.engines[number].corrupt_block(rig.pg, rig.key(number), 0));
        rig.damage_record(number, body);
    }
    rig.replace_last().await;
    rig.cluster.placed(3).await;
    let is_whole = |engine: &Arc<MemoryEngine>| {
        let pg = rig.cluster.map.current().pg_of_shard(ShardId(0));
        (0..2).all(|number| engine.read(rig.pg, rig.key(number), 0, 1 << 20).is_ok_and(|data| data == CONTENT[..]))
            && engine.scan(pg, &[1], &[], 999, 1 << 20).is_ok()
    };
    assert!(is_whole(&rig.engines[2]), "the new copy could replace a member");
    wait_until_async("a scrub has repaired all copies", async || rig.engines.iter().all(is_whole)).await;
    assert_eq!([rig.get(BODIES[0]).await, rig.get(BODIES[1]).await], ["one", "two"].map(|body| Ok(Some(bytes(body)))));
}

#[tokio::test(flavor = "multi_thread")]
async fn r183_copies_with_damage_in_different_pages_of_one_object_are_combined() {
    let mut rig = Rig::new(3).await;
    for (engine, offset) in rig.engines.iter().zip([0, 199_999]) {
        assert!(engine.corrupt_block(rig.pg, rig.key(0), offset));
    }
    rig.replace_last().await;
    rig.cluster.placed(3).await;
    for engine in &rig.engines {
        assert_eq!(engine.read(rig.pg, rig.key(0), 0, 1 << 20).unwrap(), CONTENT[..]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn r183_a_copy_that_returns_gets_a_damaged_write_as_lost() {
    let mut rig = Rig::new(3).await;
    rig.stop_last().await;
    // The log in memory does not reach back over so many writes.
    for _ in 0..400 {
        rig.objects.write(rig.object(0), 0, 0, Bytes::from(vec![b'y'; 200_000])).await.unwrap();
    }
    assert!(rig.engines[..2].iter().all(|engine| engine.corrupt_block(rig.pg, rig.key(0), 0)));
    rig.cluster.start(2).await;
    rig.cluster.placed(3).await;
    assert!(rig.engines[2].read(rig.pg, rig.key(0), 0, 1).is_err(), "the old bytes are wrong");
    assert_eq!(rig.engines[2].read(rig.pg, rig.key(0), 150_000, 1).unwrap(), "y");
}

#[tokio::test(flavor = "multi_thread")]
async fn r183_a_copy_that_is_compared_in_full_keeps_what_no_other_can_read() {
    let mut rig = Rig::new(3).await;
    rig.stop_last().await;
    for _ in 0..400 {
        rig.objects.write(rig.object(1), 0, 0, Bytes::from(vec![b'y'; 200_000])).await.unwrap();
    }
    let shard_pg = rig.cluster.map.current().pg_of_shard(ShardId(0));
    for pg in [rig.pg, shard_pg] {
        let stored = Stored::decode(rig.engines[2].get(pg, &keys::POSITION).unwrap()).unwrap();
        let changes = vec![Stored { incomplete: true, progress: <_>::default(), ..stored }.to_change()];
        rig.engines[2].commit(&[Transaction { pg, changes }]).unwrap();
    }
    for osd in 0..2 {
        assert!((0..2).all(|number| rig.engines[osd].corrupt_block(rig.pg, rig.key(number), 0)));
        rig.damage_record(osd, BODIES[0]);
    }
    rig.cluster.start(2).await;
    rig.cluster.placed(3).await;
    assert!(rig.engines[2].read(rig.pg, rig.key(1), 0, 1).is_err(), "the old bytes are wrong");
    assert_eq!(within(rig.objects.read(rig.object(0), 0, 0, 200_000)).await.unwrap(), CONTENT[..]);
    assert_eq!(rig.get(BODIES[0]).await, Ok(Some(bytes("one"))));
}

#[tokio::test(flavor = "multi_thread")]
async fn r183_the_status_names_a_copy_that_cannot_be_copied() {
    let mut rig = Rig::new(2).await;
    rig.cluster.records().commit(batch(0, 1, 2, &[("inode", "no body")])).await.unwrap();
    rig.damage_record(0, "inode");
    rig.replace_last().await;
    rig.reports(|damage| damage.iter().any(|it| it.cause() == DamageCause::CannotBeCopied)).await;
    let warnings = rig.cluster.mon.admin().status().await.unwrap().warnings;
    assert!(warnings.iter().any(|it| it.contains("a damaged disk prevents the recovery")), "{warnings:?}");
}
