//! Task that returns the space of deleted data to the bucket, also if nothing is written any more.
//!
//! SlateDB merges tables only when new ones pile up. So each commit stores an estimate of all bytes that were ever
//! deleted. When a database is idle and has much garbage, this task merges all its tables, and stores up to which
//! estimate it has done so. SlateDB deletes the old tables later.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use slatedb::admin::Admin;
use slatedb::compactor::{CompactionSpec, CompactionStatus, SourceId};
use slatedb::config::{FlushOptions, FlushType};
use slatedb::{Db, Error};
use tokio::time::sleep;

/// Key of the estimate of the deleted bytes.
pub(super) const DELETED_KEY: &[u8] = b"gd";
/// Key of the estimate at the start of the last merge.
const MERGED_KEY: &[u8] = b"gm";
/// A database is merged if at least this part of it is garbage, and at least so many bytes.
const GARBAGE_DIVISOR: u64 = 4;
const MIN_GARBAGE_BYTES: u64 = 1 << 20;
/// Idle times before a merge is tried again.
const RETRY_IDLE_TIMES: u32 = 10;

/// The counters of an open database.
#[derive(Default)]
pub(super) struct Activity {
    /// The estimate in the last commit.
    pub deleted_bytes: AtomicU64,
    pub commits: AtomicU64,
}

async fn read_counter(db: &Db, key: &[u8]) -> Result<Option<u64>, Error> {
    Ok(db.get(key).await?.and_then(|bytes| bytes[..].try_into().ok()).map(u64::from_be_bytes))
}

fn table_bytes(db: &Db) -> u64 {
    db.manifest().all_sst_views().map(|table| table.estimate_size()).sum()
}

/// Reads the estimate of the deleted bytes. 2d855d9 stored none, so all tables count as garbage until their first merge.
pub(super) async fn deleted_bytes(db: &Db) -> Result<u64, Error> {
    match read_counter(db, DELETED_KEY).await? {
        Some(bytes) => Ok(bytes),
        None => Ok(read_counter(db, MERGED_KEY).await?.unwrap_or_else(|| table_bytes(db))),
    }
}

pub(super) async fn flush_table(db: &Db) -> Result<(), Error> {
    db.flush_with_options(FlushOptions { flush_type: FlushType::MemTable }).await
}

/// See the [module](self).
pub(super) struct Shrinker {
    pub db: Db,
    pub admin: Admin,
    pub activity: Arc<Activity>,
    /// A database without a commit for this time is idle.
    pub idle_time: Duration,
}

impl Shrinker {
    /// Runs until the future is dropped.
    pub async fn run(self) {
        let mut merged_bytes = None;
        loop {
            let commits = self.activity.commits.load(Ordering::Relaxed);
            sleep(self.idle_time).await;
            if commits == self.activity.commits.load(Ordering::Relaxed)
                && let Err(error) = self.shrink(&mut merged_bytes).await
            {
                tracing::warn!(%error, "cannot give the space of deleted data back to the bucket yet");
            }
        }
    }

    async fn shrink(&self, merged_bytes: &mut Option<u64>) -> Result<(), Error> {
        let merged = match *merged_bytes {
            Some(known) => known,
            None => *merged_bytes.insert(read_counter(&self.db, MERGED_KEY).await?.unwrap_or(0)),
        };
        let deleted = self.activity.deleted_bytes.load(Ordering::Relaxed);
        if deleted.saturating_sub(merged) < MIN_GARBAGE_BYTES.max(table_bytes(&self.db) / GARBAGE_DIVISOR) {
            return Ok(());
        }
        flush_table(&self.db).await?;
        if self.merge_all().await? {
            // SlateDB deletes no table that is as new as the last one it has flushed. So this flush frees the others.
            self.db.put(MERGED_KEY, deleted.to_be_bytes()).await?;
            flush_table(&self.db).await?;
            *merged_bytes = Some(deleted);
        } else {
            sleep(self.idle_time * RETRY_IDLE_TIMES).await;
        }
        Ok(())
    }

    /// Merges all tables into one run. Returns false if another merge is in the way.
    async fn merge_all(&self) -> Result<bool, Error> {
        let state = self.admin.read_compactor_state_view().await?;
        if state.compactions().is_some_and(|all| all.recent_compactions().any(|merge| merge.active())) {
            return Ok(false);
        }
        let manifest = state.manifest();
        let runs = || manifest.compacted().iter().map(|run| run.id);
        let tables = manifest.l0().iter().map(|table| SourceId::SstView(table.id));
        let sources: Vec<SourceId> = tables.chain(runs().map(SourceId::SortedRun)).collect();
        if sources.is_empty() {
            return Ok(true);
        }
        let id = self.admin.submit_compaction(CompactionSpec::new(sources, runs().min().unwrap_or(0))).await?.id();
        loop {
            sleep(self.idle_time).await;
            match self.admin.read_compaction(id, None).await? {
                Some(merge) if merge.active() => {}
                ended => return Ok(ended.is_some_and(|merge| merge.status() == CompactionStatus::Completed)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::TryStreamExt as _;
    use object_store::ObjectStore;
    use object_store::memory::InMemory;
    use pando_proto::{Ino, PgId, PoolId};
    use pando_rpc::Shutdown;
    use slatedb::config::GarbageCollectorDirectoryOptions;

    use super::*;
    use crate::slate::{SlateEngine, settings};
    use crate::{Change, Engine as _, ObjectKey, Transaction};

    const PG: PgId = PgId { pool: PoolId(2), index: 0 };
    const MOMENT: Duration = Duration::from_millis(50);
    const OBJECT_BYTES: usize = 1 << 20;

    async fn open(store: &Arc<dyn ObjectStore>, idle_time: Duration) -> Arc<SlateEngine> {
        let mut settings = settings(MOMENT, false);
        settings.compactor_options.as_mut().unwrap().checkpoint_lifetime = 10 * MOMENT;
        let often =
            Some(GarbageCollectorDirectoryOptions { interval: Some(MOMENT), min_age: 10 * MOMENT, dry_run: false });
        let collector = settings.garbage_collector_options.as_mut().unwrap();
        collector.manifest_options = often;
        collector.wal_options = often;
        collector.compacted_options = often;
        Arc::new(
            SlateEngine::open_with(Arc::clone(store), "pg".into(), Shutdown::default(), settings, idle_time)
                .await
                .unwrap(),
        )
    }

    async fn commit(engine: &Arc<SlateEngine>, change: Change) {
        let engine = Arc::clone(engine);
        let committing = move || engine.commit(&[Transaction { pg: PG, changes: vec![change] }]);
        tokio::task::spawn_blocking(committing).await.unwrap().unwrap();
    }

    async fn stored_bytes(store: &Arc<dyn ObjectStore>) -> usize {
        store.list(None).try_fold(0, async |sum, object| Ok(sum + object.size as usize)).await.unwrap()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_bucket_shrinks_after_deletes_and_a_change_of_the_osd() {
        let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
        let object = |index| ObjectKey { ino: Ino(1), index };
        let data = Bytes::from(vec![7; OBJECT_BYTES]);
        let first = open(&store, Duration::from_secs(3600)).await;
        for index in 0..8 {
            commit(&first, Change::write(object(index), 0, data.clone())).await;
        }
        flush_table(&first.db).await.unwrap();
        for index in 1..8 {
            commit(&first, Change::Forget { object: object(index) }).await;
        }
        assert!(stored_bytes(&store).await > 8 * OBJECT_BYTES);

        let second = open(&store, MOMENT).await;
        let shrinking = async {
            // The old tables end so soon here that a busy database may not have read the new manifest by then.
            while stored_bytes(&store).await.max(table_bytes(&second.db) as usize) > 2 * OBJECT_BYTES {
                sleep(MOMENT).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), shrinking).await.expect("the bucket shrinks");
        let kept = tokio::task::spawn_blocking(move || second.read(PG, object(0), 0, u64::MAX)).await.unwrap();
        assert!(kept.unwrap() == data);
    }
}
