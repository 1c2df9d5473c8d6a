//! A read of an object beside a change of it.

use std::sync::atomic::AtomicUsize;

use bytes::Bytes;
use pando_osd::engine::memory::MemoryEngine;
use pando_osd::engine::{Change, Engine, EngineError, ReadScope, Transaction, Usage, ViewReader};
use pando_osd::for_tests::Fetch;
use pando_osd_core::ObjectKey;
use pando_proto::{Ino, PgId, PoolId, Reason};

const PG: PgId = PgId { pool: PoolId(2), index: 0 };
const OBJECT: ObjectKey = ObjectKey { ino: Ino(77), index: 0 };

/// An engine whose object is truncated just before its data are read.
struct Overtaken(MemoryEngine);

impl Engine for Overtaken {
    fn commit(&self, transactions: &[Transaction]) -> Result<(), EngineError> {
        self.0.commit(transactions)
    }

    fn get(&self, pg: PgId, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.0.get(pg, key)
    }

    fn with_view(&self, scope: ReadScope<'_>, read: &mut ViewReader<'_>) -> Result<(), EngineError> {
        if matches!(scope, ReadScope::Data { .. }) {
            let raise = Change::SetHeader { object: OBJECT, generation: 1, deleted: false, sessions_before: 0 };
            let changes = vec![Change::Truncate { object: OBJECT, size: 1 }, raise];
            self.commit(&[Transaction { pg: PG, changes }])?;
        }
        self.0.with_view(scope, read)
    }

    fn held_bytes(&self) -> Result<u64, EngineError> {
        self.0.held_bytes()
    }

    fn usage(&self) -> Result<Usage, EngineError> {
        self.0.usage()
    }
}

#[test]
fn r22_a_read_that_a_truncate_overtakes_is_refused() {
    let engine = Overtaken(MemoryEngine::new(1 << 20));
    let changes = vec![Change::write(OBJECT, 0, "bytes".into())];
    engine.commit(&[Transaction { pg: PG, changes }]).unwrap();
    let read = Fetch::Read { object: OBJECT, offset: 0, length: 5, generation: 0, token: None };
    let refusal = read.evaluate(&engine, PG, 0, &AtomicUsize::new(0)).err();
    assert_eq!(refusal.map(|error| error.reason), Some(Reason::StaleGeneration));
}
