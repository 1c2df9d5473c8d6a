//! Creation of a cluster.

use std::collections::BTreeMap;

use pando_cluster_map::{ClusterMap, Command, CreateCluster, FEATURE_LEVEL, SetMon, SetSetting, settings};
use pando_rpc::Clock;

use crate::start::new_raft_id;
use crate::storage::RaftStorage;
use crate::{Config, Error, Storage};

/// Creates a cluster: writes the data directory of its first mon. Starts nothing.
///
/// The first mon is the only voter until the others have joined. Returns the id of the cluster.
///
/// Errors: invalid settings; a data directory that is in use or already has a cluster.
pub fn bootstrap(mut config: Config, clock: &dyn Clock) -> Result<[u8; 16], Error> {
    config.check()?;
    if !matches!(config.peers.len(), 0 | 1 | 3 | 5) {
        return Err(Error::Config("a cluster has 1, 3 or 5 mons".to_owned()));
    }
    let cluster_id = config.cluster_id.unwrap_or_else(|| new_cluster_id(config.election_seed));
    let mut map = new_map(&config, cluster_id)?;
    let raft_id = new_raft_id(&config, clock);
    // R57: the history of a new cluster continues no other one, also if the cluster gets an old id.
    map.feature_level = FEATURE_LEVEL;
    map.history.era = raft_id;
    for (id, mon) in &mut map.mons {
        mon.raft_id = if *id == config.id { raft_id } else { 0 };
    }
    let data = std::mem::replace(&mut config.data, Storage::Dir(std::path::PathBuf::new()));
    RaftStorage::create(&config, data, raft_id, &map)?;
    Ok(cluster_id)
}

fn new_map(config: &Config, cluster_id: [u8; 16]) -> Result<ClusterMap, Error> {
    // The mon records its own address when it starts.
    let own = BTreeMap::from([(config.id, String::new())]);
    let addresses = if config.peers.is_empty() { &own } else { &config.peers };
    let mut map = ClusterMap::default();
    map.apply(&Command::CreateCluster(CreateCluster {
        cluster_id: cluster_id.to_vec(),
        expected_osds: config.expected_osds,
        metadata: Some(config.metadata_pool),
        data: Some(config.data_pool),
        mons: addresses.iter().map(|(id, address)| SetMon { id: *id, address: address.clone() }).collect(),
    }))
    .and_then(|_| {
        let (name, value) = (settings::INLINE_LIMIT.to_owned(), settings::NEW_CLUSTER_INLINE_LIMIT.to_string());
        map.apply(&Command::SetSetting(SetSetting { name, value }))
    })
    .and_then(|_| map.apply(&Command::SetStores(config.stores.clone())))
    .map_err(|error| Error::Config(format!("no cluster can be made with these settings: {error}")))?;
    Ok(map)
}

fn new_cluster_id(seed: Option<u64>) -> [u8; 16] {
    match seed {
        None => *uuid::Uuid::new_v4().as_bytes(),
        Some(seed) => (u128::from(seed) << 64 | 0x7061_6e64_6f00_0001).to_be_bytes(),
    }
}
