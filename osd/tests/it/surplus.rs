//! Copies with much content that has to go (R85).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use bytes::Bytes;
use pando_osd::engine::memory::MemoryEngine;
use pando_osd::engine::{Change, Engine, EngineError, ObjectKey, ReadScope, ScanPage, Transaction, Usage, ViewReader};
use pando_osd_core::{Stored, keys};
use pando_proto::ids::METADATA_POOL;
use pando_proto::{Ino, PgId, ShardId};
use pando_test_support::wait::wait_until_async;

use crate::cluster::{Cluster, batch, bytes};

const RECORDS: usize = 10_000;
const OBJECTS: u64 = 300;

/// A memory engine that counts its work.
struct Counting {
    inner: MemoryEngine,
    most_deleted_records: AtomicUsize,
    most_deleted_objects: AtomicUsize,
    scanned_records: AtomicUsize,
}

impl Engine for Counting {
    fn commit(&self, transactions: &[Transaction]) -> Result<(), EngineError> {
        for transaction in transactions {
            self.most_deleted_objects.fetch_max(transaction.deleted_objects(), SeqCst);
            for change in &transaction.changes {
                if let Change::DeleteRange { start, end } = change {
                    let keys = self.inner.record_keys(transaction.pg, start, end, usize::MAX)?;
                    self.most_deleted_records.fetch_max(keys.len(), SeqCst);
                }
            }
        }
        self.inner.commit(transactions)
    }

    fn get(&self, pg: PgId, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.inner.get(pg, key)
    }

    fn scan(&self, pg: PgId, start: &[u8], end: &[u8], limit: usize, bytes: usize) -> Result<ScanPage, EngineError> {
        let page = self.inner.scan(pg, start, end, limit, bytes)?;
        self.scanned_records.fetch_add(page.records.len(), SeqCst);
        Ok(page)
    }

    fn with_view(&self, scope: ReadScope<'_>, read: &mut ViewReader<'_>) -> Result<(), EngineError> {
        self.inner.with_view(scope, read)
    }

    fn usage(&self) -> Result<Usage, EngineError> {
        self.inner.usage()
    }

    fn held_bytes(&self) -> Result<u64, EngineError> {
        self.inner.held_bytes()
    }
}

async fn counting_cluster(osds: usize) -> (Cluster, Vec<Arc<Counting>>) {
    let engine = |_| Counting {
        inner: MemoryEngine::new(1 << 30),
        most_deleted_records: AtomicUsize::default(),
        most_deleted_objects: AtomicUsize::default(),
        scanned_records: AtomicUsize::default(),
    };
    let engines: Vec<_> = (0..osds).map(engine).map(Arc::new).collect();
    let shared = engines.iter().map(|engine| Arc::clone(engine) as Arc<dyn Engine>).collect();
    (Cluster::with_engines(shared, osds as u32).await, engines)
}

#[tokio::test(flavor = "multi_thread")]
async fn r85_a_returning_copy_deletes_its_surplus_in_steps_without_reading_it() {
    let (mut cluster, engines) = counting_cluster(3).await;
    for shard in 0..2 {
        cluster.records().commit(batch(shard, 1, 1, &[("a", "first"), ("z", "last")])).await.unwrap();
    }
    cluster.kill(2);
    cluster.end_lease(2).await;
    cluster.placed(2).await;

    // The absent copies get content that the others have deleted, and no position from which they could catch up.
    let absent = &engines[2];
    for pg in cluster.map.current().pgs.keys().copied() {
        let record = |number| keys::record(ShardId(pg.index as u16), format!("m{number}").as_bytes());
        let object = |index| ObjectKey { ino: Ino(9), index };
        let mut changes: Vec<_> = match pg.pool {
            METADATA_POOL => {
                (0..RECORDS).map(|number| Change::Put { key: record(number), value: bytes("v") }).collect()
            }
            _ => (0..OBJECTS).map(|index| Change::write(object(index), 0, bytes("v"))).collect(),
        };
        let stored = Stored::decode(absent.get(pg, &keys::POSITION).unwrap()).unwrap();
        changes.push(Stored { incomplete: true, ..stored }.to_change());
        absent.commit(&[Transaction { pg, changes }]).unwrap();
    }
    cluster.start(2).await;
    let map = cluster.placed(3).await;

    assert!(absent.scanned_records.load(SeqCst) < RECORDS / 10, "the surplus was read");
    assert_eq!((absent.most_deleted_records.load(SeqCst), absent.most_deleted_objects.load(SeqCst)), (4000, 128));
    cluster.assert_members_equal(&map);
}

#[tokio::test(flavor = "multi_thread")]
async fn r85_a_copy_that_has_moved_is_deleted_in_steps() {
    let (mut cluster, engines) = counting_cluster(1).await;
    let keys: Vec<_> = (0..RECORDS).map(|number| format!("k{number}")).collect();
    for (number, keys) in (1..).zip(keys.chunks(1000)) {
        let puts: Vec<_> = keys.iter().map(|key| (key.as_str(), "v")).collect();
        for shard in 0..2 {
            cluster.records().commit(batch(shard, 1, number, &puts)).await.unwrap();
        }
    }
    cluster.engines.push(Arc::new(MemoryEngine::new(1 << 30)));
    cluster.nodes.push(None);
    cluster.start(1).await;

    let most_deleted = || engines[0].most_deleted_records.load(SeqCst);
    wait_until_async("a copy has moved and is deleted", async || {
        most_deleted() > 0 && cluster.has_no_leftovers(&cluster.map.current())
    })
    .await;
    assert_eq!(most_deleted(), 4000);
}
