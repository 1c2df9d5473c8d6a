//! Options of a cluster in one process.

use std::path::PathBuf;

use pando_cluster_map::{Store, settings};
use pando_grammar::http::HttpOptions;
use pando_osd::engine::EngineKind;
use pando_proto::{Error, Reason};
use smart_default::SmartDefault;

/// Smallest cache budget of a rank. With less, the records of a single operation may not fit.
pub const MIN_MDS_CACHE_BYTES: u64 = 1 << 20;

/// Maximum number of ranks in one process.
pub const MAX_MDS: u32 = 64;

/// Options of a [`LocalCluster`](crate::LocalCluster).
#[derive(Clone, Debug, SmartDefault)]
pub struct Options {
    /// Data directory. `None` uses a temporary directory that is removed at the end.
    pub data: Option<PathBuf>,
    /// Number of mons: 1, 3 or 5.
    #[default(1)]
    pub mons: u32,
    /// Number of OSDs.
    #[default(3)]
    pub osds: u32,
    /// Number of ranks. With 0, nothing is served until another process starts one.
    #[default(1)]
    pub mds: u32,
    /// Number of copies of each record and object, 1 to 3.
    #[default(3)]
    pub replicas: u32,
    /// Engine of the OSDs.
    pub engine: EngineKind,
    /// Cache budget of each rank in bytes, at least [`MIN_MDS_CACHE_BYTES`].
    #[default(256 << 20)]
    pub mds_cache_bytes: u64,
    /// Port of the first mon. The others use the next ones. 0 chooses free ports, which stay the same for later starts.
    pub mon_port: u16,
    /// Value of the setting `inline_limit`, in bytes. `None` keeps the current value.
    pub inline_limit: Option<u64>,
    /// Value of the setting `lease_millis`. `None` keeps the current value.
    pub lease_millis: Option<u64>,
    /// Number of placement groups in the metadata pool. It is fixed when the cluster is created.
    #[default(16)]
    pub metadata_pgs: u32,
    /// Number of placement groups in the data pool. It is fixed when the cluster is created.
    #[default(32)]
    pub data_pgs: u32,
    /// Store of the records. `None` keeps that of an existing cluster, and means the OSDs for a new one.
    pub metadata_store: Option<Store>,
    /// Store of the objects, with the same meaning of `None`.
    pub data_store: Option<Store>,
}

/// The ways in which others reach a [`LocalCluster`](crate::LocalCluster).
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Access {
    /// The cluster is secured, as by [`start_secured`](crate::LocalCluster::start_secured).
    pub is_secured: bool,
    /// The console of the first mon. Further mons take the next ports, and the other daemons free ones for their metrics.
    pub console: Option<HttpOptions>,
    /// The console may listen beyond loopback although the cluster is not secured, so that anyone can use it.
    pub is_network_trusted: bool,
}

impl Access {
    /// Refuses a console that would admit other machines without a credential (R173).
    pub(crate) fn check(&self, data: Option<&std::path::Path>) -> Result<(), Error> {
        let Some(console) = &self.console else { return Ok(()) };
        let is_secured = self.is_secured || data.is_some_and(crate::credentials::Credentials::exist_in);
        if is_secured || self.is_network_trusted || !pando_grammar::network::is_beyond_loopback(console.listen) {
            return Ok(());
        }
        let message = format!(
            "the cluster has no credentials, so whoever reaches {} (--http) could use the console. To secure it, add \
             --secure. If you trust everyone on this network, add --trusted-network instead",
            console.listen.ip()
        );
        Err(Error::new(Reason::InvalidRequest, message))
    }
}

impl Options {
    /// Returns a value for `data_pgs` that fills so many OSDs evenly.
    pub fn suitable_data_pgs(osds: u32, replicas: u32) -> u32 {
        pando_cluster_map::data_pg_count(osds, replicas).min(1024)
    }

    /// Options for tests: the OSDs keep all data in memory.
    #[must_use]
    pub fn memory(self) -> Self {
        Self { engine: EngineKind::Memory, ..self }
    }

    /// Returns the stores of the records and of the objects for a new cluster.
    pub(crate) fn stores(&self) -> [Store; 2] {
        [&self.metadata_store, &self.data_store].map(|store| store.clone().unwrap_or_default())
    }

    /// Checks the numbers. The error says which are possible.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let refuse = |text: String| Err(Error::new(Reason::InvalidRequest, text));
        if ![1, 3, 5].contains(&self.mons) {
            return refuse(format!("{} mons: use 1, 3 or 5", self.mons));
        }
        if !(1..=64).contains(&self.osds) {
            return refuse(format!("{} OSDs in one process: use 1 to 64", self.osds));
        }
        if self.mds > MAX_MDS {
            return refuse(format!("{} ranks in one process: use 1 to {MAX_MDS}", self.mds));
        }
        if !(1..=3).contains(&self.replicas) || self.replicas > self.osds {
            let most = self.osds.min(3);
            return refuse(format!("{} replicas on {} OSDs: use 1 to {most}", self.replicas, self.osds));
        }
        if !(1..=1024).contains(&self.metadata_pgs) || !(1..=1024).contains(&self.data_pgs) {
            return refuse("placement groups: use 1 to 1024 in each pool".into());
        }
        if self.mds_cache_bytes < MIN_MDS_CACHE_BYTES {
            let given = self.mds_cache_bytes;
            return refuse(format!("{given} bytes of cache for a rank: use at least {MIN_MDS_CACHE_BYTES} (1M)"));
        }
        let [metadata, data] = self.stores();
        Store::combine(&metadata, &data)?;
        // The mons would refuse these values too, but only after all daemons have started.
        check_setting(settings::INLINE_LIMIT, self.inline_limit)?;
        check_setting(settings::LEASE_MILLIS, self.lease_millis)
    }
}

fn check_setting(name: &str, value: Option<u64>) -> Result<(), Error> {
    let (Some(value), Some(known)) = (value, settings::find(name)) else { return Ok(()) };
    if (known.min..=known.max).contains(&value) {
        return Ok(());
    }
    let text = format!("{name} {value}: use {} to {} ({})", known.min, known.max, known.help);
    Err(Error::new(Reason::InvalidRequest, text))
}
