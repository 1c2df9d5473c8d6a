//! The work that a session causes at a rank does not grow with the number of its subtrees (R31, R70).

use std::time::Duration;

use pando_client::{Cache, CacheOptions, Caller, Client};
use pando_local_cluster::{Access, HttpOptions, LocalCluster, Options};
use pando_proto::Epoch;
use pando_proto::mon::GetActivityRequest;
use pando_test_support::wait::{wait_until_async, within};

use super::subtrees::{quiet, ranks, split};
use crate::cli::http_get;

const SUBTREES: u64 = 20;

/// Starts a rank with many subtrees. Returns its cluster, a client, and the address of its metrics.
async fn start() -> (LocalCluster, Client, String) {
    let mut access = Access::default();
    access.console = Some(HttpOptions::new(([127, 0, 0, 1], 0).into()));
    let cluster = LocalCluster::start_with(Options { lease_millis: None, ..ranks(1) }, access).await.unwrap();
    let client = connect(&cluster).await;
    quiet(&cluster).await;
    for number in 0..SUBTREES {
        client.create_dir(format!("/{number}")).await.unwrap();
        split(&client, &format!("/{number}")).await.unwrap();
    }
    let mut address = None;
    wait_until_async("the rank reports its port", async || {
        let activity = cluster.admin().admin().activity(GetActivityRequest::default()).await.unwrap();
        address = activity.ranks.into_iter().map(|rank| rank.http_address).find(|address| !address.is_empty());
        address.is_some()
    })
    .await;
    (cluster, client, address.unwrap())
}

async fn connect(cluster: &LocalCluster) -> Client {
    Client::builder(cluster.mon_addresses()).root_user().connect().await.unwrap()
}

pub(super) async fn counter(address: &str, name: &str) -> u64 {
    let address = address.to_owned();
    let text = tokio::task::spawn_blocking(move || http_get(&address, "localhost", "/metrics")).await.unwrap();
    text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap()
}

#[tokio::test]
async fn r70_sessions_that_come_and_go_leave_idle_subtrees_asleep() {
    within(async {
        let (cluster, _client, address) = start().await;
        let epoch = async || cluster.admin().get_map(Epoch(0)).await.unwrap().epoch.0;
        let first_epoch = epoch().await;
        let before = counter(&address, "pando_mds_map_wakeups_total").await;
        for _ in 0..20 {
            let short = connect(&cluster).await;
            short.metadata("/").await.unwrap();
            short.close().await.unwrap();
        }
        let wakeups = counter(&address, "pando_mds_map_wakeups_total").await - before;
        // The root serves the sessions. Each other actor needs a map or two after its last work to go to sleep.
        let most = epoch().await - first_epoch + 4 * SUBTREES;
        assert!((1..=most).contains(&wakeups), "{wakeups} wake-ups, and {most} at most");
        cluster.shutdown().await;
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn r31_one_renewal_keeps_the_leases_in_all_subtrees_of_a_rank() {
    within(async {
        let (cluster, client, address) = start().await;
        let mut dirs = Vec::new();
        for number in 0..SUBTREES {
            dirs.push(client.metadata(format!("/{number}")).await.unwrap().ino());
        }
        let cache = Cache::start(client, CacheOptions::default(), None).await.unwrap();
        // A busy machine may delay a call. Then each stream sends its own renewal, and the test tries again.
        wait_until_async("the leases outlast their time with fewer renewals than subtrees", async || {
            let mut coverages = Vec::new();
            for dir in &dirs {
                coverages.push(cache.inode(*dir, Caller::default()).find(b"absent").await.unwrap().coverage);
            }
            let before = counter(&address, "pando_mds_renewals_total").await;
            tokio::time::sleep(Duration::from_secs(3)).await;
            let renewals = counter(&address, "pando_mds_renewals_total").await - before;
            renewals < SUBTREES && coverages.into_iter().all(|it| it.is_some() && cache.still_covers(it))
        })
        .await;
        cluster.shutdown().await;
    })
    .await;
}
