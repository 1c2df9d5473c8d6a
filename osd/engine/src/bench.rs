//! Measurement of the commits per second that a disk allows, for `floor` of the load generator.

use std::time::{Duration, Instant};

use bytes::Bytes;
use pando_proto::PgId;

use super::{Change, Engine, EngineError, Transaction};

/// Returns the durable commits per second. Each commit writes `records` records of `value_bytes` bytes, one commit
/// after the other, for `time`. At most `records` records remain in the engine.
///
/// # Errors
/// Those of [`Engine::commit`].
pub fn synced_commits(
    engine: &dyn Engine,
    pg: PgId,
    records: usize,
    value_bytes: usize,
    time: Duration,
) -> Result<f64, EngineError> {
    let value = Bytes::from(vec![0x5a; value_bytes]);
    let put = |number: usize| Change::Put { key: format!("bench/{number:08}").into(), value: value.clone() };
    let transaction = [Transaction { pg, changes: (0..records).map(put).collect() }];
    let start = Instant::now();
    let mut commits = 0u32;
    while start.elapsed() < time {
        engine.commit(&transaction)?;
        commits += 1;
    }
    Ok(f64::from(commits) / start.elapsed().as_secs_f64())
}
