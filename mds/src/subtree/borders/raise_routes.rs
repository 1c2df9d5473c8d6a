//! Raising of route versions (R16): before the path of a subtree changes, every rank that serves the subtree, or one
//! below it, has a map in which the routes of clients are out of date.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use pando_cluster_map::ClusterMap;
use pando_mon_client::MapWatch;
use pando_proto::{Epoch, Error, Rank, Reason, SubtreeId};
use smallvec::SmallVec;

use crate::backends::{Mons, Peers};

/// Time for one rank to confirm that it has a map.
const RANK_CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for all ranks to confirm.
const ALL_CONFIRM_TIMEOUT: Duration = Duration::from_secs(8);
const CONFIRM_RETRY_DELAY: Duration = Duration::from_millis(20);
/// Time for this rank to receive the new map.
const MAP_WAIT: Duration = Duration::from_secs(10);

/// Raises the route versions of these subtrees and of all below them, and waits until every owner has the new map.
pub(in crate::subtree) async fn raise(
    mons: Rc<dyn Mons>,
    peers: Rc<dyn Peers>,
    maps: MapWatch,
    subtrees: SmallVec<SubtreeId, 2>,
) -> Result<SmallVec<SubtreeId, 2>, Error> {
    let epoch = mons.raise_routes(subtrees.to_vec()).await?;
    let map = maps.wait_for(epoch, MAP_WAIT).await?;
    let confirming =
        owners(&map, &subtrees).into_iter().map(|(rank, incarnation)| confirm(&peers, &maps, rank, incarnation, epoch));
    let confirmed = tokio::time::timeout(ALL_CONFIRM_TIMEOUT, join_all(confirming)).await;
    // A version that was raised in vain does no harm.
    confirmed.map_err(|_| {
        let message = "a rank that serves a subtree below did not confirm the change of its path: nothing was changed";
        Error::new(Reason::Unavailable, message)
    })?;
    Ok(subtrees)
}

/// Ranks that serve these subtrees, and all below them, with their incarnations.
fn owners(map: &ClusterMap, subtrees: &[SubtreeId]) -> BTreeMap<Rank, u64> {
    let below = map.with_descendants(subtrees.iter().copied());
    let owners = below.iter().filter_map(|id| map.subtrees.get(id)).map(|subtree| subtree.owner);
    owners.filter_map(|rank| map.ranks.get(&rank).map(|info| (rank, info.incarnation))).collect()
}

/// Waits until a process of a rank has the map. A process that is down, or that was replaced, need not confirm: the
/// next owner of its subtrees learns of them from a later map.
async fn confirm(peers: &Rc<dyn Peers>, maps: &MapWatch, rank: Rank, incarnation: u64, epoch: Epoch) {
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
