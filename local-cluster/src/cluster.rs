//! A whole cluster that runs on threads of this process.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pando_cluster_map::Store;
use pando_mon_client::MonClient;
use pando_osd::engine::commit::Stats as CommitStats;
use pando_proto::{Epoch, Error, Reason};

use crate::credentials::{ADMIN, Credentials};
use crate::daemon::Daemon;
use crate::layout::{Layout, mon_ports};
use crate::lock::Lock;
use crate::machine::Machine;
use crate::start;
use crate::{Access, HttpOptions, Options};

/// Maximum time until the mons of a new cluster have joined the first one. They need less than a second.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Time between two checks whether they have joined.
const JOIN_PAUSE: Duration = Duration::from_millis(50);

/// Directory of all daemons. A temporary one is removed at the end.
enum Data {
    Kept { dir: PathBuf, layout: Box<Layout>, _lock: Lock },
    Temporary(tempfile::TempDir),
}

impl Data {
    fn path(&self) -> &Path {
        match self {
            Self::Kept { dir, .. } => dir,
            Self::Temporary(dir) => dir.path(),
        }
    }
}

/// A cluster whose daemons run on threads of this process. Dropping it asks them to stop;
/// [`shutdown`](Self::shutdown) also waits.
pub struct LocalCluster {
    pub(crate) options: Options,
    data: Data,
    mons: BTreeMap<u32, Daemon>,
    osds: BTreeMap<u32, Daemon>,
    mds: BTreeMap<u32, Daemon>,
    pub(crate) peers: Vec<SocketAddr>,
    pub(crate) credentials: Credentials,
    console: Option<HttpOptions>,
    admin: MonClient,
    pub(crate) started_osds: start::StartedOsds,
    pub(crate) machine: Machine,
}

impl LocalCluster {
    /// Starts all daemons, and returns when they answer. The first call of a client waits until its subtree is served.
    /// The `/` of a new cluster belongs to the user of this process.
    ///
    /// # Errors
    /// - The options are invalid, or contradict the data directory.
    /// - A port is occupied.
    /// - Another process uses the data directory.
    /// - The data directory contains other data, data of another cluster, or a newer format, or the directory of a mon
    ///   is missing.
    pub async fn start(options: Options) -> Result<Self, Error> {
        Self::start_with(options, Access::default()).await
    }

    /// Starts a cluster that admits only callers with a [credential](Self::credential). Its authority is in the
    /// subdirectory `credentials` of the data directory, which stays secured for all later starts.
    ///
    /// # Errors
    /// The errors are those of [`start`](Self::start).
    pub async fn start_secured(options: Options) -> Result<Self, Error> {
        Self::start_with(options, Access { is_secured: true, ..Access::default() }).await
    }

    /// Starts a cluster that may be secured, and may have a console.
    ///
    /// # Errors
    /// The errors are those of [`start`](Self::start).
    pub async fn start_with(options: Options, access: Access) -> Result<Self, Error> {
        Self::start_on(Machine::default(), options, access).await
    }

    pub(crate) async fn start_on(machine: Machine, options: Options, access: Access) -> Result<Self, Error> {
        options.check()?;
        access.check(options.data.as_deref())?;
        let Access { is_secured, console, .. } = access;
        let (data, ports) = open_data(&options)?;
        let peers: Vec<SocketAddr> = ports.into_iter().map(|port| SocketAddr::from(([127, 0, 0, 1], port))).collect();
        let addresses = peers.iter().map(ToString::to_string).collect();
        let credentials = Credentials::open(data.path(), is_secured)?;
        let admin = MonClient::new(credentials.net_of(ADMIN)?, addresses)?;
        let (mons, osds, mds) = Default::default();
        let started_osds = start::StartedOsds::default();
        let mut cluster =
            Self { options, data, mons, osds, mds, peers, credentials, console, admin, started_osds, machine };
        match cluster.start_all().await {
            Ok(()) => Ok(cluster),
            Err(error) => {
                cluster.stop_all().await;
                Err(error)
            }
        }
    }

    async fn start_all(&mut self) -> Result<(), Error> {
        let cluster_id = match &self.data {
            Data::Kept { layout, .. } => layout.id()?,
            Data::Temporary(_) => None,
        };
        let is_new = cluster_id.is_none();
        if is_new {
            start::create_cluster(self).map_err(|error| in_directory(&self.dir("mon.0"), error))?;
        }
        // The mons start at the same time, because each needs the others to elect a leader.
        let starting: Vec<_> = (0..self.options.mons).map(|mon| start::mon(self, mon, cluster_id)).collect();
        for (mon, started) in (0..).zip(join(starting).await) {
            let started = started.map_err(|error| in_directory(&self.dir(&format!("mon.{mon}")), error))?;
            self.mons.insert(mon, started);
        }
        if is_new {
            self.until_all_mons_vote().await?;
        }
        self.learn_id().await?;
        self.update_urls().await?;
        let starting: Vec<_> = (0..self.options.osds).map(|osd| start::osd(self, osd)).collect();
        // New OSDs get their ids in the order of their directories.
        let started = if is_new { in_sequence(starting).await } else { join(starting).await };
        for (osd, started) in (0..).zip(started) {
            let started = started.map_err(|error| in_directory(&self.dir(&format!("osd.{osd}")), error))?;
            self.osds.insert(osd, started);
        }
        if let Some(limit) = self.options.inline_limit {
            self.admin.admin().set_setting("inline_limit", &limit.to_string()).await?;
        }
        if let Some(millis) = self.options.lease_millis {
            self.admin.admin().set_setting("lease_millis", &millis.to_string()).await?;
        }
        for rank in 0..self.options.mds {
            self.restart_mds(rank).await?;
        }
        Ok(())
    }

    /// Waits until the other mons have joined the first one. Until then, only the disk of the first mon has the map.
    async fn until_all_mons_vote(&self) -> Result<(), Error> {
        let deadline = tokio::time::Instant::now() + JOIN_TIMEOUT;
        while self.admin.admin().status().await?.voting_mons.len() < self.options.mons as usize {
            if tokio::time::Instant::now() > deadline {
                return Err(Error::new(Reason::Timeout, "the mons did not join each other in time: see their log"));
            }
            tokio::time::sleep(JOIN_PAUSE).await;
        }
        Ok(())
    }

    /// Compares the stores of the options with those of the map. A URL may differ, for example after a typing error.
    async fn update_urls(&self) -> Result<(), Error> {
        let map = self.admin.get_map(Epoch(1)).await?;
        let mut stores = map.stores.clone();
        let metadata = ("metadata", &self.options.metadata_store, Store::of_metadata(&stores));
        for (pool, wanted, current) in [metadata, ("data", &self.options.data_store, Store::of_data(&stores))] {
            match (wanted.as_ref().filter(|wanted| **wanted != current), &current) {
                (None, _) => {}
                (Some(Store::Bucket(url)), Store::Bucket(_)) => stores.bucket.clone_from(url),
                (Some(Store::Database(url)), Store::Database(_)) => {
                    pando_metadata_pool::connect_database(url, &map).await?;
                    stores.database.clone_from(url);
                }
                (Some(Store::Osds), Store::Bucket(url)) => {
                    let message =
                        format!("the {pool} pool cannot leave {url}: use another data directory for a new cluster");
                    return Err(Error::new(Reason::InvalidRequest, message));
                }
                (Some(wanted), _) => {
                    let message = format!(
                        "the {pool} store of this cluster is {current}: start without --{pool}-store, and run `pando pool \
                         migrate {pool} {wanted}`"
                    );
                    return Err(Error::new(Reason::InvalidRequest, message));
                }
            }
        }
        if stores != map.stores {
            self.admin.admin().set_stores(&mut stores).await?;
        }
        Ok(())
    }

    /// Stores the cluster id before there are any other data, so that the data always belong to a known cluster.
    async fn learn_id(&mut self) -> Result<(), Error> {
        let Data::Kept { dir, layout, .. } = &mut self.data else { return Ok(()) };
        let map = self.admin.get_map(Epoch(1)).await?;
        layout.learn_id(dir, map.cluster_id)
    }

    /// Returns the HTTP port of the mon with this number, or of another daemon.
    pub(crate) fn http(&self, mon: Option<u32>) -> Option<HttpOptions> {
        let mut http = self.console.clone()?;
        let first = http.listen.port();
        let port = mon.filter(|_| first != 0).and_then(|mon| first.checked_add(mon as u16)).unwrap_or(0);
        http.allows_other_port |= mon != Some(0);
        let is_port_of_mon = self.peers.iter().any(|mon| mon.port() == port);
        http.listen.set_port(if is_port_of_mon && http.allows_other_port { 0 } else { port });
        Some(http)
    }

    pub(crate) fn dir(&self, name: &str) -> PathBuf {
        self.data.path().join(name)
    }

    /// The file with the credential of an administrator, if the cluster is secured.
    pub fn credential(&self) -> Option<PathBuf> {
        self.credentials.path_of(ADMIN)
    }

    /// Addresses of the mons, as `host:port`. Clients connect to them.
    pub fn mon_addresses(&self) -> Vec<String> {
        self.peers.iter().map(ToString::to_string).collect()
    }

    /// Address of rank 0.
    pub fn mds_address(&self) -> Option<SocketAddr> {
        self.mds.get(&0).map(|rank| rank.address)
    }

    /// Addresses of the ranks that run here, by number.
    pub fn rank_addresses(&self) -> BTreeMap<u32, SocketAddr> {
        self.mds.iter().map(|(rank, daemon)| (*rank, daemon.address)).collect()
    }

    /// Addresses of the OSDs, by their number in this cluster.
    pub fn osd_addresses(&self) -> BTreeMap<u32, SocketAddr> {
        self.osds.iter().map(|(osd, daemon)| (*osd, daemon.address)).collect()
    }

    /// Counters of an OSD's commits, for measurements.
    pub fn commit_stats(&self, osd: u32) -> Option<CommitStats> {
        self.started_osds.lock().ok()?.get(&osd).map(|osd| osd.commits.read())
    }

    /// A client of the mons, for administration.
    pub fn admin(&self) -> &MonClient {
        &self.admin
    }

    /// Names of daemons that have ended by themselves. Their logs have the reasons.
    pub fn dead_daemons(&self) -> Vec<String> {
        let named = |kind: &'static str, daemons: &BTreeMap<u32, Daemon>| {
            let dead = daemons.iter().filter(|(_, daemon)| !daemon.is_alive());
            dead.map(|(number, _)| format!("{kind}.{number}")).collect::<Vec<_>>()
        };
        [named("mon", &self.mons), named("osd", &self.osds), named("mds", &self.mds)].concat()
    }

    /// Returns the name that `pando status` uses for a daemon of this cluster, such as `osd.0`. Directories and the
    /// methods of this type count mons and OSDs from 0, but the cluster map counts them from 1.
    pub fn name_in_status(&self, daemon: &str) -> String {
        let number = |prefix: &str| daemon.strip_prefix(prefix)?.parse::<u32>().ok();
        let osd = number("osd.").and_then(|osd| Some(self.started_osds.lock().ok()?.get(&osd)?.id));
        match (osd, number("mon.")) {
            (Some(id), _) => format!("{id} (directory {daemon})"),
            (None, Some(mon)) => format!("mon {} (directory {daemon})", u64::from(mon) + 1),
            (None, None) => daemon.to_owned(),
        }
    }

    /// Stops an OSD like a crash: the OSD does not return its lease.
    ///
    /// # Errors
    /// The OSD is not running.
    pub async fn kill_osd(&mut self, osd: u32) -> Result<(), Error> {
        kill(&mut self.osds, osd, "osd").await
    }

    /// Starts an OSD again on its directory.
    ///
    /// # Errors
    /// The OSD does not start.
    pub async fn restart_osd(&mut self, osd: u32) -> Result<(), Error> {
        let started = start::osd(self, osd).await?;
        self.osds.insert(osd, started);
        Ok(())
    }

    /// Stops a rank like a crash: the rank does not return its lease.
    ///
    /// # Errors
    /// The rank is not running.
    pub async fn kill_mds(&mut self, rank: u32) -> Result<(), Error> {
        kill(&mut self.mds, rank, "mds").await
    }

    /// Stops a rank cleanly: the rank moves its subtrees to other ranks, if there are any, and returns its lease.
    ///
    /// # Errors
    /// The rank is not running.
    pub async fn stop_mds(&mut self, rank: u32) -> Result<(), Error> {
        let daemon = take(&mut self.mds, rank, "mds")?;
        daemon.stop();
        daemon.wait().await;
        Ok(())
    }

    /// Starts another rank.
    ///
    /// # Errors
    /// The rank is running already, or does not start.
    pub async fn start_mds(&mut self, rank: u32) -> Result<(), Error> {
        if self.mds.get(&rank).is_some_and(Daemon::is_alive) {
            return Err(Error::new(Reason::InUse, format!("mds.{rank} runs in this cluster already")));
        }
        self.restart_mds(rank).await
    }

    /// Starts a rank again, and waits until it serves. This takes until the lease of its previous process has ended.
    ///
    /// # Errors
    /// The rank does not start.
    pub async fn restart_mds(&mut self, rank: u32) -> Result<(), Error> {
        let started = start::mds(self, rank).await?;
        self.mds.insert(rank, started);
        Ok(())
    }

    /// Stops all daemons cleanly, in the order ranks, OSDs, mons, and waits until they have ended.
    pub async fn shutdown(mut self) {
        self.stop_all().await;
    }

    async fn stop_all(&mut self) {
        for daemons in [&mut self.mds, &mut self.osds, &mut self.mons] {
            let stopping = std::mem::take(daemons);
            stopping.values().for_each(Daemon::stop);
            for daemon in stopping.into_values() {
                daemon.wait().await;
            }
        }
    }
}

async fn kill(daemons: &mut BTreeMap<u32, Daemon>, number: u32, kind: &str) -> Result<(), Error> {
    let mut daemon = take(daemons, number, kind)?;
    daemon.kill();
    daemon.wait().await;
    Ok(())
}

fn take(daemons: &mut BTreeMap<u32, Daemon>, number: u32, kind: &str) -> Result<Daemon, Error> {
    let unknown = || Error::new(Reason::UnknownId, format!("no {kind}.{number} runs in this cluster"));
    daemons.remove(&number).ok_or_else(unknown)
}

/// Runs all futures at the same time, and returns their results in order.
async fn join(starting: Vec<start::Starting>) -> Vec<Result<Daemon, Error>> {
    let running: Vec<_> = starting.into_iter().map(pando_rpc::spawn).collect();
    let mut results = Vec::with_capacity(running.len());
    for task in running {
        results.push(task.await.unwrap_or_else(|error| Err(Error::new(Reason::Internal, error.to_string()))));
    }
    results
}

/// Runs the futures one after the other, and returns their results.
async fn in_sequence(starting: Vec<start::Starting>) -> Vec<Result<Daemon, Error>> {
    let mut results = Vec::with_capacity(starting.len());
    for daemon in starting {
        results.push(daemon.await);
    }
    results
}

/// Adds the path of the data directory to the error of a daemon that refuses it.
fn in_directory(dir: &Path, error: Error) -> Error {
    if error.is_retryable() || error.message.contains(&*dir.to_string_lossy()) {
        return error;
    }
    Error { message: format!("{}: {}", dir.display(), error.message), ..error }
}

fn open_data(options: &Options) -> Result<(Data, Vec<u16>), Error> {
    if let Some(dir) = &options.data {
        let (layout, lock) = Layout::open(dir, options)?;
        let ports = layout.mon_ports.clone();
        return Ok((Data::Kept { dir: dir.clone(), layout: Box::new(layout), _lock: lock }, ports));
    }
    let dir = tempfile::Builder::new().prefix("pando-").tempdir();
    let dir = dir.map_err(|error| Error::new(Reason::Storage, format!("no temporary directory: {error}")))?;
    Ok((Data::Temporary(dir), mon_ports(options)?))
}
