//! Configuration of a mon.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use pando_cluster_map::PoolSpec;
use pando_grammar::http::HttpOptions;

use crate::Error;

/// Place of a mon's data.
#[derive(Debug)]
pub enum Storage {
    /// A data directory, which only this mon uses.
    Dir(PathBuf),
    /// A storage backend, for simulations.
    Backend(Box<dyn redb::StorageBackend>),
}

/// Configuration of a mon.
#[derive(Debug)]
pub struct Config {
    /// Number of this mon in the group, from 1.
    pub id: u64,
    /// Address to listen on. Port 0 takes a free port.
    pub listen: SocketAddr,
    /// Address for other processes. The default is the entry in `peers`, or else the address of `listen`.
    pub advertise: Option<String>,
    /// The port for the console and for metrics.
    pub http: Option<HttpOptions>,
    /// Place of the data.
    pub data: Storage,
    /// Members of the group, including this mon: number and `host:port`. A new cluster has 1, 3 or 5. The map names the
    /// mons that were added later.
    pub peers: BTreeMap<u64, String>,
    /// If set, the mon refuses a data directory of any other cluster.
    pub cluster_id: Option<[u8; 16]>,
    /// For the creation of a cluster: placement groups get their members when so many OSDs are up.
    pub expected_osds: u32,
    /// For the creation of a cluster: the metadata pool.
    pub metadata_pool: PoolSpec,
    /// For the creation of a cluster: the data pool.
    pub data_pool: PoolSpec,
    /// For the creation of a cluster: the external stores; see [`Store::combine`](pando_cluster_map::Store::combine).
    pub stores: pando_proto::mon::Stores,
    /// Length of a Raft tick. An election takes 10 to 20 ticks.
    pub tick: Duration,
    /// Number of log entries between snapshots.
    pub compact_every: u64,
    /// Seed for elections and ids, for simulations.
    pub election_seed: Option<u64>,
}

impl Config {
    /// The configuration of a single mon, with default values.
    pub fn new(id: u64, listen: SocketAddr, data: Storage) -> Self {
        Self {
            id,
            listen,
            advertise: None,
            http: None,
            data,
            peers: BTreeMap::new(),
            cluster_id: None,
            expected_osds: 1,
            metadata_pool: PoolSpec::new(1, 16),
            data_pool: PoolSpec::new(1, 32),
            stores: Default::default(),
            tick: Duration::from_millis(50),
            compact_every: 1000,
            election_seed: None,
        }
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        let refuse = |message: &str| Err(Error::Config(message.to_owned()));
        if self.id == 0 {
            return refuse("a mon's id must not be 0");
        }
        if !self.peers.is_empty() && !self.peers.contains_key(&self.id) {
            return Err(Error::Config(format!(
                "mon {} is not among its own peers: name all mons, this one too",
                self.id
            )));
        }
        if let Some((id, address)) =
            self.peers.iter().find(|(_, address)| !pando_grammar::address::is_complete(address))
        {
            return Err(Error::Config(format!("`{address}` of mon {id} is no address of the form host:port")));
        }
        if self.cluster_id == Some([0; 16]) {
            return refuse("a cluster id must not be zero");
        }
        if self.tick < Duration::from_millis(1) || self.tick > Duration::from_secs(1) {
            return refuse("tick has to be 1 ms to 1 s");
        }
        if self.compact_every == 0 {
            return refuse("compact_every must not be 0");
        }
        Ok(())
    }

    /// The numbers of all members, in order.
    pub(crate) fn members(&self) -> Vec<u64> {
        if self.peers.is_empty() { vec![self.id] } else { self.peers.keys().copied().collect() }
    }
}
