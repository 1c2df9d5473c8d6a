//! The work of `pando up --demo`: clients whose load rises and falls, a large file, quotas and a trash.
//!
//! The load is light, and the balancer acts only near saturation. So the demo lets every rank count as saturated.

use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use pando_client::{Client, QuotaChange};
use pando_cluster_map::settings::BALANCER_SATURATION_PERMILLE;
use pando_local_cluster::LocalCluster;
use pando_proto::Rank;
use tokio::time::{Instant, sleep};

use crate::failure::Result;
use crate::session::Session;
use crate::subtrees;

/// The directories, each with the average number of files that its client reads in a round.
const DIRECTORIES: [(&str, f64); 15] = [
    ("/builds/linux", 90.0),
    ("/datasets/images", 70.0),
    ("/packages/npm", 50.0),
    ("/builds/llvm", 30.0),
    ("/ci/runner-1", 25.0),
    ("/packages/cargo", 25.0),
    ("/ci/runner-2", 12.0),
    ("/datasets/speech", 12.0),
    ("/packages/pypi", 12.0),
    ("/builds/docs", 4.0),
    ("/ci/cache", 4.0),
    ("/home", 4.0),
    ("/logs", 2.0),
    ("/scratch", 2.0),
    ("/tools", 1.0),
];
const FILES_PER_DIRECTORY: usize = 200;
const ROUND_PAUSE: Duration = Duration::from_millis(100);
/// A file in objects, which one client reads again and again.
const LARGE_FILE: &str = "/datasets/speech/recordings.tar";
const LARGE_FILE_BYTES: usize = 12 << 20;
const LARGE_FILE_PAUSE: Duration = Duration::from_secs(2);
/// The directories with a quota, each with its limits for bytes and for files.
const QUOTAS: [(&str, u64, u64); 2] = [("/datasets/speech", 16 << 20, 0), ("/ci/cache", 1 << 20, 1000)];
const TRASH_DIRECTORY: &str = "/home";
const TRASH_TIME: Duration = Duration::from_secs(3600);
/// The load of a client rises and falls once in this time.
const WAVE_TIME: Duration = Duration::from_secs(90);

/// Runs until the future is dropped, unless the set-up fails.
pub async fn run(cluster: &LocalCluster) -> Result<()> {
    let session = Session::of_root(cluster.mon_addresses(), cluster.credential());
    let admin = session.admin()?;
    let ranks = cluster.rank_addresses().len();
    let mut clients = Vec::new();
    for (number, (dir, reads)) in DIRECTORIES.into_iter().enumerate() {
        let builder = Client::builder(session.mons()).net(session.net()?);
        let client = builder.description(format!("demo client in {dir}")).connect().await?;
        client.create_dir_all(dir).await?;
        let (subtree, _) = subtrees::split(&session, Path::new(dir)).await?;
        admin.move_subtree(subtree, Rank((number % ranks) as u32), true).await?;
        clients.push(use_files(client, dir, reads, number as f64));
    }
    let client = Client::builder(session.mons()).net(session.net()?).connect().await?;
    let root = client.as_user(0, 0, []);
    root.track_usage("/", true).await?;
    for (dir, bytes, files) in QUOTAS {
        root.set_quota(dir, QuotaChange::default().bytes(bytes).files(files)).await?;
    }
    root.set_trash(TRASH_DIRECTORY, Some(TRASH_TIME)).await?;
    let deleted = format!("{TRASH_DIRECTORY}/notes.txt");
    client.write(&deleted, "`pando trash restore` has restored this file.\n").await?;
    client.remove_file(&deleted).await?;
    client.write(LARGE_FILE, vec![b'x'; LARGE_FILE_BYTES]).await?;
    client.close().await?;
    admin.set_setting(BALANCER_SATURATION_PERMILLE, "1").await?;
    join_all(clients).await;
    Ok(())
}

/// Writes one file in each round, and reads some. Errors are ignored, because the user may delete the files.
async fn use_files(client: Client, dir: &str, reads: f64, phase: f64) {
    let began = Instant::now();
    let mut next_large_read = Path::new(LARGE_FILE).starts_with(dir).then_some(began);
    let path = |file: usize| format!("{dir}/file-{}", file % FILES_PER_DIRECTORY);
    for round in 0..usize::MAX {
        let _ = client.write(path(round), vec![b'x'; 500 << (round % 5)]).await;
        let angle = began.elapsed().div_duration_f64(WAVE_TIME) * std::f64::consts::TAU + 2.0 * phase;
        let count = (reads * (1.0 + 0.7 * angle.sin())) as usize;
        join_all((0..count).map(|file| client.read(path(round.saturating_sub(file))))).await;
        if let Some(due) = next_large_read.as_mut().filter(|due| **due <= Instant::now()) {
            *due = Instant::now() + LARGE_FILE_PAUSE;
            let _ = client.read(LARGE_FILE).await;
        }
        sleep(ROUND_PAUSE).await;
    }
}
