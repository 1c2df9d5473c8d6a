//! Mons are added and removed, and clients learn them from the map (R45).

use pando_mon::Config;
use pando_proto::mon::RegisterRankRequest;
use pando_proto::mon::cluster_service_client::ClusterServiceClient;
use pando_proto::{Epoch, Error, Reason};
use pando_rpc::Shutdown;
use pando_test_support::wait::within;

use crate::support::*;

/// Starts mon 1 alone. Its configuration never names the others.
async fn start_first(group: &mut Group) {
    let config = Config { peers: Default::default(), ..group.config(1) };
    group.mons.insert(1, TestMon::start(config).await);
}

#[tokio::test]
async fn one_mon_becomes_three_and_a_client_of_the_first_goes_on_without_it() {
    let mut group = Group::stopped(1000);
    start_first(&mut group).await;
    let client = group.mons[&1].client();
    let (mut maps, _stop) = watch(&client).await;
    for id in [2, 3] {
        client.admin().add_mon(id, &group.peers[&id]).await.unwrap();
        group.start_mon(id).await;
    }
    group.until_all_vote().await;
    group.stop_mon(1).await;
    start_first(&mut group).await;
    group.stop_mon(2).await;
    let (session, _) = within(client.register_client("needs mons 1 and 3")).await.unwrap();
    map_when(&mut maps, |map| map.session_is_live(session)).await;
    group.start_mon(2).await;
    group.stop_mon(1).await;
    let (session, _) = within(client.register_client("was given only mon 1")).await.unwrap();
    map_when(&mut maps, |map| map.session_is_live(session)).await;
    group.stop().await;
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn three_mons_become_one_but_never_lose_their_majority() {
    let mut group = Group::start(1000).await;
    let admin = group.client().admin();
    let leader = admin.status().await.unwrap().leader_id;
    let [stopped, last] = [1, 2, 3].into_iter().filter(|id| *id != leader).collect::<Vec<_>>()[..] else { panic!() };
    assert_eq!(admin.add_mon(4, &group.peers[&last]).await.unwrap_err().reason, Reason::InUse);
    group.stop_mon(stopped).await;
    group.status_when(|status| status.warnings.iter().any(|warning| warning.contains("does not answer"))).await;
    let error = admin.remove_mon(last).await.unwrap_err();
    assert!(error.reason == Reason::InUse && error.message.contains("no majority"), "{error}");
    admin.remove_mon(stopped).await.unwrap();
    admin.remove_mon(leader).await.unwrap();
    group.status_when(|status| status.voting_mons == [last]).await;
    group.stop_mon(leader).await;
    assert_eq!(admin.remove_mon(last).await.unwrap_err().reason, Reason::InUse);
    group.stop_mon(last).await;
    group.start_mon(last).await;
    let (_, map) = within(group.client().register_client("with one mon")).await.unwrap();
    assert!(map.mons.keys().eq([&last]));
    group.stop().await;
}

#[tokio::test]
async fn a_watch_leaves_a_removed_mon_that_still_runs() {
    let group = Group::start(1000).await;
    let admin = group.client().admin();
    let leader = admin.status().await.unwrap().leader_id;
    let follower = if leader == 1 { 2 } else { 1 };
    // The first call of this client is the watch, so it goes to the follower.
    let first = group.client().get_map(Epoch(0)).await.unwrap();
    let stop = Shutdown::default();
    let mut maps = group.mons[&follower].client().watch(first, stop.clone());
    let (session, _) = within(group.client().register_client("before")).await.unwrap();
    map_when(&mut maps, |map| map.session_is_live(session)).await;
    admin.remove_mon(follower).await.unwrap();
    let (session, _) = within(group.mons[&leader].client().register_client("after")).await.unwrap();
    map_when(&mut maps, |map| map.session_is_live(session)).await;
    stop.stop();
    group.stop().await;
}

#[tokio::test]
async fn r56_a_daemon_below_the_feature_level_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mon = TestMon::start(single(dir.path())).await;
    mon.client().register_osd(osd(1, 1)).await.unwrap();
    let mut service = ClusterServiceClient::new(pando_rpc::channel(&mon.env.net, &mon.address()).unwrap());
    for refused in [
        service.register_osd(osd(2, 1)).await.unwrap_err(),
        service.register_rank(RegisterRankRequest { version: None, ..rank(1) }).await.unwrap_err(),
    ] {
        let error = Error::from_tonic(&refused);
        assert!(error.reason == Reason::NewerFormat && error.message.contains("update it"), "{error}");
    }
    mon.stop().await;
}
