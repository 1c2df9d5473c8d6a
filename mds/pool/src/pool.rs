//! [`MetadataPool`]: the records as a rank uses them, also during a migration (R51).

use std::cell::RefCell;
use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_mon_client::{Awaited, MapWatch, MonClient, Waits};
use pando_osd_client::RecordClient;
use pando_proto::mon::{StoreReport, Stores};
use pando_proto::osd::{CommitRequest, CommitResponse, RaiseFenceResponse};
use pando_proto::{Epoch, Error, Result, ShardId, SubtreeId};
use pando_rpc::Lease;
use pando_sql_records::{Database, Page, RankProcess};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::losses;
use crate::migration::{MIGRATION_TIMEOUT, without_migration};
use crate::saved_map::{self, Clearance};
use crate::store::{RecordStore, open_database, owner_of};

/// Time between two checks of a lease that has ended.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Time between two updates of the report about the database.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);

/// The records in the store that the map names. Clones share the connections.
#[derive(Clone)]
pub struct MetadataPool(Rc<Shared>);

struct Shared {
    osds: RecordClient,
    map: MapWatch,
    /// The lease of the rank. While it is valid, the rank learns of a migration before the copy begins.
    lease: Arc<Lease>,
    /// The database of the map with its URL.
    database: RefCell<Option<(String, Database)>>,
    /// The state of the saved map in the database, for which calls wait (R57, R58).
    clearance: watch::Sender<Clearance>,
    /// The waits of the rank, for `pando status`.
    waits: Waits,
}

impl MetadataPool {
    /// Creates the client of a rank. The rank has to run [`follow_stores`](Self::follow_stores).
    pub fn new(osds: RecordClient, map: MapWatch, lease: Arc<Lease>, waits: Waits) -> Self {
        Self(Rc::new(Shared { osds, map, lease, database: RefCell::default(), clearance: Default::default(), waits }))
    }

    /// Checks the database before a rank registers. A rank of a working cluster starts also during an outage.
    ///
    /// Errors: the rank cannot use the database; the message has the cure.
    pub async fn check(map: &ClusterMap) -> Result<()> {
        if !map.stores.metadata_in_database {
            return Ok(());
        }
        let database = open_database(&map.stores.database, map);
        let checking = async {
            database.connected().await?;
            database.check_recorded_loss().await
        };
        match checking.await {
            Err(error) if error.is_retryable() && map.is_database_in_use() => {
                tracing::warn!("{}; the rank waits for the database", error.message);
                Ok(())
            }
            checked => checked,
        }
    }

    /// Saves the map in the database, reports the state of the database, and ends a migration whose command has died.
    /// Returns only when the database may lack commits, so that the rank `own` has to stop (R174).
    pub async fn follow_stores(self, mons: MonClient, own: RankProcess) -> Error {
        tokio::select! {
            biased;
            loss = self.save_maps(&mons, own) => loss,
            never = self.report_stores(&mons) => match never {},
        }
    }

    /// Saves the maps while the records are in a database, and watches for a loss of commits there.
    async fn save_maps(&self, mons: &MonClient, own: RankProcess) -> Error {
        loop {
            let map = self.wait_for_map(|map| map.stores.metadata_in_database).await;
            let has_moved = |newer: &ClusterMap| location(&newer.stores) != location(&map.stores);
            let Some(database) = self.database(&map) else { return std::future::pending().await };
            tokio::select! {
                biased;
                _ = self.wait_for_map(has_moved) => {}
                loss = saved_map::keep(&database, own, mons, self.0.map.clone(), &self.0.clearance) => return loss,
                loss = losses::watch(&database, own, &self.0.map) => return loss,
            }
            self.0.clearance.send_replace(Clearance::default());
        }
    }

    async fn report_stores(&self, mons: &MonClient) -> Infallible {
        let (mut maps, mut version, mut changed_at) = (self.0.map.clone(), 0, Instant::now());
        loop {
            let map = maps.current();
            if version != map.stores.version {
                (version, changed_at) = (map.stores.version, Instant::now());
            }
            let mut report = self.database(&map).map(|database| database.report()).unwrap_or_default();
            if let Some(refusal) = &self.0.clearance.borrow().refusal {
                report.problem.clone_from(refusal);
                report.is_advice = false;
            }
            mons.report_store(StoreReport { version, ..report });
            if map.stores.migration != 0 && changed_at.elapsed() > MIGRATION_TIMEOUT {
                let outcome = mons.admin().set_stores(&mut without_migration(map.stores.clone())).await;
                tracing::warn!(
                    ?outcome,
                    "`pando pool migrate` has stopped responding: the records stay in their old store"
                );
            }
            tokio::select! {
                biased;
                _ = maps.changed() => {}
                () = sleep(REPORT_INTERVAL), if !map.stores.database.is_empty() => {}
            }
        }
    }

    fn database(&self, map: &ClusterMap) -> Option<Database> {
        let (mut known, url) = (self.0.database.borrow_mut(), &map.stores.database);
        if known.as_ref().map_or("", |(url, _)| url) != url {
            *known = match known.take() {
                _ if url.is_empty() => None,
                // The new address may be that of a promoted standby.
                Some((_, old)) if map.stores.metadata_in_database => {
                    Some((url.clone(), old.at_new_address(url, owner_of(map))))
                }
                _ => Some((url.clone(), open_database(url, map))),
            };
        }
        known.as_ref().map(|(_, database)| database.clone())
    }

    /// Commits a batch. Returns only when the outcome is definite (R7).
    pub async fn commit(self, request: CommitRequest) -> Result<CommitResponse> {
        let shard = ShardId(request.shard as u16);
        self.run(shard, Some((SubtreeId(request.subtree), request.epoch)), async |store| store.commit(&request).await)
            .await
    }

    /// Raises a subtree's fence in a shard.
    pub async fn raise_fence(self, shard: ShardId, subtree: SubtreeId, epoch: Epoch) -> Result<RaiseFenceResponse> {
        self.run(shard, Some((subtree, epoch.0)), async |store| store.raise_fence(shard, subtree, epoch).await).await
    }

    /// Returns the values of `keys`, in the same order.
    pub async fn get(self, shard: ShardId, keys: Vec<Bytes>) -> Result<Vec<Option<Bytes>>> {
        self.run(shard, None, async |store| store.get(shard, keys.clone()).await).await
    }

    /// Returns records from `start` to before `end`.
    pub async fn scan(self, shard: ShardId, start: Bytes, end: Bytes, limit: u32) -> Result<Page> {
        self.run(shard, None, async |store| store.scan(shard, start.clone(), end.clone(), limit).await).await
    }

    /// Runs a call until it has a result from the current store. `writer` is the subtree epoch of a write.
    async fn run<T>(
        &self,
        shard: ShardId,
        writer: Option<(SubtreeId, u64)>,
        call: impl AsyncFn(RecordStore) -> T,
    ) -> T {
        let _waiting = self.0.waits.begin(awaited(&self.0.map.current(), shard));
        loop {
            let may_run = |map: &ClusterMap| {
                writer.is_none_or(|(subtree, epoch)| map.stores.migration == 0 && map.has_granted(subtree, epoch))
            };
            let map = self.wait_for_map(may_run).await;
            let database = self.database(&map).filter(|_| map.stores.metadata_in_database);
            let store = database.map_or_else(|| RecordStore::Osds(self.0.osds.clone()), RecordStore::Database);
            // A migration may have missed a write. The fences are copied too, so the write can be repeated (R2).
            let is_outdated = |newer: &ClusterMap| match writer {
                Some(_) => newer.stores.version != map.stores.version,
                None => location(&newer.stores) != location(&map.stores),
            };
            let calling = async {
                if matches!(store, RecordStore::Database(_)) {
                    let needed = if writer.is_some() { map.epoch } else { Epoch(1) };
                    // The sender lives as long as this pool.
                    let _ = self.0.clearance.subscribe().wait_for(|clearance| clearance.epoch >= needed).await;
                }
                call(store).await
            };
            let result = tokio::select! {
                biased;
                result = calling => result,
                _ = self.wait_for_map(is_outdated) => continue,
            };
            while !self.0.lease.is_valid() {
                sleep(LEASE_CHECK_INTERVAL).await;
            }
            if !is_outdated(&self.0.map.current()) {
                return result;
            }
        }
    }

    async fn wait_for_map(&self, is_wanted: impl Fn(&ClusterMap) -> bool) -> Arc<ClusterMap> {
        let (mut maps, mut map) = (self.0.map.clone(), self.0.map.current());
        while !is_wanted(&map) {
            map = maps.changed().await;
        }
        map
    }
}

/// Returns the store that has the records of a shard.
fn awaited(map: &ClusterMap, shard: ShardId) -> Awaited {
    if map.stores.metadata_in_database { Awaited::Database } else { Awaited::Pg(map.pg_of_shard(shard)) }
}

/// Returns the URL of the database if the records are there.
fn location(stores: &Stores) -> Option<&str> {
    stores.metadata_in_database.then_some(&stores.database)
}
