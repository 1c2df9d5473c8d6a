//! The ranks of `pando up`: their number, and the removal of those that only an earlier start had.
//!
//! Ranks in other processes may have joined the cluster, and have to stay in its map. So a file in the data directory
//! says how many ranks were those of `pando up`.

use std::io;
use std::path::Path;
use std::time::Duration;

use pando_cluster_map::Store;
use pando_local_cluster::{LocalCluster, MAX_MDS};
use pando_mds::host::RankCount;
use pando_mon_client::MonClient;
use pando_proto::{Epoch, Error, Rank, Reason, Result};
use tokio::time::Instant;

use crate::args::UpArgs;

const COUNT_FILE: &str = "ranks";
/// Each rank opens up to 13 connections, and PostgreSQL allows 100 by default.
const MAX_AUTO_RANKS_WITH_DATABASE: u32 = 4;
/// Longest wait for the leases of a killed start. They end together with the one for which rank 0 has waited.
const LEASE_END_TIMEOUT: Duration = Duration::from_secs(3);
const LEASE_END_PAUSE: Duration = Duration::from_millis(50);

/// Starts all ranks after rank 0.
pub(super) async fn start_others(cluster: &mut LocalCluster, args: &UpArgs) -> Result<()> {
    let map = cluster.admin().get_map(Epoch(1)).await?;
    let count = match (args.mds, Store::of_metadata(&map.stores)) {
        (RankCount::Auto, Store::Database(_)) => args.mds.get().min(MAX_AUTO_RANKS_WITH_DATABASE),
        _ => args.mds.get(),
    };
    if let Some(file) = args.data().map(|dir| dir.join(COUNT_FILE)) {
        let former = std::fs::read_to_string(&file).ok().and_then(|text| text.trim().parse::<u32>().ok());
        remove_surplus(cluster.admin(), count, former).await?;
        if former != Some(count) {
            write_count(&file, count)?;
        }
    }
    for rank in 1..count {
        cluster.start_mds(rank).await?;
    }
    Ok(())
}

fn write_count(file: &Path, count: u32) -> Result<()> {
    let unwritable = |error: io::Error| Error::new(Reason::Storage, format!("{}: {error}", file.display()));
    std::fs::write(file, format!("{count}\n")).map_err(unwritable)
}

/// Removes the ranks from `count` up to `former`. Earlier releases did not note their count, so without one, the
/// ranks that are down already count as theirs.
async fn remove_surplus(mons: &MonClient, count: u32, former: Option<u32>) -> Result<()> {
    let surplus = count..former.unwrap_or(MAX_MDS);
    let deadline = Instant::now() + LEASE_END_TIMEOUT;
    loop {
        let map = mons.get_map(Epoch(1)).await?;
        let mut is_any_left = false;
        for (Rank(number), info) in map.ranks.iter().filter(|(rank, _)| surplus.contains(&rank.0)) {
            // The mons refuse if another process has just taken the number.
            is_any_left |= info.up || mons.admin().remove_rank(Rank(*number)).await.is_err();
        }
        if !is_any_left || former.is_none() || Instant::now() >= deadline {
            return Ok(());
        }
        tokio::time::sleep(LEASE_END_PAUSE).await;
    }
}
