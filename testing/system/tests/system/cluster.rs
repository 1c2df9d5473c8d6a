//! Tests of a whole cluster in one process, with the client library.

mod basics;
mod failures;
mod handles;
mod inline_limits;
mod old_directory;
mod old_program;
mod processes;
mod rank_processes;
mod security;
mod sparse;
mod subtrees;
mod transactions;
mod usage;

use std::future::Future;
use std::time::Duration;

use pando_client::Client;
use pando_local_cluster::{LocalCluster, Options};

/// Longest time of a test.
const DEADLINE: Duration = Duration::from_secs(120);

/// Runs a test body against a cluster, with a deadline, and stops the cluster.
async fn with_cluster<F, Fut>(options: Options, body: F) -> LocalCluster
where
    F: FnOnce(LocalCluster, Client) -> Fut,
    Fut: Future<Output = LocalCluster>,
{
    pando_rpc::log_to_stderr("error");
    let test = async {
        let cluster = LocalCluster::start(options).await.expect("the cluster starts");
        let client = Client::connect(cluster.mon_addresses()).await.expect("a client connects");
        body(cluster, client).await
    };
    tokio::time::timeout(DEADLINE, test).await.expect("the test ends in time")
}
