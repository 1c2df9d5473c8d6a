//! Steps of `pando pool migrate` (R51, R53).

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_mon_client::{MapWatch, MonClient};
use pando_osd_client::RecordClient;
use pando_proto::ids::MIGRATION_SUBTREE;
use pando_proto::mon::{GetStatusResponse, StoreReport, Stores};
use pando_proto::{Epoch, Error, Reason, Result, ShardId};
use pando_rpc::{Net, Shutdown};
use tokio::time::{Instant, sleep};

use crate::copy::ShardCopy;
use crate::{RecordStore, connect_database, saved_map};

/// Time without a renewal after which the ranks end a migration.
pub(crate) const MIGRATION_TIMEOUT: Duration = Duration::from_secs(10);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
/// Time for the daemons to report a store, for a map to arrive, and for the copy to make any progress.
const STEP_TIMEOUT: Duration = Duration::from_secs(40);
/// Time after which a reported problem counts, because a daemon may still be connecting.
const PROBLEM_DELAY: Duration = Duration::from_secs(5);
const STATUS_INTERVAL: Duration = Duration::from_millis(100);
/// Number of shards that are copied at the same time.
const PARALLEL_SHARDS: usize = 8;

/// Returns the stores after the end of a migration. An unused database is forgotten.
pub(crate) fn without_migration(mut stores: Stores) -> Stores {
    stores.migration = 0;
    if !stores.metadata_in_database {
        stores.database.clear();
    }
    stores
}

/// Changes of the stores of one cluster.
pub struct Migration {
    mons: MonClient,
    map: MapWatch,
    osds: RecordStore,
    /// The random number that marks this migration in the map.
    id: u64,
    shutdown: Shutdown,
}

impl Drop for Migration {
    fn drop(&mut self) {
        self.shutdown.stop();
    }
}

impl Migration {
    /// Connects to the cluster.
    ///
    /// Errors: no mon answers; another migration runs.
    pub async fn new(net: Arc<dyn Net>, mons: MonClient) -> Result<Self> {
        let status = mons.admin().status().await?;
        if status.stores.is_some_and(|stores| stores.migration != 0) && status.ranks_up > 0 {
            let message = "another migration runs; if its command has died, try again in 10 s";
            return Err(Error::new(Reason::InUse, message));
        }
        let shutdown = Shutdown::default();
        let map = mons.watch(mons.get_map(Epoch(status.map_epoch)).await?, shutdown.clone());
        let osds = RecordStore::Osds(RecordClient::new(net, map.clone(), shutdown.clone()));
        Ok(Self { mons, map, osds, id: uuid::Uuid::new_v4().as_u64_pair().0, shutdown })
    }

    /// Returns the current stores.
    pub fn stores(&self) -> Stores {
        self.map.current().stores.clone()
    }

    async fn set(&self, stores: &mut Stores) -> Result<()> {
        let epoch = self.mons.admin().set_stores(stores).await?;
        self.map.wait_for(epoch, STEP_TIMEOUT).await.map(drop)
    }

    /// Moves the records to a database, or with `None` to the placement groups.
    /// `progress` gets the number of records of each copied page.
    ///
    /// Errors: the caller should [`cancel`](Self::cancel) the migration.
    pub async fn move_records(&self, url: Option<&str>, progress: &dyn Fn(usize)) -> Result<()> {
        let mut stores = self.stores();
        if stores.metadata_in_database == url.is_some() {
            return Ok(());
        }
        if let Some(url) = url {
            url.clone_into(&mut stores.database);
        }
        let database = connect_database(&stores.database, &self.map.current()).await?;
        if url.is_some() {
            self.set(&mut stores).await?;
            self.wait_for_reports(stores.version, true, |status| status.database_reports).await?;
        }
        stores.migration = self.id;
        self.set(&mut stores).await?;
        let (source, destination) = if url.is_some() { (&self.osds, &database) } else { (&database, &self.osds) };
        let progress_at = Cell::new(Instant::now());
        let progress = |records| {
            progress_at.set(Instant::now());
            progress(records);
        };
        let mut copying = std::pin::pin!(self.copy_shards(source, destination, Epoch(stores.version), &progress));
        while tokio::time::timeout(RENEWAL_INTERVAL, &mut copying).await.ok().transpose()?.is_none() {
            if progress_at.get().elapsed() > STEP_TIMEOUT {
                return Err(Error::new(Reason::Storage, "the copy makes no progress: see `pando status`"));
            }
            self.set(&mut stores).await?;
        }
        stores.metadata_in_database = url.is_some();
        self.set(&mut without_migration(stores)).await
    }

    /// Changes the address of the database that has the records. Unless `is_same_database` says so, a write through the
    /// old address has to prove that the new one leads to the same database, and not to an outdated copy.
    ///
    /// Errors: the address is unchanged.
    pub async fn change_address(&self, url: &str, is_same_database: bool) -> Result<()> {
        let (mut stores, map) = (self.stores(), self.map.current());
        let new = connect_database(url, &map).await?;
        if !is_same_database {
            let unproven = |error: Error| {
                let message = format!("{}; if only its address has changed, add --same-database", error.message);
                Error::new(Reason::Storage, message)
            };
            let old = connect_database(&stores.database, &map).await.map_err(unproven)?;
            // No copy has a fence with this new version.
            self.set(&mut stores).await?;
            old.raise_fence(ShardId(0), MIGRATION_SUBTREE, Epoch(stores.version)).await?;
            if new.raise_fence(ShardId(0), MIGRATION_SUBTREE, Epoch(0)).await?.fence_epoch != stores.version {
                let message = "this is another database: migrate to `osds` first, and then to it";
                return Err(Error::new(Reason::InUse, message));
            }
        }
        let old_url = std::mem::replace(&mut stores.database, url.to_owned());
        self.set(&mut stores).await?;
        if self.map.current().ranks.values().any(|rank| rank.up)
            && let Err(error) = self.wait_for_reports(stores.version, true, |status| status.database_reports).await
        {
            self.set(&mut Stores { database: old_url, ..stores }).await?;
            return Err(error);
        }
        Ok(())
    }

    async fn copy_shards(
        &self,
        source: &RecordStore,
        destination: &RecordStore,
        epoch: Epoch,
        progress: &dyn Fn(usize),
    ) -> Result<()> {
        // From here on no rank acknowledges a commit, so that the map names all shards with acknowledged records.
        let map_epoch = self.wait_for_reports(epoch.0, false, |status| status.database_reports).await?;
        let shards = self.map.wait_for(map_epoch, STEP_TIMEOUT).await?.used_shards();
        let copy = |shard| ShardCopy { source, destination, shard, epoch, batch: 0, progress }.run();
        stream::iter(shards).map(Ok).try_for_each_concurrent(PARALLEL_SHARDS, copy).await?;
        if let RecordStore::Database(database) = destination {
            database.forget_promotions().await?;
            saved_map::replace(destination, &self.map.current()).await?;
        }
        Ok(())
    }

    /// Lets all OSDs check a bucket, and then makes the change with which they begin to copy a pool there.
    ///
    /// Errors: the caller should [`cancel`](Self::cancel) the migration.
    pub async fn use_bucket(&self, url: &str, change: impl FnOnce(&mut Stores)) -> Result<()> {
        let mut stores = Stores { bucket: url.to_owned(), ..self.stores() };
        self.set(&mut stores).await?;
        self.wait_for_reports(stores.version, true, |status| status.bucket_reports).await?;
        change(&mut stores);
        self.set(&mut stores).await
    }

    /// Ends this migration if it has not finished, and forgets stores that no pool uses.
    pub async fn cancel(&self) -> Result<()> {
        let current = self.mons.admin().status().await?.stores.unwrap_or_default();
        let mut stores = without_migration(current.clone());
        if !stores.metadata_in_bucket && !stores.data_in_bucket {
            stores.bucket.clear();
        }
        if stores != current && [0, self.id].contains(&current.migration) {
            self.set(&mut stores).await
        } else {
            Ok(())
        }
    }

    /// Waits until all daemons of one kind follow a version of the stores. Returns the epoch of the map at that time.
    async fn wait_for_reports(
        &self,
        version: u64,
        must_be_usable: bool,
        reports_of: fn(GetStatusResponse) -> Vec<StoreReport>,
    ) -> Result<Epoch> {
        let began = Instant::now();
        loop {
            let reports = reports_of(self.mons.admin().status().await?);
            if reports.is_empty() && must_be_usable {
                let message = "no daemon is up that could check the new store: see `pando status`";
                return Err(Error::new(Reason::Storage, message));
            }
            let is_late = |report: &&StoreReport| report.version < version || must_be_usable && !report.is_usable;
            let Some(StoreReport { daemon, problem, is_usable, .. }) = reports.iter().find(is_late) else {
                // The mon reads its map before the reports, so only the next answer has a map that is new enough.
                return Ok(Epoch(self.mons.admin().status().await?.map_epoch));
            };
            // The problem of a usable store is only a warning. Its daemon is just late.
            if must_be_usable && !is_usable && !problem.is_empty() && began.elapsed() > PROBLEM_DELAY {
                return Err(Error::new(Reason::Storage, format!("{daemon}: {problem}")));
            }
            if began.elapsed() > STEP_TIMEOUT {
                return Err(Error::new(Reason::Storage, format!("{daemon} reports no store: update its program")));
            }
            sleep(STATUS_INTERVAL).await;
        }
    }
}
