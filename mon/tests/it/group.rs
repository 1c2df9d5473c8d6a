use std::collections::BTreeSet;
use std::time::Duration;

use pando_proto::{Epoch, OsdId, Reason};
use pando_rpc::Env;
use pando_test_support::wait::{wait_until_async, within};

use crate::support::{self, *};

#[tokio::test]
async fn no_acknowledged_command_is_lost_when_the_leader_stops() {
    let mut group = Group::start(1000).await;
    let client = group.client();
    let mut ids = BTreeSet::new();
    for round in 0..2 {
        for _ in 0..10 {
            let (id, map) = within(client.register_client("counted")).await.unwrap();
            assert!(ids.insert(id), "I4: {id} twice");
            assert!(map.session_is_live(id));
        }
        let leader = client.admin().status().await.unwrap().leader_id;
        if round == 0 {
            group.stop_mon(leader).await;
        }
        let (id, _) = within(client.register_client("after the stop")).await.unwrap();
        assert!(ids.insert(id));
        let now = client.admin().status().await.unwrap();
        if round == 0 {
            assert_ne!(now.leader_id, leader);
            group.start_mon(leader).await;
        }
    }
    let newest = client.get_map(Epoch(0)).await.unwrap();
    for mon in group.mons.values() {
        let map = within(mon.client().get_map(newest.epoch)).await.unwrap();
        let known: BTreeSet<_> = map.sessions.keys().copied().collect();
        assert_eq!(known, ids, "I1: every mon has them all");
    }
    group.stop().await;
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn the_last_mon_says_that_the_majority_is_missing() {
    let mut group = Group::start(1000).await;
    let client = group.client().with_limit(Duration::from_secs(1));
    group.stop_mon(2).await;
    group.stop_mon(3).await;
    let is_named = async || client.admin().status().await.is_err_and(|error| error.message.contains("no majority"));
    wait_until_async("the error names the cause", is_named).await;
    group.stop().await;
}

#[tokio::test]
async fn a_mon_that_missed_a_compaction_gets_a_snapshot() {
    let mut group = Group::start(10).await;
    let client = group.client();
    within(client.register_client("first")).await.unwrap();
    let leader = client.admin().status().await.unwrap().leader_id;
    let behind = if leader == 3 { 2 } else { 3 };
    group.stop_mon(behind).await;
    for _ in 0..50 {
        within(client.register_client("missed")).await.unwrap();
    }
    let newest = client.get_map(Epoch(0)).await.unwrap();
    group.start_mon(behind).await;
    let (mut watch, stop) = watch(&group.mons[&behind].client()).await;
    let map = map_when(&mut watch, |map| map.epoch >= newest.epoch).await;
    assert_eq!(map.sessions, newest.sessions);
    // The snapshot must also survive a restart of the mon.
    stop.stop();
    group.stop_mon(behind).await;
    group.start_mon(behind).await;
    let map = within(group.mons[&behind].client().get_map(newest.epoch)).await.unwrap();
    assert_eq!(map.sessions, newest.sessions);
    group.stop().await;
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn a_mon_that_lost_its_disk_joins_again_after_it_was_replaced() {
    let mut group = Group::start(1000).await;
    let client = group.client();
    let leader = client.admin().status().await.unwrap().leader_id;
    let lost = if leader == 1 { 2 } else { 1 };
    let error = client.admin().replace_mon(lost).await.unwrap_err();
    assert_eq!(error.reason, Reason::InUse, "it runs with its directory: {error}");
    group.stop_mon(lost).await;
    group.wipe(lost);
    group.start_mon(lost).await;
    let advice = format!("`pando mon replace {lost}`");
    let status = group.status_when(|status| status.warnings.iter().any(|warning| warning.contains(&advice))).await;
    assert_eq!(status.voting_mons, [1, 2, 3], "the vote is that of the lost directory");
    client.admin().replace_mon(lost).await.unwrap();
    group.until_all_vote().await;
    let (_, newest) = within(client.register_client("after the loss")).await.unwrap();
    let map = within(group.mons[&lost].client().get_map(newest.epoch)).await.unwrap();
    assert_eq!(map.sessions, newest.sessions);
    // The replaced mon counts as one of a majority again.
    let other = (1..=3).find(|id| *id != lost && *id != leader).unwrap();
    group.stop_mon(other).await;
    within(client.register_client("with two of three")).await.unwrap();
    group.stop().await;
}

/// The last entry of the log gives a mon its vote, so no later write records that the entry is committed.
#[tokio::test]
async fn r45_a_new_voter_counts_after_a_power_cut_that_the_leader_does_not_survive() {
    let mut group = Group::start(1000).await;
    let leader = group.client().admin().status().await.unwrap().leader_id;
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    for id in others.iter().chain([&leader]) {
        group.stop_mon(*id).await;
    }
    for id in others {
        group.start_mon(id).await;
    }
    group.status_when(|status| status.leader_id != leader).await;
    group.stop().await;
}

/// An outdated mon and a mon with an empty disk are a majority in number, but lack entries that the group has
/// committed.
#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn r45_a_mon_with_an_empty_disk_elects_no_outdated_leader() {
    let mut group = Group::start(1000).await;
    let client = group.client();
    let leader = client.admin().status().await.unwrap().leader_id;
    let [lagging, lost] = [1, 2, 3].into_iter().filter(|id| *id != leader).collect::<Vec<_>>()[..] else { panic!() };
    group.stop_mon(lagging).await;
    let (acknowledged, newest) = within(client.register_client("acknowledged")).await.unwrap();
    group.stop_mon(leader).await;
    group.stop_mon(lost).await;
    group.wipe(lost);
    group.start_mon(lost).await;
    group.start_mon(lagging).await;
    let both = support::client([lost, lagging].map(|id| group.mons[&id].address()).into());
    let early = tokio::time::timeout(Duration::from_secs(4), both.register_client("too early")).await;
    assert!(!matches!(early, Ok(Ok(_))), "I1: they elected a leader that lacks what was acknowledged");
    group.start_mon(leader).await;
    let map = within(client.get_map(newest.epoch)).await.unwrap();
    assert!(map.session_is_live(acknowledged));
    client.admin().replace_mon(lost).await.unwrap();
    group.until_all_vote().await;
    group.stop().await;
}

#[tokio::test]
async fn a_start_does_not_create_a_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let error = pando_mon::start(single(&dir.path().join("mon")), Env::system()).await.err().unwrap();
    assert!(error.to_string().contains("--bootstrap"), "{error}");
    assert!(!dir.path().join("mon").exists());
}

/// The first mon has lost its disk, and so has another one.
#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn r45_mons_with_empty_disks_do_not_create_a_second_cluster() {
    let mut group = Group::start(1000).await;
    let before = group.client().get_map(Epoch(1)).await.unwrap().cluster_id;
    for id in 1..=3 {
        group.stop_mon(id).await;
    }
    group.wipe(1);
    group.wipe(2);
    for id in 1..=3 {
        group.start_mon(id).await;
    }
    let waited = tokio::time::timeout(Duration::from_secs(4), group.client().get_map(Epoch(1))).await;
    assert!(waited.is_err() || waited.unwrap().map_or(true, |map| map.cluster_id == before));
    group.stop().await;
}

#[tokio::test]
async fn all_mons_answer_calls() {
    let group = Group::start(1000).await;
    let first = within(group.client().admin().status()).await.unwrap();
    for (id, mon) in &group.mons {
        let client = mon.client();
        let registered = within(client.register_osd(osd(*id as u8, 1))).await.unwrap();
        let status = within(client.admin().status()).await.unwrap();
        // A busy machine may cause an election.
        assert!(status.leader_id == first.leader_id || status.raft_term > first.raft_term, "asked mon {id}");
        assert_eq!(status.mons.len(), 3);
        let map = within(client.get_map(Epoch(0))).await.unwrap();
        assert!(map.osds.contains_key(&OsdId(registered.osd_id)));
        assert_eq!(within(client.admin().list_osds()).await.unwrap().len(), map.osds.len());
    }
    group.stop().await;
}
