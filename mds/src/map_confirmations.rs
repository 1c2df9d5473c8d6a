//! The wait until other ranks have a map, so that none of them answers by an older one (R16, R107, R108).

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use pando_cluster_map::{ClusterMap, Feature};
use pando_mon_client::MapWatch;
use pando_proto::{Epoch, Error, Rank, Reason};

use crate::backends::Peers;

/// Time for one rank to confirm that it has a map.
const RANK_CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for all ranks to confirm.
const ALL_CONFIRM_TIMEOUT: Duration = Duration::from_secs(8);
const CONFIRM_RETRY_DELAY: Duration = Duration::from_millis(20);

/// Returns the ranks that may answer reads in the snapshots of other ranks, with their incarnations.
pub(crate) fn snapshot_servers(map: &ClusterMap) -> BTreeMap<Rank, u64> {
    let up = map.ranks.iter().filter(|(_, info)| info.up).map(|(rank, info)| (*rank, info.incarnation));
    let up = BTreeMap::from_iter(up);
    if map.supports(Feature::SnapshotRoutes) && up.len() > 1 { up } else { BTreeMap::new() }
}

/// Waits until these processes of ranks have the map.
///
/// Errors: Unavailable if one of them neither confirms nor goes down in time.
pub(crate) async fn await_confirmations(
    peers: &dyn Peers,
    maps: &MapWatch,
    ranks: BTreeMap<Rank, u64>,
    epoch: Epoch,
) -> Result<(), Error> {
    let confirming = ranks.into_iter().map(|(rank, incarnation)| confirm(peers, maps, rank, incarnation, epoch));
    let confirmed = tokio::time::timeout(ALL_CONFIRM_TIMEOUT, join_all(confirming)).await;
    let message = "a rank did not confirm the newest cluster map: nothing was changed";
    confirmed.map(drop).map_err(|_| Error::new(Reason::Unavailable, message))
}

/// Waits until a process of a rank has the map. A process that is down, or that was replaced, need not confirm: it
/// answers nothing without a lease, which comes with a later map (R13).
async fn confirm(peers: &dyn Peers, maps: &MapWatch, rank: Rank, incarnation: u64, epoch: Epoch) {
    loop {
        let map = maps.current();
        let Some(info) = map.ranks.get(&rank).filter(|info| info.up && info.incarnation == incarnation) else { return };
        let confirming = peers.await_map(info.address.clone(), epoch);
        match tokio::time::timeout(RANK_CONFIRM_TIMEOUT, confirming).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => tracing::debug!(%rank, %error, "a rank does not confirm a map"),
            Err(_) => {}
        }
        tokio::time::sleep(CONFIRM_RETRY_DELAY).await;
    }
}
