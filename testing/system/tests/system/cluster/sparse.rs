//! Sparse files (R22, R23, I7).

use std::sync::Arc;

use pando_client::{Client, OpenOptions};
use pando_local_cluster::LocalCluster;
use pando_mon_client::ClusterStamp;
use pando_proto::ids::DATA_POOL;
use pando_proto::osd::ListRequest;
use pando_proto::osd::object_service_client::ObjectServiceClient;
use pando_proto::{Epoch, Errno, Rank};
use pando_rpc::{Net, TcpNet};
use pando_test_support::wait::wait_until_async;

use crate::cluster::subtrees::{merge, owner, quiet, ranks, split};
use crate::cluster::with_cluster;

/// Offset of the last possible byte of a file.
const END: u64 = (1 << 50) - 1;
const LARGE: usize = 9_000_000;

async fn sparse(client: &Client, path: &str) {
    let mut options = OpenOptions::new();
    let file = options.write(true).create(true).open(client, path).await.unwrap();
    file.write_at(END, "x").await.unwrap();
    file.close().await.unwrap();
    assert_eq!(client.metadata(path).await.unwrap().len(), END + 1);
}

/// Returns the existing objects of the data pool.
async fn objects(cluster: &LocalCluster) -> usize {
    let map = cluster.admin().get_map(Epoch(0)).await.unwrap();
    let net: Arc<dyn Net> = Arc::new(TcpNet);
    let stamp = ClusterStamp::default();
    stamp.bind(&map.cluster_id);
    let mut count = 0;
    for pg in map.pgs.keys().filter(|pg| pg.pool == DATA_POOL) {
        let (_, address) = map.primary(*pg).expect("a primary");
        let mut service =
            ObjectServiceClient::with_interceptor(pando_rpc::channel(&net, address).unwrap(), stamp.clone());
        let request = ListRequest { pool: pg.pool.0, pg_index: pg.index, ..ListRequest::default() };
        count += service.list(request).await.unwrap().into_inner().objects.len();
    }
    count
}

async fn until_gone(cluster: &LocalCluster) {
    wait_until_async("the objects are purged", async || objects(cluster).await == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn i7_an_unlinked_file_is_purged_after_its_close_without_another_request() {
    let cluster = with_cluster(ranks(1), |cluster, client| async move {
        client.write("/f", vec![1; LARGE]).await.unwrap();
        let file = client.open("/f").await.unwrap();
        client.remove_file("/f").await.unwrap();
        assert_eq!(file.read_at(5, 1).await.unwrap(), vec![1], "R19: the file is open");
        file.close().await.unwrap();
        until_gone(&cluster).await;
        cluster
    });
    cluster.await.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn i7_a_byte_at_the_very_end_of_a_file_holds_up_nothing() {
    let cluster = with_cluster(ranks(2), |cluster, client| async move {
        quiet(&cluster).await;
        client.create_dir_all("/p/a").await.unwrap();
        // There are more files than are purged at the same time.
        for number in 0..20 {
            sparse(&client, &format!("/p/a/sparse{number}")).await;
        }
        client.write("/p/a/large", vec![1; LARGE]).await.unwrap();
        sparse(&client, "/p/a/cut").await;
        assert!(objects(&cluster).await > 22);
        for number in 0..20 {
            client.remove_file(format!("/p/a/sparse{number}")).await.unwrap();
        }
        client.remove_file("/p/a/large").await.unwrap();
        client.truncate("/p/a/cut", 10).await.unwrap();
        client.truncate("/p/a/cut", END).await.unwrap();
        assert_eq!(client.metadata("/p/a/cut").await.unwrap().len(), END);

        let a = split(&client, "/p/a").await.unwrap();
        cluster.admin().admin().move_subtree(a, Rank(1), true).await.unwrap();
        assert_eq!(owner(&client, "/p/a").await, (a, Rank(1)));
        client.truncate("/p/a/cut", 0).await.unwrap();
        until_gone(&cluster).await;

        // New writes must not be refused as late ones.
        client.write("/p/a/cut", vec![2; LARGE]).await.unwrap();
        assert_eq!(client.read("/p/a/cut").await.unwrap(), vec![2; LARGE]);
        client.remove_file("/p/a/cut").await.unwrap();
        until_gone(&cluster).await;
        cluster.admin().admin().move_subtree(a, owner(&client, "/p").await.1, true).await.unwrap();
        merge(&client, "/p/a", a).await.unwrap();
        assert_eq!(client.read("/p/a/cut").await.unwrap_err().errno(), Errno::ENOENT);
        cluster
    });
    cluster.await.shutdown().await;
}
