//! All ranks answer the reads in one snapshot (R107).

use std::path::Path;

use pando_client::internal::Node;
use pando_client::{Client, Errno};
use pando_local_cluster::{Access, HttpOptions, LocalCluster, Options};
use pando_proto::mds::ListTreeRequest;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mon::GetActivityRequest;
use pando_test_support::wait::{wait_until_async, within};

use super::many_subtrees::counter;
use super::subtrees::{quiet, ranks};

const FILES: u64 = 90;
const TOP: &str = "/data/.snapshots/v1";

/// Three ranks, and a snapshot of one directory.
struct Dataset {
    cluster: LocalCluster,
    client: Client,
    /// The addresses of the metrics, by rank.
    ports: Vec<String>,
}

async fn connect(cluster: &LocalCluster) -> Client {
    Client::builder(cluster.mon_addresses()).root_user().connect().await.unwrap()
}

impl Dataset {
    async fn start() -> Self {
        let mut access = Access::default();
        access.console = Some(HttpOptions::new(([127, 0, 0, 1], 0).into()));
        let cluster = LocalCluster::start_with(Options { lease_millis: None, ..ranks(3) }, access).await.unwrap();
        quiet(&cluster).await;
        let client = connect(&cluster).await;
        client.create_dir("/data").await.unwrap();
        for file in 0..FILES {
            client.write(format!("/data/{file}"), file.to_string()).await.unwrap();
        }
        client.create_snapshot("/data", "v1").await.unwrap();
        client.write("/data/0", "later").await.unwrap();
        let mut ports = Vec::new();
        wait_until_async("the ranks report their ports", async || {
            let activity = cluster.admin().admin().activity(GetActivityRequest::default()).await.unwrap();
            ports = activity.ranks.into_iter().map(|rank| rank.http_address).filter(|it| !it.is_empty()).collect();
            ports.len() == 3
        })
        .await;
        Self { cluster, client, ports }
    }

    /// Returns the shared reads that each rank answers during some work.
    async fn count(&self, work: impl Future<Output = ()>) -> Vec<u64> {
        let read = async || {
            let counters = self.ports.iter().map(|port| counter(port, "pando_mds_shared_snapshot_reads_total"));
            futures_util::future::join_all(counters).await
        };
        let before = read().await;
        work.await;
        read().await.into_iter().zip(before).map(|(after, before)| after - before).collect()
    }

    async fn read_all(&self) {
        for file in 0..FILES {
            assert_eq!(self.client.read(format!("{TOP}/{file}")).await.unwrap(), file.to_string());
        }
    }
}

#[tokio::test]
async fn r107_the_ranks_share_the_reads_of_one_directory_in_a_snapshot() {
    within(async {
        let mut data = Dataset::start().await;
        data.read_all().await;
        let reads = data.count(data.read_all()).await;
        assert!(reads.iter().sum::<u64>() == FILES && reads.iter().all(|reads| *reads >= FILES / 6), "{reads:?}");
        let opening = async {
            for file in 0..FILES {
                let open = data.client.open(format!("{TOP}/{file}")).await.unwrap();
                assert_eq!(open.read_at(0, 10).await.unwrap(), file.to_string());
            }
        };
        assert_eq!(data.count(opening).await, reads, "each file has its rank");
        assert_eq!(data.client.read(format!("{TOP}/absent")).await.unwrap_err().errno(), Errno::ENOENT);
        assert_eq!(data.client.read(format!("{TOP}/../v1/0")).await.unwrap_err().errno(), Errno::EXDEV);

        let map = data.client.map();
        let mut idle = map.ranks.keys().filter(|rank| map.subtrees.values().all(|it| it.owner != **rank));
        let idle = *idle.next().unwrap();
        data.cluster.admin().admin().drain_rank(idle, true).await.unwrap();
        wait_until_async("the client knows of the drain", async || data.client.map().ranks[&idle].draining).await;
        let reads = data.count(data.read_all()).await;
        assert_eq!((reads[idle.0 as usize], reads.iter().sum()), (0, FILES), "{reads:?}");

        data.cluster.admin().admin().drain_rank(idle, false).await.unwrap();
        wait_until_async("the client knows of its end", async || !data.client.map().ranks[&idle].draining).await;
        data.cluster.kill_mds(idle.0).await.unwrap();
        data.read_all().await;
        data.cluster.shutdown().await;
    })
    .await;
}

#[tokio::test]
async fn r107_r157_jobs_get_the_names_of_one_base_from_different_ranks() {
    within(async {
        let data = Dataset::start().await;
        let mut jobs = Vec::new();
        for _ in 0..6 {
            jobs.push(connect(&data.cluster).await);
        }
        let listing = async {
            for job in &jobs {
                let top = Node::at(job, Path::new(TOP)).unwrap();
                let (caller, target) = top.caller_and_target();
                let request = ListTreeRequest { caller, target: Some(target), ..ListTreeRequest::default() };
                let Answer::ListTree(answer) = top.request(Op::ListTree(request)).await.unwrap() else { panic!() };
                assert_eq!(answer.entries.len() as u64, 1 + FILES);
            }
        };
        assert_eq!(data.count(listing).await, [2, 2, 2]);
        data.cluster.shutdown().await;
    })
    .await;
}
