//! Configuration of a rank.

use std::net::SocketAddr;

use bytes::Bytes;
use pando_grammar::http::HttpOptions;
use pando_proto::ids::parse_cluster_id;
use pando_proto::{Error, Reason};

/// Default cache budget in bytes.
pub const DEFAULT_CACHE_BYTES: u64 = 256 << 20;

/// Configuration of one rank.
#[derive(Clone, Debug)]
pub struct Config {
    /// Addresses of mons, `host:port`; any of them will do.
    pub mons: Vec<String>,
    /// Address to listen on; port 0 takes a free port.
    pub listen: SocketAddr,
    /// `host:port` that clients and other ranks connect to; empty for the address it listens on.
    pub advertise: String,
    /// The port for metrics.
    pub http: Option<HttpOptions>,
    /// Number of the rank.
    pub rank: u32,
    /// The host that has reserved the number; empty if an administrator has chosen it.
    pub host: String,
    /// Id of the cluster, in 32 hexadecimal digits. Mons of another cluster are refused. Empty for the cluster of the
    /// mons.
    pub cluster_id: String,
    /// Memory for cached inodes, dentries and inline bodies, in bytes (I8).
    pub cache_bytes: u64,
    /// The user and the group that get `/` if this rank creates it. An existing `/` keeps its owner.
    pub root_owner: (u32, u32),
    /// Seed of the boot id, so that a simulated run can be repeated. `None` for a random id.
    pub boot_seed: Option<u64>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            mons: vec![pando_grammar::address::LOCAL_MON.to_owned()],
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            advertise: String::new(),
            http: None,
            rank: 0,
            host: String::new(),
            cluster_id: String::new(),
            cache_bytes: DEFAULT_CACHE_BYTES,
            root_owner: (0, 0),
            boot_seed: None,
        }
    }
}

impl Config {
    /// Returns the cluster id for the registration; empty for any cluster.
    pub(crate) fn cluster(&self) -> Result<Bytes, Error> {
        if self.cluster_id.is_empty() {
            return Ok(Bytes::new());
        }
        let id = parse_cluster_id(&self.cluster_id);
        let message = || format!("cluster_id is {:?}: a cluster id has 32 hexadecimal digits", self.cluster_id);
        id.map(|id| Bytes::copy_from_slice(&id)).ok_or_else(|| Error::new(Reason::InvalidRequest, message()))
    }

    /// Returns the boot id of this process start, which makes the registration idempotent.
    pub(crate) fn boot_id(&self) -> Vec<u8> {
        match self.boot_seed {
            Some(seed) => [seed.to_be_bytes(), u64::from(self.rank).to_be_bytes()].concat(),
            None => uuid::Uuid::new_v4().as_bytes().to_vec(),
        }
    }
}
