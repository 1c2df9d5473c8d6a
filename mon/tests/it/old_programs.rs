//! Programs of earlier releases at the mons of this one (R56).

use pando_cluster_map::OLDEST_LEVEL;
use pando_proto::mon::cluster_service_client::ClusterServiceClient;
use pando_proto::mon::raft_service_client::RaftServiceClient;
use pando_proto::mon::{DeliverRequest, RegisterClientRequest, RegisterOsdRequest, RegisterRankRequest, Version};
use pando_proto::{Epoch, Error, Reason};

use crate::support::*;

/// Releases before 0.3 send no version.
fn version(feature_level: u32) -> Option<Version> {
    (feature_level > 0).then(|| Version { feature_level, ..Version::default() })
}

fn session(feature_level: u32) -> RegisterClientRequest {
    RegisterClientRequest { nonce: vec![7; 16].into(), version: version(feature_level), ..Default::default() }
}

#[tokio::test]
async fn r56_programs_before_0_6_learn_that_they_need_an_update() {
    let dir = tempfile::tempdir().unwrap();
    let mon = TestMon::start(single(dir.path())).await;
    let cluster_id = mon.client().get_map(Epoch(1)).await.unwrap().cluster_id;
    mon.client().register_osd(osd(1, 1)).await.unwrap();
    let channel = pando_rpc::channel(&mon.env.net, &mon.address()).unwrap();
    let mut cluster = ClusterServiceClient::new(channel.clone());
    let mut raft = RaftServiceClient::new(channel);

    for level in 0..OLDEST_LEVEL {
        let old_osd = RegisterOsdRequest { version: version(level), ..osd(2, 1) };
        let old_rank = RegisterRankRequest { version: version(level), ..rank(1) };
        let old_mon = DeliverRequest { feature_level: level, cluster_id: cluster_id.to_vec().into(), ..delivery(2) };
        for (program, refusal) in [
            ("client", cluster.register_client(session(level)).await.unwrap_err()),
            ("pando-osd", cluster.register_osd(old_osd).await.unwrap_err()),
            ("pando-mds", cluster.register_rank(old_rank).await.unwrap_err()),
            ("pando-mon", raft.deliver(old_mon).await.unwrap_err()),
        ] {
            let error = Error::from_tonic(&refusal);
            assert_eq!(error.reason, Reason::NewerFormat, "all releases know this reason, and none retries");
            assert!(error.message.contains(&format!("this {program} is older than release 0.6")), "{error}");
        }
    }

    let map = cluster.register_client(session(OLDEST_LEVEL)).await.unwrap().into_inner().map.unwrap();
    assert_eq!((map.sessions.len(), map.osds.len(), map.ranks.len()), (1, 1, 0), "only the client of 0.6 is new");
    mon.stop().await;
}

#[tokio::test]
async fn r56_a_client_of_0_6_announces_its_handles_without_a_version() {
    let dir = tempfile::tempdir().unwrap();
    let mon = TestMon::start(single(dir.path())).await;
    mon.client().get_map(Epoch(1)).await.unwrap();
    let mut cluster = ClusterServiceClient::new(pando_rpc::channel(&mon.env.net, &mon.address()).unwrap());
    let announcement = RegisterClientRequest { wants_reduced_map: true, ..session(0) };

    let refusal = cluster.register_client(announcement.clone()).await.unwrap_err();
    assert_eq!(Error::from_tonic(&refusal).reason, Reason::StaleSession, "its mount then connects again");
    let first = RegisterClientRequest { without_handles: true, ..session(OLDEST_LEVEL) };
    let client = cluster.register_client(first).await.unwrap().into_inner().client_id;
    assert_eq!(cluster.register_client(announcement).await.unwrap().into_inner().client_id, client);
    mon.stop().await;
}
