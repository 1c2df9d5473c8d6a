//! Forged Raft messages against three running mons. Anybody can send them who knows the cluster id and an address (R45).

use bytes::Bytes;
use pando_proto::Epoch;
use pando_proto::mon::DeliverRequest;
use pando_proto::mon::raft_service_client::RaftServiceClient;
use pando_rpc::Env;
use pando_test_support::wait::within;
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};

use crate::support::*;

/// A Raft id that no mon has.
const STRANGER: u64 = 4242;

/// Delivers heartbeats with these terms and commit indexes to a mon, in one call.
async fn forge_heartbeats(group: &Group, mon: u64, heartbeats: impl IntoIterator<Item = (u64, u64)>) {
    let map = group.mons[&mon].client().get_map(Epoch(1)).await.unwrap();
    let encode = |(term, commit)| {
        let to = map.mons[&mon].raft_id;
        let kind = MessageType::MsgHeartbeat;
        let message = Message { msg_type: kind, from: STRANGER, to, term, commit, ..Message::default() };
        Bytes::from(message.write_to_bytes().unwrap())
    };
    let messages = heartbeats.into_iter().map(encode).collect();
    let channel = pando_rpc::channel(&Env::system().net, &group.mons[&mon].address()).unwrap();
    let request = DeliverRequest { cluster_id: Bytes::copy_from_slice(&map.cluster_id), messages, ..delivery(3) };
    RaftServiceClient::new(channel).deliver(request).await.unwrap();
}

/// Each mon once refused the messages of the others for ever, because their terms were not plausible.
#[tokio::test]
async fn r45_mons_with_very_different_terms_elect_a_leader_again() {
    let mut group = Group::start(1000).await;
    let client = group.client();
    let term = client.admin().status().await.unwrap().raft_term;
    let rising = |count: u64| (1..=count).map(move |step| (term + step * 9_000, 0));
    tokio::join!(forge_heartbeats(&group, 1, rising(1_000)), forge_heartbeats(&group, 2, rising(2_000)));
    let (_, newest) = within(client.register_client("after the attack")).await.unwrap();
    // Each mon takes part again, so that any two of them are a majority.
    for mon in 1..=3 {
        group.stop_mon(mon).await;
        within(client.register_client("with two of three")).await.unwrap();
        group.start_mon(mon).await;
        within(group.mons[&mon].client().get_map(newest.epoch)).await.unwrap();
    }
    group.stop().await;
}

/// Each mon once believed that it had lost log entries, and did not vote until its next start.
#[tokio::test]
async fn r45_forged_heartbeats_do_not_make_mons_give_up_their_votes() {
    let group = Group::start(1000).await;
    let client = group.client();
    let term = client.admin().status().await.unwrap().raft_term + 10;
    let forged = [(term, 0), (term, 1 << 30), (term, 1 << 30)];
    tokio::join!(
        forge_heartbeats(&group, 1, forged),
        forge_heartbeats(&group, 2, forged),
        forge_heartbeats(&group, 3, forged)
    );
    within(client.register_client("after the attack")).await.unwrap();
    group.stop().await;
}
