//! Leases of daemons in test clusters.
//!
//! A short lease may end by chance on a busy machine. So a cluster has long leases unless their end is the subject of
//! the test, and the test itself ends the lease of a daemon that it has killed.

use pando_local_cluster::{LocalCluster, Options};
use pando_mon_client::Daemon;
use pando_proto::{Epoch, Rank};
use pando_test_support::LONG_LEASE_MILLIS;
use pando_test_support::ports::reserve_port;

/// Returns the default options, with long leases and a reserved port.
pub fn with_long_leases() -> Options {
    Options { lease_millis: Some(LONG_LEASE_MILLIS), mon_port: reserve_port(), ..Options::default() }
}

/// Kills a rank, and ends its lease.
pub async fn fail_rank(cluster: &mut LocalCluster, rank: u32) {
    cluster.kill_mds(rank).await.unwrap();
    end_lease_of_rank(cluster, rank).await;
}

/// Ends the lease of a killed rank, as the mons would do after the length of the lease.
pub async fn end_lease_of_rank(cluster: &LocalCluster, rank: u32) {
    let map = cluster.admin().get_map(Epoch(0)).await.unwrap();
    let incarnation = map.ranks[&Rank(rank)].incarnation;
    cluster.admin().release_lease(Daemon::Rank(Rank(rank)), incarnation).await.unwrap();
}

/// Kills an OSD, and ends its lease.
pub async fn fail_osd(cluster: &mut LocalCluster, osd: u32) {
    let address = cluster.osd_addresses()[&osd].to_string();
    let map = cluster.admin().get_map(Epoch(0)).await.unwrap();
    let (id, state) = map.osds.iter().find(|(_, state)| state.address == address).unwrap();
    cluster.kill_osd(osd).await.unwrap();
    cluster.admin().release_lease(Daemon::Osd(*id), state.incarnation).await.unwrap();
}
