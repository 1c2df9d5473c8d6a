//! Program that uses the exports of `pando-client` and `pando-local-cluster` as they were at commit 2d855d9.
//! The modules `ffe3315`, `release_0_4` and `release_0_5` use those that later releases have added.
//!
//! The matches have no wildcard, and the struct literals name each field. If this file no longer compiles, programs of
//! users break: change the library, and not this file. Only protobuf messages may gain fields.

mod cache;
mod calls;
mod ffe3315;
mod release_0_4;
mod release_0_5;
mod types;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{ChildStdin, Command, ExitStatus};
use std::time::Duration;

use pando_client::Client;
use pando_local_cluster::process::{self, Daemons, Process};
use pando_local_cluster::servers::{self, Postgres, S3Server};
use pando_local_cluster::{EngineKind, LocalCluster, MAX_MDS, MIN_MDS_CACHE_BYTES, Options};
use rustix::process::Signal;

use crate::cluster::with_cluster;

type Environment = Vec<(&'static str, String)>;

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
async fn a_program_of_an_earlier_version_compiles_and_gets_its_results() {
    let cluster = with_cluster(options(), |mut cluster: LocalCluster, client: Client| async move {
        calls::use_paths(&client).await.unwrap();
        calls::use_attributes(&client).await.unwrap();
        calls::use_files(&client).await.unwrap();
        calls::use_directories(&client).await.unwrap();
        calls::use_sessions(&cluster.mon_addresses()).await.unwrap();
        cache::use_cache(Client::connect(cluster.mon_addresses()).await.unwrap()).await.unwrap();
        client.close().await.unwrap();
        use_cluster(&mut cluster).await.unwrap();
        cluster
    });
    cluster.await.shutdown().await;
}

async fn use_cluster(cluster: &mut LocalCluster) -> Result<(), pando_proto::Error> {
    let ranks: BTreeMap<u32, SocketAddr> = cluster.rank_addresses();
    assert_eq!(cluster.mds_address(), Some(ranks[&0]));
    let osds: BTreeMap<u32, SocketAddr> = cluster.osd_addresses();
    assert!(osds.keys().all(|osd| cluster.commit_stats(*osd).is_some()));
    assert_eq!(cluster.admin().admin().status().await?.osds_up, 1);
    assert_eq!(cluster.dead_daemons(), Vec::<String>::new());
    cluster.stop_mds(0).await?;
    cluster.start_mds(0).await
}

#[expect(dead_code, reason = "other tests run these calls, which take seconds")]
async fn use_failures(cluster: &mut LocalCluster) -> Result<(), pando_proto::Error> {
    cluster.kill_osd(0u32).await?;
    cluster.restart_osd(0u32).await?;
    cluster.kill_mds(0u32).await?;
    cluster.restart_mds(0u32).await
}

#[expect(dead_code, reason = "other tests run these calls, which need programs")]
fn use_processes(command: &mut Command, environment: Environment) -> io::Result<()> {
    let _: (PathBuf, bool) = (process::program("pando")?, process::ignores_hangups());
    let _: Vec<(Signal, i32)> = process::interrupts();
    process::create_cluster(&[String::new()])?;
    let mut child = Process::spawn(command)?;
    let limit: Duration = process::START;
    let _: usize = child.wait_for_line(limit, |line: &str| line.find(':'))?;
    let _: (u32, Option<ChildStdin>, bool) = (child.id(), child.take_stdin(), child.has_ended());
    child.signal(Signal::TERM);
    let _: [ExitStatus; 2] = [child.end_by(Signal::TERM, limit)?, child.wait(limit)?];
    child.kill();

    let mut daemons = Daemons::start(1u32).or_else(|_| Daemons::start_with(1u32, "", environment))?;
    let _: (SocketAddr, &Process) = (daemons.address, &daemons.mon);
    let _: [&BTreeMap<u32, Process>; 2] = [&daemons.osds, &daemons.mds];
    daemons.kill_all();
    daemons.restart_all()?;
    daemons.start_osd(1u32)?;
    daemons.start_mds(0u32)
}

#[expect(dead_code, reason = "other tests run these calls, which need servers")]
fn use_servers() -> Option<Environment> {
    servers::wait_until("", || true);
    let mut postgres = Postgres::start()?;
    let standby: Postgres = postgres.start_standby();
    let _: (PathBuf, String, String) = (postgres.data_dir(), postgres.url(&[&standby]), postgres.sql(""));
    postgres.wait_for("");
    postgres.set("", "");
    postgres.kill();
    postgres.restart();
    let mut s3 = S3Server::start()?;
    s3.kill();
    s3.restart();
    Some(s3.environment())
}
