//! The work of `pando up --demo`: clients whose load rises and falls, and moves of their subtrees.
//!
//! The load is light, and the balancer acts only near saturation. So the demo requests the moves, as an administrator would.

use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use pando_client::Client;
use pando_local_cluster::LocalCluster;
use pando_mon_client::AdminClient;
use pando_proto::mon::GetActivityRequest;
use pando_proto::{Error, Rank, SubtreeId};
use tokio::time::{Instant, sleep};

use crate::failure::Failure;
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
const MOVE_INTERVAL: Duration = Duration::from_secs(4);
/// The load of a client rises and falls once in this time.
const WAVE_TIME: Duration = Duration::from_secs(90);

/// Runs until the future is dropped, unless the set-up fails.
pub async fn run(cluster: &LocalCluster) -> Result<(), Failure> {
    let session = Session::of_root(cluster.mon_addresses(), cluster.credential());
    let admin = session.admin()?;
    let ranks = cluster.rank_addresses().len();
    let mut clients = Vec::new();
    for (number, (dir, reads)) in DIRECTORIES.into_iter().enumerate() {
        let builder = Client::builder(session.mons()).net(session.net()?).user(0, 0, []);
        let client = builder.description(format!("demo client in {dir}")).connect().await?;
        client.create_dir_all(dir).await?;
        let (subtree, _) = subtrees::split(&session, Path::new(dir)).await?;
        admin.move_subtree(subtree, Rank((number % ranks) as u32), true).await?;
        clients.push(use_files(client, dir, reads, number as f64));
    }
    let moving = async {
        for round in 0.. {
            sleep(MOVE_INTERVAL).await;
            // The user may move, pin and drain meanwhile.
            let _ = move_one(&admin, round).await;
        }
    };
    tokio::join!(join_all(clients), moving);
    Ok(())
}

/// Writes one file in each round, and reads some. Errors are ignored, because the user may delete the files.
async fn use_files(client: Client, dir: &str, reads: f64, phase: f64) {
    let began = Instant::now();
    let path = |file: usize| format!("{dir}/file-{}", file % FILES_PER_DIRECTORY);
    for round in 0.. {
        let _ = client.write(path(round), vec![b'x'; 500 << (round % 5)]).await;
        let angle = began.elapsed().div_duration_f64(WAVE_TIME) * std::f64::consts::TAU + 2.0 * phase;
        let count = (reads * (1.0 + 0.7 * angle.sin())) as usize;
        join_all((0..count).map(|file| client.read(path(round.saturating_sub(file))))).await;
        sleep(ROUND_PAUSE).await;
    }
}

/// Moves a subtree from the rank with the most requests to that with the fewest.
async fn move_one(admin: &AdminClient, round: usize) -> Result<(), Error> {
    let mut activity = admin.activity(GetActivityRequest { subtrees: DIRECTORIES.len() as u32, clients: 0 }).await?;
    activity.ranks.retain(|rank| rank.is_up && !rank.is_draining);
    activity.ranks.sort_by_key(|rank| rank.traffic.unwrap_or_default().requests_per_s as u64);
    let [to, .., from] = &activity.ranks[..] else { return Ok(()) };
    let movable = activity.subtrees.iter().filter(|subtree| subtree.rank == from.rank && subtree.pin.is_none());
    if let Some(subtree) = movable.cycle().nth(round % DIRECTORIES.len()) {
        admin.move_subtree(SubtreeId(subtree.id), Rank(to.rank), true).await?;
    }
    Ok(())
}
