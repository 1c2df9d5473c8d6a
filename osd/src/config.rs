//! Configuration of an OSD.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pando_grammar::http::HttpOptions;
use pando_proto::mon::Holds;

use crate::engine::{Engine, EngineKind, EngineOptions};

/// Storage of an OSD.
#[derive(Clone, derive_more::Debug)]
pub enum Storage {
    /// A data directory, which is created if it does not exist.
    #[debug("{engine} in {}", path.display())]
    Directory {
        /// The path of the directory.
        path: PathBuf,
        /// The storage engine.
        engine: EngineKind,
        /// The options of the engine.
        options: EngineOptions,
    },
    /// An engine that the caller has opened, for tests and simulation.
    #[debug("a given engine")]
    Engine {
        /// The engine.
        engine: Arc<dyn Engine>,
        /// The identity of the disk (R26).
        uuid: [u8; 16],
    },
}

/// Configuration of an OSD.
#[derive(Clone, Debug)]
pub struct Config {
    /// Addresses of mons, `host:port`.
    pub mons: Vec<String>,
    /// The address to listen on; port 0 takes a free port.
    pub listen: SocketAddr,
    /// The address `host:port` that others use, if it differs from `listen`.
    pub advertise: Option<String>,
    /// The port for metrics.
    pub http: Option<HttpOptions>,
    /// The storage of the OSD.
    pub storage: Storage,
    /// The cluster of this OSD: mons and data directories of other clusters are refused. `None` means the cluster of
    /// the mons.
    pub cluster: Option<[u8; 16]>,
    /// Failure domain: replicas are spread over hosts.
    pub host: String,
    /// A new data directory is refused in the place of an OSD that the map still has, whatever disk it is on (R81).
    pub is_strict: bool,
    /// The relative share of data; the usual value is 1000.
    pub weight: u32,
    /// The pools for which the disk is meant. After the first start, the map decides (R143).
    pub holds: Holds,
    /// Engine calls run on the runtime instead of threads, and each commit takes `inline_sync`. For simulation.
    pub inline_io: bool,
    /// The duration of a simulated sync.
    pub inline_sync: Duration,
    /// Reads that the disk gets at once, each on a thread of its own.
    pub read_threads: usize,
    /// The threads for connections that carry only large data. With `inline_io`, there are none.
    pub data_threads: usize,
    /// Object headers kept in memory for each placement group.
    pub header_cache: usize,
    /// The percentage of the disk in use from which on only deletes are accepted (I9).
    pub full_ratio_percent: u8,
    /// The bucket to use instead of the one that the map names, for tests and simulation.
    pub bucket: Option<Arc<dyn crate::bucket::Bucket>>,
}

impl Config {
    /// Returns threads for the connections with large data in one direction.
    pub(crate) fn threads_for_data(&self) -> pando_rpc::DataThreads {
        pando_rpc::DataThreads::new(if self.inline_io { 0 } else { self.data_threads })
    }

    /// Creates a configuration with defaults for everything else.
    pub fn new(mons: Vec<String>, listen: SocketAddr, storage: Storage) -> Self {
        Self {
            mons,
            listen,
            advertise: None,
            http: None,
            storage,
            cluster: None,
            host: "localhost".to_owned(),
            is_strict: false,
            weight: 1000,
            holds: Holds::All,
            inline_io: false,
            inline_sync: Duration::from_micros(200),
            read_threads: 32,
            data_threads: pando_rpc::DataThreads::DEFAULT_COUNT,
            header_cache: 4096,
            full_ratio_percent: 95,
            bucket: None,
        }
    }
}
