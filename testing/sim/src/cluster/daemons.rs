//! The hosts of the mons, the OSDs and the ranks, and that of their operator.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pando_mon_client::MonClient;

use super::{Cluster, MON_PORT, mons};
use crate::duplicates::with_duplicates;
use crate::shared_state::Replacing;

/// Host of the operator, who replaces the disks of mons.
const OPERATOR: &str = "operator";
const OPERATOR_INTERVAL: Duration = Duration::from_millis(500);
const DAEMON_PORT: u16 = 7200;

fn loopback(port: u16) -> std::net::SocketAddr {
    std::net::SocketAddr::from(([127, 0, 0, 1], port))
}

pub(super) fn add_mon(cluster: &mut Cluster, seed: u64, id: u64) {
    let shared = Arc::clone(&cluster.shared);
    cluster.host(format!("mon-{id}"), move |env| {
        let disk = shared.mon_disks[id as usize - 1].clone();
        let replicas = shared.replicas;
        let expected_osds = shared.engines.len() as u32;
        let config = move || {
            let storage = pando_mon::Storage::Backend(Box::new(disk.backend()));
            let mut config = pando_mon::Config::new(id, loopback(MON_PORT), storage);
            config.peers = (1..).zip(mons()).collect();
            config.expected_osds = expected_osds;
            config.metadata_pool = pando_mon::PoolSpec::new(replicas, 4);
            config.data_pool = pando_mon::PoolSpec::new(replicas, 4);
            config.election_seed = Some(seed.wrapping_mul(31).wrapping_add(id));
            config.compact_every = 50;
            config
        };
        let is_creator = id == 1 && shared.creates_cluster();
        let shared = Arc::clone(&shared);
        async move {
            if id == 1 && shared.needs_recovery.load(Ordering::Relaxed) {
                pando_mon::recover(config(), env.clone(), pando_mon::RecoveryOptions::default()).await?;
                shared.needs_recovery.store(false, Ordering::Relaxed);
            }
            if is_creator {
                pando_mon::bootstrap(config(), &*env.clock)?;
            }
            pando_mon::start(config(), env).await?.join().await;
            Ok(())
        }
    });
}

pub(super) fn add_osd(cluster: &mut Cluster, osd: u64) {
    let (shared, host) = (Arc::clone(&cluster.shared), format!("osd-{osd}"));
    cluster.host(host.clone(), move |env| {
        let engine = Arc::clone(&shared.engines[osd as usize - 1]);
        let storage = pando_osd::Storage::Engine { engine, uuid: [osd as u8; 16] };
        let mut config = pando_osd::Config::new(mons(), loopback(DAEMON_PORT), storage);
        config.advertise = Some(format!("{host}:{DAEMON_PORT}"));
        config.host.clone_from(&host);
        config.inline_io = true;
        config.bucket = Some(shared.bucket.clone());
        async move {
            pando_osd::start(config, env).await?.join().await;
            Ok(())
        }
    });
}

pub(super) fn add_rank(cluster: &mut Cluster, rank: u32) {
    let (shared, host) = (Arc::clone(&cluster.shared), format!("mds-{rank}"));
    cluster.host(host.clone(), move |env| {
        let config = pando_mds::Config {
            mons: mons(),
            listen: loopback(DAEMON_PORT),
            advertise: format!("{host}:{DAEMON_PORT}"),
            rank,
            cache_bytes: 1 << 20,
            boot_seed: Some(shared.next_boot_id()),
            ..pando_mds::Config::default()
        };
        let repeats = shared.repeats.map(|seed| seed ^ shared.next_boot_id().rotate_left(40));
        let between = move |outside| match repeats {
            Some(seed) => with_duplicates(outside, seed),
            None => outside,
        };
        async move {
            loop {
                match pando_mds::rank::start_with(config.clone(), env.clone(), Box::new(between)).await {
                    Ok(handle) => {
                        handle.join().await;
                        return Ok(());
                    }
                    // In a real cluster, a supervisor restarts the process.
                    Err(error) if error.is_retryable() => tokio::time::sleep(Duration::from_millis(200)).await,
                    Err(error) => panic!("a rank does not start: {error}"),
                }
            }
        }
    });
}

/// Adds the operator, who replaces the disks of mons.
pub(super) fn add_operator(cluster: &mut Cluster) {
    let shared = Arc::clone(&cluster.shared);
    cluster.host(OPERATOR.to_owned(), move |env| {
        let shared = Arc::clone(&shared);
        async move {
            let client = MonClient::new(env.net, mons())?;
            let mut is_declared = false;
            loop {
                tokio::time::sleep(OPERATOR_INTERVAL).await;
                match shared.replacing() {
                    Replacing::Nobody => is_declared = false,
                    // The mons refuse while they still get heartbeats of the old process.
                    Replacing::Mon(mon) if !is_declared => is_declared = client.admin().replace_mon(mon).await.is_ok(),
                    Replacing::Mon(_) | Replacing::Unjoined => {
                        let status = client.admin().status().await;
                        if status.is_ok_and(|status| status.voting_mons.len() == mons().len()) {
                            shared.mons_are_complete();
                        }
                    }
                }
            }
        }
    });
}
