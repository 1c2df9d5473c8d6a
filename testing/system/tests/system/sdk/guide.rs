//! The test that `docs/sdk.md` shows. The test uses only the public calls that a user's crate has.

use std::error::Error;
use std::time::Duration;

use pando_client::Client;
use pando_local_cluster::{LocalCluster, Options};

#[tokio::test]
async fn a_file_outlasts_a_crash_of_its_rank() -> Result<(), Box<dyn Error>> {
    tokio::time::timeout(Duration::from_secs(120), write_crash_and_read()).await?
}

async fn write_crash_and_read() -> Result<(), Box<dyn Error>> {
    let options = Options { osds: 1, replicas: 1, ..Options::default() };
    let mut cluster = LocalCluster::start(options.memory()).await?;
    let client = Client::connect(cluster.mon_addresses()).await?;
    client.write("/note", "durable").await?;

    cluster.kill_mds(0).await?;
    cluster.restart_mds(0).await?;
    assert_eq!(client.read("/note").await?, "durable");

    client.close().await?;
    cluster.shutdown().await;
    Ok(())
}
