//! Exports that commit ffe3315 has beyond those of 2d855d9. Its new structs are not exhaustive, so they may gain fields.

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{ChildStdout, Command};

use bytes::Bytes;
use pando_client::{
    Cache, CacheContents, CacheOptions, Caller, Client, Covered, Errno, FileLock, LockKind, Metadata, Result,
};
use pando_local_cluster::process::{Daemons, Process};
use pando_local_cluster::servers::Postgres;
use pando_local_cluster::{Access, HttpOptions, LocalCluster, Options};
use pando_test_support::wait::within;

use super::types::assert_traits;

assert_traits!([Access]: Clone + Debug + Default + Send + Sync);
assert_traits!([HttpOptions]: Clone + Debug + Eq + Send + Sync);
assert_traits!([CacheContents]: Copy + Debug + Eq + Send + Sync);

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

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_program_of_ffe3315_compiles_and_gets_its_results() {
    let test = async {
        let options = Options { data_pgs: Options::suitable_data_pgs(1u32, 1u32), ..super::options() };
        let cluster = LocalCluster::start_with(options.memory(), access()).await.unwrap();
        let name: String = cluster.name_in_status("osd.0");
        assert_eq!(name, "osd.1 (directory osd.0)");

        let credential: PathBuf = cluster.credential().unwrap();
        let builder = Client::builder(cluster.mon_addresses()).credential(credential).reduced_map(true);
        let client = builder.connect().await.unwrap();
        assert_eq!(client.session_has_ended(client.id()).await, Ok(false));
        use_cache(client).await.unwrap();
        cluster.shutdown().await;
    };
    within(test).await;
}

async fn use_cache(client: Client) -> Result<()> {
    let root = client.metadata("/").await?.ino();
    let cache = Cache::start(client, CacheOptions::default(), None).await?;
    let dir = cache.inode(root, Caller::default());
    let (file, created) = dir.create(b"file", 0o600).await?;
    let ino = created.value.ino();
    file.write(Some(0), Bytes::from("text")).await?;
    let () = file.order_later_changes();
    let () = cache.flush().await;

    // These two calls answer only under a lease, which can end at any time on a busy machine.
    let content: Option<Bytes> = file.cached_content();
    assert!(content.is_none_or(|content| content == "text"));
    let listed: Option<Covered<Metadata>> = dir.find_listed(b"file", ino);
    assert!(listed.is_none_or(|listed| listed.value.len() == 4));
    assert!(dir.find_listed(b"other", ino).is_none());
    let CacheContents { inode_bytes, name_bytes, body_bytes, dirty_bytes, leases, .. } = cache.contents();
    let _: [u64; 4] = [inode_bytes, name_bytes, body_bytes, leases];
    assert_eq!(dirty_bytes, 0u64);

    let metadata: Metadata = file.uncached().await?.metadata().await?;
    assert_eq!(file.last_uncached_metadata().map(|last| last.ino()), Some(metadata.ino()));
    file.inode().access(4u32).await?;
    let stranger = Caller { uid: 7, gid: 7, ..Caller::default() };
    assert_eq!(cache.inode(ino, stranger).access(4).await.unwrap_err().errno(), Errno::EACCES);
    let lock = FileLock { owner: 1, kind: LockKind::Write.into(), start: 0, end: 9, ..FileLock::default() };
    file.inode().announce_close(lock).await?;
    drop(file);
    cache.close().await
}

#[expect(dead_code, reason = "other tests run this call")]
async fn use_secured_start() -> std::result::Result<LocalCluster, pando_proto::Error> {
    LocalCluster::start_secured(Options::default()).await
}

#[expect(dead_code, reason = "other tests run these calls, which need programs and servers")]
fn use_processes(command: &mut Command, daemons: &mut Daemons, postgres: &Postgres) -> io::Result<()> {
    let _: (Process, ChildStdout) = Process::spawn_with_output(command)?;
    let _: PathBuf = daemons.data_dir("mon");
    let _: String = daemons.recover_mon(&["--accept-data-loss"])?;
    let _: Option<(Process, String)> = postgres.start_pooler("");
    Ok(())
}
