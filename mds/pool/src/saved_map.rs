//! The copy of the cluster map in the database (R57, R58).

use std::time::Duration;

use pando_cluster_map::{ClusterMap, MapRecords, SavedMap};
use pando_mon_client::{MapWatch, MonClient};
use pando_proto::ids::{SAVED_MAP_SHARD, SAVED_MAP_SUBTREE};
use pando_proto::osd::{CommitRequest, Record};
use pando_proto::{Epoch, Error, Result};
use pando_sql_records::{Database, RankProcess};
use tokio::sync::watch;

use crate::{RecordStore, losses};

/// Pause before the next comparison of the maps, after one has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How far a rank may use the database.
#[derive(Clone, Debug, Default)]
pub(crate) struct Clearance {
    /// The rank may read if this is not 0, and write under maps up to this epoch.
    pub epoch: Epoch,
    /// The reason why the rank may not use the database, with its cure.
    pub refusal: Option<String>,
}

/// Checks that the map of the mons continues the saved one. The saved map is read first, because other ranks may save
/// newer maps at any time.
async fn check(database: &Database, mons: &MonClient) -> Result<()> {
    let Some(saved) = SavedMap::decode(&database.get(SAVED_MAP_SHARD, &SavedMap::KEYS).await?)? else { return Ok(()) };
    mons.get_map(Epoch(0)).await?.check_follows(&saved, "the database")
}

/// Compares the maps, and then saves each new map, before the rank writes records under it. Returns only when
/// the database may lack commits.
pub(crate) async fn keep(
    database: &Database,
    own: RankProcess,
    mons: &MonClient,
    mut maps: MapWatch,
    clearance: &watch::Sender<Clearance>,
) -> Error {
    while let Err(error) = check(database, mons).await {
        let refusal = (!error.is_retryable()).then(|| error.message.clone());
        if refusal.is_some() && clearance.borrow().refusal.is_none() {
            tracing::error!("{}", error.message);
        }
        clearance.send_replace(Clearance { epoch: Epoch(0), refusal });
        tokio::time::sleep(RETRY_DELAY).await;
    }
    let mut saved = SavedMap::default();
    let mut map = maps.current();
    let mut checked_ranks = None;
    loop {
        // The subtrees of a rank that has ended are taken over only if the server has its commits (R174).
        let running = losses::running_ranks(&map);
        if checked_ranks.as_ref() != Some(&running) {
            if let Err(loss) = database.check_promotion(own, &running).await {
                return loss;
            }
            checked_ranks = Some(running);
        }
        let allow = || clearance.send_replace(Clearance { epoch: map.epoch, refusal: None });
        let MapRecords { records, has_decisions } = saved.update(&map);
        if !has_decisions {
            allow();
        }
        if let Err(error) = database.commit(&request(&map, records)).await {
            // A full database must still take deletes. The OSDs save the map too.
            tracing::debug!(%error, "the cluster map was not saved in the database");
            saved = SavedMap::default();
        }
        allow();
        map = maps.changed().await;
    }
}

/// Saves a map in a database that has no current records. An older map from an earlier use would lock the ranks out,
/// once the history has forgotten its era.
pub(crate) async fn replace(database: &RecordStore, map: &ClusterMap) -> Result<()> {
    database.commit(&request(map, SavedMap::default().update(map).records)).await.map(drop)
}

/// The commit has the epoch of the map. So the fence refuses it if another rank has saved a newer map (R2).
fn request(map: &ClusterMap, records: Vec<(bytes::Bytes, bytes::Bytes)>) -> CommitRequest {
    CommitRequest {
        shard: SAVED_MAP_SHARD.0.into(),
        subtree: SAVED_MAP_SUBTREE.0,
        epoch: map.epoch.0,
        batch: 1,
        puts: records.into_iter().map(|(key, value)| Record { key, value }).collect(),
        ..CommitRequest::default()
    }
}
