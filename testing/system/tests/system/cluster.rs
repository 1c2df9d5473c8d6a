//! Tests of a whole cluster in one process, with the client library.

mod acls;
mod basics;
mod failures;
mod flipped_bits;
mod handles;
mod inline_limits;
mod many_subtrees;
mod old_directory;
mod old_program;
mod processes;
mod rank_processes;
mod security;
mod shared_snapshots;
mod sparse;
mod subtrees;
mod transactions;
mod usage;

use futures_util::future::LocalBoxFuture;
use pando_client::Client;
use pando_local_cluster::{LocalCluster, Options};
use pando_test_support::wait::within;

/// The body of a test. It returns the cluster, which the caller stops.
type TestBody<'a> = Box<dyn FnOnce(LocalCluster, Client) -> LocalBoxFuture<'a, LocalCluster> + 'a>;

/// Starts a cluster, and runs a test body against it with a deadline.
#[track_caller]
fn with_cluster<'a, F: Future<Output = LocalCluster> + 'a>(
    options: Options,
    body: impl FnOnce(LocalCluster, Client) -> F + 'a,
) -> impl Future<Output = LocalCluster> {
    within(start_and_run(options, Box::new(move |cluster, client| Box::pin(body(cluster, client)))))
}

/// The part of [`with_cluster`] that is compiled only once.
async fn start_and_run(options: Options, body: TestBody<'_>) -> LocalCluster {
    pando_rpc::log_to_stderr("error");
    let cluster = LocalCluster::start(options).await.expect("the cluster starts");
    let client = Client::builder(cluster.mon_addresses()).root_user().connect().await.expect("a client connects");
    body(cluster, client).await
}
