//! Calls of `pando-local-cluster`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, ChildStdout, Command, ExitStatus};
use std::time::Duration;

use pando_client::Client;
use pando_local_cluster::process::{self, Daemons, Launch, Process, open_log, wait_until_serving};
use pando_local_cluster::servers::{self, Postgres, S3Server};
use pando_local_cluster::{Access, HttpOptions, LocalCluster, Options};
use rustix::process::Signal;

type Environment = Vec<(&'static str, String)>;

pub async fn use_cluster(cluster: &mut LocalCluster) -> Result<(), pando_proto::Error> {
    let ranks: BTreeMap<u32, SocketAddr> = cluster.rank_addresses();
    assert_eq!(cluster.mds_address(), Some(ranks[&0]));
    let osds: BTreeMap<u32, SocketAddr> = cluster.osd_addresses();
    assert!(osds.keys().all(|osd| cluster.commit_stats(*osd).is_some()));
    assert_eq!(cluster.admin().admin().status().await?.osds_up, 1);
    assert_eq!(cluster.dead_daemons(), Vec::<String>::new());
    cluster.stop_mds(0).await?;
    cluster.start_mds(0).await
}

fn access() -> Access {
    let mut console = HttpOptions::new(SocketAddr::from(([127, 0, 0, 1], 0)));
    let _: SocketAddr = console.listen;
    console.allows_other_port = true;
    console.name = Some(String::from("localhost"));
    console.certificate = None::<PathBuf>;
    let mut access = Access::default();
    access.is_secured = true;
    access.console = Some(console);
    access
}

pub async fn use_secured_cluster() {
    let options = Options { data_pgs: Options::suitable_data_pgs(1u32, 1u32), ..super::options() };
    let cluster = LocalCluster::start_with(options.memory(), access()).await.unwrap();
    let name: String = cluster.name_in_status("osd.0");
    assert_eq!(name, "osd.1 (directory osd.0)");

    let credential: PathBuf = cluster.credential().unwrap();
    let builder = Client::builder(cluster.mon_addresses()).credential(credential).reduced_map(true);
    let client = builder.connect().await.unwrap();
    assert_eq!(client.session_has_ended(client.id()).await, Ok(false));
    super::cache::use_cached_answers(client).await.unwrap();
    cluster.shutdown().await;
}

#[expect(dead_code, reason = "other tests run this call")]
async fn use_secured_start() -> Result<LocalCluster, pando_proto::Error> {
    LocalCluster::start_secured(Options::default()).await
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

#[expect(dead_code, reason = "other tests run these calls, which need programs and servers")]
fn use_recovery(command: &mut Command, daemons: &mut Daemons, postgres: &Postgres) -> io::Result<()> {
    let _: (Process, ChildStdout) = Process::spawn_with_output(command)?;
    let _: PathBuf = daemons.data_dir("mon");
    let _: String = daemons.recover_mon(&["--accept-data-loss"])?;
    let _: Option<(Process, String)> = postgres.start_pooler("");
    Ok(())
}

#[expect(dead_code, reason = "other tests run these calls, which need programs")]
fn use_launches(dir: &Path, daemon: &Process) -> io::Result<SocketAddr> {
    let Launch { program, args, .. } = Launch::mon().option("--id", "1").words("--bootstrap");
    let _: (&'static str, Vec<OsString>) = (program, args);
    let _: [Command; 2] = [Launch::osd("mons", "host").command()?, Launch::rank("mons", 0u32).command()?];
    let _: std::fs::File = open_log(dir, "name")?;
    wait_until_serving(daemon)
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
