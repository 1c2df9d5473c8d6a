//! The copy of the cluster map in the engine of an OSD (R57, R58).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pando_cluster_map::{ClusterMap, MapRecords, SavedMap};
use pando_mon_client::MonClient;
use pando_proto::{Epoch, Error, PgId, PoolId, Reason};

use crate::engine::{Change, Engine, Transaction};
use crate::engine_io::EngineIo;
use crate::pg::fetch::engine_error;

/// The records of the map are stored like those of a placement group. No map has this one.
pub(crate) const SAVED_MAP_PG: PgId = PgId { pool: PoolId(0), index: 0 };
/// Longest wait of the shared placement groups for a saved map. They must go on also while the own disk is full.
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between two offers of the saved map, while no mon answers.
const OFFER_INTERVAL: Duration = Duration::from_millis(500);

/// Reads the saved map. `None` if the data directory is new, or was last used by a program that saves no map.
pub(crate) fn load(engine: &dyn Engine) -> Result<Option<ClusterMap>, Error> {
    let values: Result<Vec<_>, _> = SavedMap::KEYS.iter().map(|key| engine.get(SAVED_MAP_PG, key)).collect();
    SavedMap::decode(&values.map_err(engine_error)?)
}

/// Returns the newest map of the mons. If `pando-mon --recover` runs in their place, the OSD hands in its saved map, and
/// waits until the recovered mon runs.
pub(crate) async fn fetch_map(
    mon: &MonClient,
    uuid: [u8; 16],
    saved: Option<&ClusterMap>,
) -> Result<Arc<ClusterMap>, Error> {
    let is_recovering = AtomicBool::new(false);
    let offer = || async {
        if mon.offer_map(uuid, saved).await? && !is_recovering.swap(true, Ordering::Relaxed) {
            tracing::info!("the mons are being recovered: this OSD has handed in its map, and waits");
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

/// Refuses a map that does not know a data directory with data, if the directory has no saved map to compare with. The
/// OSD would get a new id, and delete all its copies.
pub(crate) fn check_known(map: &ClusterMap, uuid: [u8; 16], stored: &[PgId]) -> Result<(), Error> {
    if stored.is_empty() || map.osds.values().any(|osd| osd.uuid == uuid) {
        return Ok(());
    }
    let message = "the cluster map does not know this OSD, although its data directory has data. If the mons were \
         restored from a backup or created anew, start them with their newest data directories. If the OSD was removed \
         by `pando osd rm`, empty its data directory";
    Err(Error::new(Reason::WrongCluster, message))
}

/// Writer of the saved map.
#[derive(Default)]
pub(crate) struct MapSaver {
    saved: SavedMap,
    /// The epoch of the last map that was submitted.
    epoch: Epoch,
}

impl MapSaver {
    /// Submits a map to the engine. The caller gives the map to the placement groups afterwards. Commits keep their
    /// order, so nothing that follows from the map becomes durable before it, and nobody has to wait.
    pub(crate) async fn save(&mut self, disk: &EngineIo, map: &ClusterMap) {
        if std::mem::replace(&mut self.epoch, map.epoch) == map.epoch {
            return;
        }
        let MapRecords { records, has_decisions } = self.saved.update(map);
        let changes = records.into_iter().map(|(key, value)| Change::Put { key, value }).collect();
        // If the commit fails, the engine refuses all later ones too.
        let saving = disk.commits.submit(Transaction { pg: SAVED_MAP_PG, changes });
        // Placement groups in the bucket have their own commits.
        if has_decisions && map.is_bucket_in_use() {
            let _ = tokio::time::timeout(SAVE_TIMEOUT, saving).await;
        }
    }
}
