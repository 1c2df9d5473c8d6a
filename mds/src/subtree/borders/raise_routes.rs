//! Raising of route versions (R16): before the path of a subtree changes, every rank that serves the subtree, or one
//! below it, has a map in which the routes of clients are out of date.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_mon_client::MapWatch;
use pando_proto::{Error, Rank, SubtreeId};
use smallvec::SmallVec;

use crate::backends::{Mons, Peers};
use crate::map_confirmations::{await_confirmations, snapshot_servers};

/// Time for this rank to receive the new map.
const MAP_WAIT: Duration = Duration::from_secs(10);

/// Raises the route versions of these subtrees and of all below them, and waits until their ranks have the new map.
pub(in crate::subtree) async fn raise(
    mons: Rc<dyn Mons>,
    peers: Rc<dyn Peers>,
    maps: MapWatch,
    subtrees: SmallVec<SubtreeId, 2>,
) -> Result<SmallVec<SubtreeId, 2>, Error> {
    let epoch = mons.raise_routes(subtrees.to_vec()).await?;
    let map = maps.wait_for(epoch, MAP_WAIT).await?;
    // A version that was raised in vain does no harm.
    await_confirmations(&*peers, &maps, servers(&map, &subtrees), epoch).await?;
    Ok(subtrees)
}

/// Ranks that serve these subtrees, all below them, or their snapshots (R107), with their incarnations.
fn servers(map: &ClusterMap, subtrees: &[SubtreeId]) -> BTreeMap<Rank, u64> {
    let below = map.with_descendants(subtrees.iter().copied());
    let has_snapshots = below.iter().any(|id| map.snapshots_of(*id).next().is_some());
    let mut servers = if has_snapshots { snapshot_servers(map) } else { BTreeMap::new() };
    let owners = below.iter().filter_map(|id| map.subtrees.get(id)).map(|subtree| subtree.owner);
    servers.extend(owners.filter_map(|rank| map.ranks.get(&rank).map(|info| (rank, info.incarnation))));
    servers
}
