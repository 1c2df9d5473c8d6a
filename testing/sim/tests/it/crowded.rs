//! Disks that are much fuller than the others (R82, R83).

use std::time::Duration;

use pando_client::Client;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::{OsdId, ShardId};
use pando_sim::faults::Fault;
use pando_sim::script::{Setup, script};

use crate::scenarios::{Scene, file, holds, text, with_a_cold_cache};

const FILES: usize = 150;
const FILE_BYTES: usize = 4000;

fn path(number: usize) -> String {
    format!("/{number}")
}

fn content(number: usize) -> String {
    format!("{number:03}|").repeat(FILE_BYTES / 4)
}

async fn held_bytes(client: &Client, osd: OsdId) -> Result<u64, String> {
    let osds = client.mon().ok_or("no mon")?.admin().list_osds().await.map_err(text)?;
    Ok(osds.iter().find(|found| found.id == osd.0).ok_or("no such OSD")?.held_bytes)
}

/// Waits until an OSD holds at most so many bytes.
async fn shrinks_to(client: &Client, osd: OsdId, bytes: usize) -> Scene {
    for _ in 0..240 {
        if held_bytes(client, osd).await? <= bytes as u64 {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    Err(format!("R83: {osd} keeps {} bytes", held_bytes(client, osd).await?))
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r83_bodies_leave_a_crowded_disk_while_their_rank_crashes() {
    let writer = script("writer", |cluster| async move {
        let client = cluster.connect().await?;
        for number in 0..FILES {
            file(&client, &path(number), &content(number)).await?;
        }
        tokio::time::sleep(Duration::from_secs(15)).await;
        let map = client.map();
        let osd = map.pgs[&map.pg_of_shard(ShardId(0))].members[0];
        let all = FILES * FILE_BYTES;
        if held_bytes(&client, osd).await? < all as u64 {
            return Err(format!("{osd} lacks the files of the root"));
        }

        cluster.inject(Fault::CrowdDisk(map.osds[&osd].host.clone())).await;
        shrinks_to(&client, osd, all * 9 / 10).await?;
        with_a_cold_cache(&cluster, &client, ROOT_SUBTREE).await?;
        shrinks_to(&client, osd, all / 4).await?;
        for number in FILES..2 * FILES {
            file(&client, &path(number), &content(number)).await?;
        }
        cluster.verify(&client).await?;

        with_a_cold_cache(&cluster, &client, ROOT_SUBTREE).await?;
        if held_bytes(&client, osd).await? > all as u64 / 3 {
            return Err(format!("R82: new files have gone to {osd}"));
        }
        for number in 0..2 * FILES {
            holds("I1: acknowledged", &client, &path(number), &content(number)).await?;
            client.remove_file(path(number)).await.map_err(text)?;
        }
        cluster.verify(&client).await
    });
    let setup = Setup { replicas: 2, limit: Duration::from_secs(600), ..Setup::default() };
    if let Err(error) = setup.run(1, vec![writer]) {
        panic!("{error}");
    }
}
