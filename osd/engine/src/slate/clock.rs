//! [`DatabaseClock`]: the time of one database, which is never behind a time that the database has stored.
//!
//! SlateDB refuses writes and merges while its clock is behind its newest entry. An OSD whose clock was an hour ahead
//! would so block a database for an hour.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use chrono::{DateTime, Utc};
use object_store::ObjectStore;
use object_store::path::Path;
use slatedb::admin::Admin;
use slatedb::{Error, WalReader};
use slatedb_common::clock::{DefaultSystemClock, SystemClock, SystemClockTicker};
use tokio::time::Instant;

/// A clock that is ahead runs so much slower, until the clock of the machine has caught up.
const SLOWDOWN: u32 = 2;

/// See the [module](self).
#[derive(Debug)]
pub(super) struct DatabaseClock {
    machine: DefaultSystemClock,
    /// A time after all stored ones.
    earliest: DateTime<Utc>,
    started: Instant,
}

impl DatabaseClock {
    /// Reads the times in a database. A later commit of the former OSD fails one open; the next one sees it.
    pub async fn read(store: &Arc<dyn ObjectStore>, path: &Path) -> Result<Self, Error> {
        let stored = newest_millis(store, path).await?;
        let earliest = DateTime::from_timestamp_millis(stored.saturating_add(1)).unwrap_or_default();
        let machine = DefaultSystemClock::new();
        if (earliest - machine.now()).num_minutes() > 0 {
            tracing::warn!(%path, %earliest, "a database in the bucket has a time in the future: check the clocks of the OSDs");
        }
        Ok(Self { machine, earliest, started: Instant::now() })
    }
}

/// Returns the latest time of any table, merge or logged commit.
async fn newest_millis(store: &Arc<dyn ObjectStore>, path: &Path) -> Result<i64, Error> {
    let admin = Admin::builder(path.clone(), Arc::clone(store)).build();
    let Some(manifest) = admin.read_manifest(None).await? else { return Ok(0) };
    let mut ids: Vec<_> = manifest.all_sst_views().flat_map(|view| [view.id, view.sst.id.value()]).collect();
    ids.extend(manifest.last_compacted_l0_sst_view_id());
    if let Some(merges) = admin.read_compactions(None).await? {
        ids.extend(merges.recent_compactions().map(|merge| merge.id()));
    }
    let in_tables = ids.iter().map(|id| id.timestamp_ms() as i64).fold(manifest.last_l0_clock_tick(), i64::max);
    let log = WalReader::new(path.clone(), Arc::clone(store)).list(manifest.replay_after_wal_id() + 1..).await?;
    // The empty objects in the log are fences.
    for object in log.iter().rev() {
        let mut entries = object.iterator().await?;
        let mut newest = None;
        while let Some(entry) = entries.next().await? {
            newest = newest.max(entry.create_ts);
        }
        if let Some(newest) = newest {
            return Ok(newest.max(in_tables));
        }
    }
    Ok(in_tables)
}

impl SystemClock for DatabaseClock {
    fn now(&self) -> DateTime<Utc> {
        self.machine.now().max(self.earliest + self.started.elapsed() / SLOWDOWN)
    }

    fn sleep<'a>(&'a self, duration: Duration) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>> {
        self.machine.sleep(duration)
    }

    fn ticker(&self, duration: Duration) -> SystemClockTicker<'_> {
        self.machine.ticker(duration)
    }
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;
    use pando_rpc::Shutdown;
    use slatedb::Db;

    use super::*;
    use crate::SlateEngine;
    use crate::slate::shrink::flush_table;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_database_takes_writes_after_a_clock_was_ahead() {
        for is_in_table in [false, true] {
            let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
            let machine = DefaultSystemClock::new();
            let earliest = machine.now() + Duration::from_secs(3600);
            let ahead = Arc::new(DatabaseClock { machine, earliest, started: Instant::now() });
            let former = Db::builder("db", Arc::clone(&store)).with_system_clock(ahead).build().await.unwrap();
            former.put(b"x", b"1").await.unwrap();
            if is_in_table { flush_table(&former).await } else { former.flush().await }.unwrap();

            let engine = SlateEngine::open(store, "db".into(), false, Shutdown::default()).await.unwrap();
            engine.db.put(b"y", b"2").await.unwrap();
            flush_table(&engine.db).await.unwrap();
            assert_eq!(engine.db.get(b"x").await.unwrap().unwrap(), "1");
        }
    }
}
