//! Helpers that start and stop mons, and wait with a deadline.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::ClusterMap;
use pando_mon::{Config, Handle, PoolSpec, Storage};
use pando_mon_client::{MapWatch, MonClient};
use pando_proto::mon::{GetStatusResponse, RegisterOsdRequest, RegisterRankRequest};
use pando_rpc::{Env, Lease, Shutdown};
use pando_test_support::ports::reserve_port;
use pando_test_support::wait::{DEADLINE, wait_until_async, within};

pub struct TestMon {
    pub env: Env,
    handle: Handle,
}

impl TestMon {
    /// Starts a mon. A single mon first gets a new cluster if it has none.
    pub async fn start(config: Config) -> Self {
        let env = Env::system();
        if config.peers.is_empty() {
            create_cluster(&config);
        }
        let handle = pando_mon::start(config, env.clone()).await.unwrap();
        Self { env, handle }
    }

    /// Starts a single mon whose daemons stay up without heartbeats.
    pub async fn start_with_long_leases(dir: &Path) -> Self {
        let mon = Self::start(single(dir)).await;
        mon.client().admin().set_setting("lease_millis", "60000").await.unwrap();
        mon
    }

    pub fn address(&self) -> String {
        self.handle.address().to_string()
    }

    pub fn client(&self) -> MonClient {
        client(vec![self.address()])
    }

    pub async fn stop(self) {
        self.env.shutdown.stop();
        within(self.handle.join()).await;
    }
}

pub fn client(mons: Vec<String>) -> MonClient {
    MonClient::new(Env::system().net, mons).unwrap().with_limit(DEADLINE)
}

pub fn any_port() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 0).into()
}

/// Creates a cluster in the directory of this mon, if there is none.
pub fn create_cluster(config: &Config) {
    let Storage::Dir(dir) = &config.data else { panic!("a directory") };
    let creation = Config { peers: config.peers.clone(), id: config.id, cluster_id: config.cluster_id, ..single(dir) };
    match pando_mon::bootstrap(creation, &pando_rpc::SystemClock) {
        Ok(_) | Err(pando_mon::Error::Exists { .. }) => {}
        Err(error) => panic!("{error}"),
    }
}

pub fn single(dir: &Path) -> Config {
    let mut config = Config::new(1, any_port(), Storage::Dir(dir.to_owned()));
    config.expected_osds = 3;
    config.metadata_pool = PoolSpec::new(3, 4);
    config.data_pool = PoolSpec::new(2, 8);
    config
}

/// Returns the configuration of a single mon that can start again on the same address.
pub fn single_on_reserved_port(dir: &Path) -> Config {
    Config { listen: (Ipv4Addr::LOCALHOST, reserve_port()).into(), ..single(dir) }
}

/// Waits until a daemon has got a lease.
pub async fn until_valid(lease: &Lease) {
    wait_until_async("the lease is valid", async || lease.is_valid()).await;
}

/// Returns a loopback address that no other test uses. The ports of a group must stay free while a mon is stopped. On
/// 127.0.0.1, the system may give them to any connection.
fn own_host() -> Ipv4Addr {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let [.., high, low] = std::process::id().to_be_bytes();
    Ipv4Addr::new(127, 64 | high & 63, low, NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Three mons on free ports.
pub struct Group {
    dir: tempfile::TempDir,
    pub peers: BTreeMap<u64, String>,
    pub mons: BTreeMap<u64, TestMon>,
    pub compact_every: u64,
}

impl Group {
    pub async fn start(compact_every: u64) -> Self {
        let mut group = Self::stopped(compact_every);
        create_cluster(&group.config(1));
        for id in 1..=3 {
            group.start_mon(id).await;
        }
        group.until_all_vote().await;
        group
    }

    /// Chooses addresses and directories, but starts nothing.
    pub fn stopped(compact_every: u64) -> Self {
        // All ports stay bound until all are known, so that they differ.
        let host = own_host();
        let held: Vec<TcpListener> = (0..3).map(|_| TcpListener::bind((host, 0)).unwrap()).collect();
        let address = |listener: &TcpListener| listener.local_addr().unwrap().to_string();
        let peers: BTreeMap<u64, String> = (1..).zip(held.iter().map(address)).collect();
        drop(held);
        let dir = tempfile::tempdir().unwrap();
        Self { dir, peers, mons: BTreeMap::new(), compact_every }
    }

    pub fn config(&self, id: u64) -> Config {
        let mut config = single(&self.dir.path().join(id.to_string()));
        config.id = id;
        config.listen = self.peers[&id].parse().unwrap();
        config.peers = self.peers.clone();
        config.compact_every = self.compact_every;
        config
    }

    pub async fn start_mon(&mut self, id: u64) {
        self.mons.insert(id, TestMon::start(self.config(id)).await);
    }

    /// Waits until each mon is a voter.
    pub async fn until_all_vote(&self) {
        self.status_when(|status| status.voting_mons == [1, 2, 3]).await;
    }

    /// Requests the status until it satisfies the condition.
    pub async fn status_when(&self, wanted: impl Fn(&GetStatusResponse) -> bool) -> GetStatusResponse {
        let admin = self.client().admin();
        let mut last = None;
        let waiting = async {
            loop {
                match admin.status().await {
                    Ok(status) if wanted(&status) => return status,
                    other => last = Some(other),
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let found = tokio::time::timeout(DEADLINE, waiting).await;
        found.unwrap_or_else(|_| panic!("no such status came: {last:?}"))
    }

    pub async fn stop_mon(&mut self, id: u64) {
        self.mons.remove(&id).unwrap().stop().await;
    }

    /// Deletes the data of a mon, as if its disk was lost.
    pub fn wipe(&self, id: u64) {
        std::fs::remove_dir_all(self.dir.path().join(id.to_string())).unwrap();
    }

    pub fn client(&self) -> MonClient {
        client(self.peers.values().cloned().collect())
    }

    pub async fn stop(mut self) {
        for (_, mon) in std::mem::take(&mut self.mons) {
            mon.stop().await;
        }
    }
}

pub fn osd(number: u8, boot: u8) -> RegisterOsdRequest {
    RegisterOsdRequest {
        cluster_id: Bytes::new(),
        uuid: vec![number; 16].into(),
        boot_id: vec![boot; 16].into(),
        address: format!("127.0.0.1:{}", 9000 + u16::from(number)),
        host: format!("host{number}"),
        weight: 1000,
        total_bytes: 1 << 40,
        ..RegisterOsdRequest::default()
    }
}

/// A call of another mon, without messages.
pub fn delivery(mon_id: u64) -> pando_proto::mon::DeliverRequest {
    pando_proto::mon::DeliverRequest { mon_id, feature_level: pando_cluster_map::FEATURE_LEVEL, ..Default::default() }
}

pub fn rank(boot: u8) -> RegisterRankRequest {
    RegisterRankRequest {
        cluster_id: Bytes::new(),
        rank: 0,
        boot_id: vec![boot; 16].into(),
        address: "127.0.0.1:9100".into(),
        host: String::new(),
        version: Some(pando_mon_client::version()),
    }
}

/// Follows the map until it satisfies the condition.
pub async fn map_when(watch: &mut MapWatch, wanted: impl Fn(&ClusterMap) -> bool) -> Arc<ClusterMap> {
    let seen = watch.clone();
    let waiting = async {
        let mut map = watch.current();
        while !wanted(&map) {
            map = watch.changed().await;
        }
        map
    };
    tokio::time::timeout(DEADLINE, waiting).await.unwrap_or_else(|_| panic!("no such map came: {:#?}", seen.current()))
}

/// A watch that ends with the test.
pub async fn watch(client: &MonClient) -> (MapWatch, Shutdown) {
    let shutdown = Shutdown::default();
    let map = client.get_map(pando_proto::Epoch(1)).await.unwrap();
    (client.watch(map, shutdown.clone()), shutdown)
}
