//! The copies of the cluster map in the engine of an OSD, and in the bucket (R57, R58).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::{ClusterMap, SavedMap};
use pando_mon_client::MonClient;
use pando_proto::{Epoch, Error, PgId, Reason, Result};
use tokio::sync::watch;

use crate::bucket::{BucketState, newest_saved_map};
use crate::config::Config;
use crate::engine::{Change, Engine, SAVED_MAP_PG, Transaction};
use crate::engine_io::EngineIo;
use crate::pg::fetch::engine_error;

/// Longest wait of the shared placement groups for the map on the own disk. They must go on also while the own disk is full.
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause before a map is written to the bucket again.
const BUCKET_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Pause between two offers of the saved map, while no mon answers.
const OFFER_INTERVAL: Duration = Duration::from_millis(500);

/// Reads the saved map. `None` if the data directory is new, or was last used by a program that saves no map.
pub(crate) fn load(engine: &dyn Engine) -> Result<Option<ClusterMap>> {
    let values: Result<Vec<_>, _> = SavedMap::KEYS.iter().map(|key| engine.get(SAVED_MAP_PG, key)).collect();
    SavedMap::decode(&values.map_err(engine_error)?)
}

/// Returns the newest map of the mons. If `pando-mon --recover` runs in their place, the OSD hands in its saved map, and
/// waits until the recovered mon runs.
pub(crate) async fn fetch_map(
    config: &Config,
    mon: &MonClient,
    uuid: [u8; 16],
    saved: Option<&ClusterMap>,
) -> Result<Arc<ClusterMap>> {
    let is_recovering = AtomicBool::new(false);
    let offer = || async {
        let Some(answer) = mon.offer_map(uuid, saved, None).await? else { return Ok(()) };
        if !is_recovering.swap(true, Ordering::Relaxed) {
            tracing::info!("the mons are being recovered: this OSD has handed in its map, and waits");
        }
        if !answer.bucket.is_empty() {
            match newest_saved_map(config, &answer.bucket).await {
                Ok(of_bucket) => drop(mon.offer_map(uuid, saved, of_bucket.as_ref()).await?),
                Err(error) => tracing::warn!(%error, "cannot read the maps in the bucket"),
            }
        }
        Ok::<_, Error>(())
    };
    // Offers are made beside the call, because a call to mons without a majority takes long.
    let keep_offering = || async {
        loop {
            tokio::time::sleep(OFFER_INTERVAL).await;
            if let Err(refusal) = offer().await {
                return refusal;
            }
        }
    };
    loop {
        let error = tokio::select! {
            biased;
            fetched = mon.get_map(Epoch(0)) => match fetched {
                Ok(map) => return Ok(map),
                Err(error) => error,
            },
            refusal = keep_offering() => return Err(refusal),
        };
        offer().await?;
        if !is_recovering.load(Ordering::Relaxed) {
            return Err(error);
        }
        tokio::time::sleep(OFFER_INTERVAL).await;
    }
}

/// Refuses a map that does not know a data directory with data. The OSD would get a new id, and delete all its
/// copies, which after `pando osd lost` may be the only ones (R81).
pub(crate) fn check_known(map: &ClusterMap, uuid: [u8; 16], stored: &[PgId]) -> Result<()> {
    if stored.is_empty() || map.osds.values().any(|osd| osd.uuid == uuid) {
        return Ok(());
    }
    let message = "the cluster map does not know this OSD, although its data directory has data, which stays as it \
         is. If the OSD was removed by `pando osd rm` or `pando osd lost`, and you no longer need that data, empty the \
         directory: then it joins as a new OSD. If the mons were restored from a backup or recreated, start them with \
         their newest data directories";
    Err(Error::new(Reason::WrongCluster, message))
}

/// Refuses mons whose map does not continue the one in the bucket. A new OSD has nothing else to compare with, and would
/// serve the placement groups in the bucket.
pub(crate) async fn check_bucket(config: &Config, mon: &MonClient, map: &ClusterMap) -> Result<()> {
    if !map.stores.metadata_in_bucket && !map.stores.data_in_bucket {
        return Ok(());
    }
    let Some(saved) = newest_saved_map(config, &map.stores.bucket).await? else { return Ok(()) };
    // Other OSDs may have saved a newer map than `map`.
    let newest = mon.get_map(Epoch(0)).await?;
    if saved.epoch < newest.history.recovered_at { Ok(()) } else { newest.check_follows(&saved, "the bucket") }
}

/// Writer of the saved map.
#[derive(Default)]
pub(crate) struct MapSaver {
    saved: SavedMap,
    /// The epoch of the last map that was submitted.
    epoch: Epoch,
    /// The encoded map that the bucket does not have yet.
    for_bucket: watch::Sender<Option<Bytes>>,
}

impl MapSaver {
    /// Submits a map to the engine. The caller gives the map to the placement groups afterwards. Commits keep their
    /// order, so nothing that follows from the map becomes durable before it, and nobody has to wait.
    pub(crate) async fn save(&mut self, disk: &EngineIo, map: &ClusterMap, mut bucket: watch::Receiver<BucketState>) {
        if std::mem::replace(&mut self.epoch, map.epoch) == map.epoch {
            return;
        }
        let update = self.saved.update(map);
        let whole_map = update.whole_map();
        let changes = update.records.into_iter().map(|(key, value)| Change::Put { key, value }).collect();
        // If the commit fails, the engine refuses all later ones too.
        let on_disk = disk.commits.submit(Transaction { pg: SAVED_MAP_PG, changes });
        if whole_map.is_none() || !map.is_bucket_in_use() {
            return;
        }
        self.for_bucket.send_replace(whole_map);
        // Placement groups in the bucket have their own commits, which do not wait for those of the disk.
        let _ = tokio::time::timeout(SAVE_TIMEOUT, on_disk).await;
        if map.stores.metadata_in_bucket {
            // The bucket may be all that is left for a recovery.
            let mut unsaved = self.for_bucket.subscribe();
            tokio::select! {
                biased;
                _ = unsaved.wait_for(Option::is_none) => {}
                _ = bucket.wait_for(Result::is_err) => {}
            }
        }
    }

    /// Returns the task that writes the maps to the bucket. The task never ends.
    pub(crate) fn bucket_writer(
        &self,
        uuid: [u8; 16],
        mut state: watch::Receiver<BucketState>,
    ) -> impl Future<Output = ()> + use<> {
        let waiting = self.for_bucket.clone();
        async move {
            let mut changes = waiting.subscribe();
            loop {
                // The check of the bucket shows that it belongs to this cluster.
                let bucket = state.borrow_and_update().clone();
                let map = changes.borrow_and_update().clone();
                let (Ok(bucket), Some(map)) = (bucket, map) else {
                    tokio::select! {
                        biased;
                        _ = changes.changed() => {}
                        Ok(()) = state.changed() => {}
                    }
                    continue;
                };
                match bucket.save_map(uuid, map.clone()).await {
                    Ok(()) => {
                        waiting.send_if_modified(|newest| newest.take_if(|newest| *newest == map).is_some());
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot save the cluster map in the bucket: the OSD tries again");
                        tokio::time::sleep(BUCKET_RETRY_DELAY).await;
                    }
                }
            }
        }
    }
}
