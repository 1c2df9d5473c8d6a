//! Program that uses the exports of `pando-client` and `pando-local-cluster` as they were in release 0.6.
//!
//! The matches have no wildcard, and the struct literals name each field. If this program no longer compiles, those of
//! users break: change the library, and not these files. Only protobuf messages and types that are not exhaustive may grow.

mod cache;
mod calls;
mod local_cluster;
mod quotas;
mod snapshots;
mod trash;
mod types;
mod whole_files;

use std::path::PathBuf;
use std::time::Duration;

use pando_client::{Client, ReconnectingClient, Result};
use pando_local_cluster::{EngineKind, LocalCluster, MAX_MDS, MIN_MDS_CACHE_BYTES, Options};
use pando_test_support::wait::within;

use crate::cluster::with_cluster;

const HOUR: Duration = Duration::from_secs(3600);

fn options() -> Options {
    Options {
        data: None::<PathBuf>,
        mons: 1u32,
        osds: 1u32,
        mds: MAX_MDS.min(1u32),
        replicas: 1u32,
        engine: EngineKind::Fjall,
        mds_cache_bytes: 16u64 * MIN_MDS_CACHE_BYTES,
        mon_port: 0u16,
        inline_limit: Some(4096u64),
        lease_millis: None::<u64>,
        metadata_pgs: 2u32,
        data_pgs: 2u32,
        metadata_store: Some(pando_cluster_map::Store::Osds),
        data_store: None,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_program_of_0_6_compiles_and_gets_its_results() {
    let cluster = with_cluster(options(), |mut cluster: LocalCluster, client: Client| async move {
        calls::use_paths(&client).await.unwrap();
        calls::use_attributes(&client).await.unwrap();
        calls::use_files(&client).await.unwrap();
        calls::use_directories(&client).await.unwrap();
        calls::use_sessions(&cluster.mon_addresses()).await.unwrap();
        cache::use_cache(Client::connect(cluster.mon_addresses()).await.unwrap()).await.unwrap();
        client.close().await.unwrap();
        Box::pin(use_features(cluster.mon_addresses())).await.unwrap();
        local_cluster::use_cluster(&mut cluster).await.unwrap();
        cluster
    });
    cluster.await.shutdown().await;
    within(local_cluster::use_secured_cluster()).await;
}

/// Each step continues with the files that the steps before it have left in `/d` or `/e`.
async fn use_features(mons: Vec<String>) -> Result<()> {
    let builder = Client::builder(mons).user(0, 0, []).data_threads(0usize);
    let reconnecting: ReconnectingClient = builder.connect_reconnecting().await?;
    reconnecting.retry(|client: Client| async move { client.create_dir_all("/d/sub").await }).await?;
    let client: Client = reconnecting.client().await?;
    whole_files::use_replacements(&client).await?;
    quotas::use_quotas(&client).await?;
    snapshots::use_snapshots(&client).await?;
    trash::use_trash(&client).await?;

    whole_files::use_puts(&client).await?;
    quotas::use_limits(&client).await?;
    snapshots::use_locks_and_rollbacks(&client).await?;
    snapshots::use_clones(&client).await?;
    trash::use_restore_plans(&client).await?;
    reconnecting.close().await
}
