//! Cluster in this process, for targets that need a new one.

use anyhow::Context as _;
use pando_local_cluster::{LocalCluster, Options};
use tokio::runtime::Runtime;

use crate::leftovers::Scratch;

/// Running cluster. Dropping it stops the daemons and removes the data.
pub struct Embedded {
    runtime: Runtime,
    cluster: Option<LocalCluster>,
    _scratch: Scratch,
}

impl Embedded {
    /// Starts a new cluster. Its data are in a new directory in `options.data`, or in the system's temporary directory.
    pub fn start(options: Options) -> anyhow::Result<Self> {
        let scratch = Scratch::new(options.data.as_deref())?;
        let options = Options { data: Some(scratch.path().join("cluster")), ..options };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("cluster")
            .enable_all()
            .build()
            .context("cannot start a runtime")?;
        let cluster = runtime.block_on(LocalCluster::start(options)).context("cannot start a cluster")?;
        crate::network::use_credential(cluster.credential().as_deref())?;
        Ok(Self { runtime, cluster: Some(cluster), _scratch: scratch })
    }

    /// Returns the addresses of the mons, as `HOST:PORT,HOST:PORT`.
    pub fn mons(&self) -> String {
        self.cluster.as_ref().map(|cluster| cluster.mon_addresses().join(",")).unwrap_or_default()
    }

    /// Changes a setting of the cluster.
    pub fn set(&self, name: &str, value: u64) -> anyhow::Result<()> {
        let Some(cluster) = &self.cluster else { return Ok(()) };
        self.runtime.block_on(cluster.admin().admin().set_setting(name, &value.to_string()))?;
        Ok(())
    }

    /// Returns the number of syncs of the first OSD's engine.
    pub fn syncs(&self) -> u64 {
        self.cluster.as_ref().and_then(|cluster| cluster.commit_stats(0)).map_or(0, |stats| stats.commits)
    }

    /// Returns the address of the metadata server with rank 0.
    pub fn rank_address(&self) -> Option<String> {
        self.cluster.as_ref()?.mds_address().map(|address| address.to_string())
    }

    /// Kills the metadata server, and starts it again with an empty cache.
    pub fn restart_mds(&mut self) -> anyhow::Result<()> {
        self.kill_rank(0)?;
        self.start_rank(0)
    }

    /// Stops a rank like a crash.
    pub fn kill_rank(&mut self, rank: u32) -> anyhow::Result<()> {
        let Some(cluster) = &mut self.cluster else { return Ok(()) };
        Ok(self.runtime.block_on(cluster.kill_mds(rank))?)
    }

    /// Starts a rank that is not running.
    pub fn start_rank(&mut self, rank: u32) -> anyhow::Result<()> {
        let Some(cluster) = &mut self.cluster else { return Ok(()) };
        Ok(self.runtime.block_on(cluster.start_mds(rank))?)
    }
}

impl Drop for Embedded {
    fn drop(&mut self) {
        if let Some(cluster) = self.cluster.take() {
            self.runtime.block_on(cluster.shutdown());
        }
    }
}
