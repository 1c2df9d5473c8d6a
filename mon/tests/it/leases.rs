use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use pando_mon_client::{Daemon, MonClient, OsdReport, RankReport};
use pando_proto::mon::DiskUsage;
use pando_proto::mon::cluster_service_client::ClusterServiceClient;
use pando_proto::{Epoch, OsdId, Rank, Reason};
use pando_rpc::{Env, Lease};
use pando_test_support::LONG_LEASE_MILLIS;
use pando_test_support::wait::{wait_until_async, within};

use crate::support::*;

/// Sends heartbeats until `Env` stops the daemon.
fn beat(client: &MonClient, daemon: Daemon, incarnation: u64) -> (Env, Arc<Lease>) {
    let env = Env::system();
    let lease = Arc::new(Lease::new(Arc::clone(&env.clock)));
    let usage = || report_of(DiskUsage { held_bytes: 1 << 39, ..DiskUsage::default() });
    match daemon {
        Daemon::Osd(osd) => {
            client.heartbeat_osd(osd, incarnation, Arc::clone(&lease), &env, Arc::new(usage), Arc::new(drop))
        }
        Daemon::Rank(rank) => {
            let load = Arc::new(RankReport::default);
            client.heartbeat_rank(rank, incarnation, Arc::clone(&lease), &env, load, Arc::new(|_| {}));
        }
    }
    (env, lease)
}

fn report_of(disk: DiskUsage) -> OsdReport {
    OsdReport { disk, disk_wait: Duration::ZERO, scrub: None, activity: None }
}

#[tokio::test]
async fn a_silent_osd_is_down_and_leaves_its_placement_groups() {
    let dir = tempfile::tempdir().unwrap();
    let mon = TestMon::start(single(dir.path())).await;
    let client = mon.client();
    let mut beating = Vec::new();
    for number in 1..=3u8 {
        let registered = client.register_osd(osd(number, 1)).await.unwrap();
        beating.push(beat(&client, Daemon::Osd(OsdId(registered.osd_id)), registered.incarnation));
    }
    for (_, lease) in &beating {
        until_valid(lease).await;
    }
    let (mut watch, _stop) = watch(&client).await;
    let used = client.admin().status().await.unwrap().used_bytes;
    assert_eq!(used, 3 << 39, "heartbeats tell the usage");
    let silent = OsdId(2);
    beating[1].0.shutdown.stop();
    // Only the OSDs that still send heartbeats get the long lease.
    client.admin().set_setting("lease_millis", &LONG_LEASE_MILLIS.to_string()).await.unwrap();
    let map = map_when(&mut watch, |map| !map.osds[&silent].up).await;
    assert!(!beating[1].1.is_valid(), "R13: the holder stopped before the mon said so");
    assert!(map.osds[&OsdId(1)].up && map.osds[&OsdId(3)].up);
    for pg in map.pgs.values() {
        assert!(!pg.members.contains(&silent) && !pg.members.is_empty());
    }
    let warnings = client.admin().status().await.unwrap().warnings;
    assert!(warnings.iter().any(|warning| warning.starts_with("osd.2")), "{warnings:?}");

    // The same process sends heartbeats again.
    let (again, lease) = beat(&client, Daemon::Osd(silent), 1);
    let map = map_when(&mut watch, |map| map.osds[&silent].up).await;
    until_valid(&lease).await;
    let pg = *map.pgs.iter().find(|(_, pg)| pg.joining.contains(&silent)).unwrap().0;
    let config = map.pgs[&pg].config;
    let wrong = client.confirm_member(pg, config - 1, silent).await.unwrap_err();
    assert_eq!(wrong.reason, Reason::StaleEpoch, "R26");
    let epoch = client.confirm_member(pg, config, silent).await.unwrap();
    let map = client.get_map(epoch).await.unwrap();
    assert!(map.pgs[&pg].members.contains(&silent) && map.pgs[&pg].config == config + 1);

    let wrong = client.demote_member(pg, config, silent).await.unwrap_err();
    assert_eq!(wrong.reason, Reason::StaleEpoch, "R26");
    let epoch = client.demote_member(pg, config + 1, silent).await.unwrap();
    assert_eq!(client.demote_member(pg, config + 1, silent).await.unwrap(), epoch, "idempotent");
    let map = client.get_map(epoch).await.unwrap();
    assert!(map.pgs[&pg].joining.contains(&silent) && map.pgs[&pg].config == config + 2);
    again.shutdown.stop();
    beating.iter().for_each(|(env, _)| env.shutdown.stop());
    mon.stop().await;
}

#[tokio::test]
async fn r13_a_rank_gets_another_process_only_after_its_lease() {
    let dir = tempfile::tempdir().unwrap();
    let mon = TestMon::start(single(dir.path())).await;
    let client = mon.client();
    client.register_rank(rank(1)).await.unwrap();
    let (env, lease) = beat(&client, Daemon::Rank(Rank(0)), 1);
    until_valid(&lease).await;

    let channel = pando_rpc::channel(&mon.env.net, &mon.address()).unwrap();
    let mut service = ClusterServiceClient::new(channel);
    match service.register_rank(rank(2)).await {
        Err(status) => {
            let refused = pando_proto::Error::from_tonic(&status);
            assert_eq!(refused.reason, Reason::Unavailable);
            // The lease is 2 s, with 5 % for the clocks and 100 ms.
            assert!(refused.retry_after.is_some_and(|after| after <= Duration::from_millis(2200)), "{refused:?}");
        }
        // A busy machine may delay the heartbeats until the lease has ended.
        Ok(_) => assert!(!lease.is_valid(), "R13"),
    }
    env.shutdown.stop();
    let second = within(client.register_rank(rank(2))).await.unwrap();
    assert_eq!(second.incarnation, 2);
    assert!(!lease.is_valid(), "R13");
    let map = client.get_map(Epoch(0)).await.unwrap();
    assert_eq!(map.root_subtree().unwrap().epoch, Epoch(2), "I3");

    // A clean stop needs no wait.
    client.admin().set_setting("lease_millis", "60000").await.unwrap();
    let (env, lease) = beat(&client, Daemon::Rank(Rank(0)), 2);
    until_valid(&lease).await;
    env.shutdown.stop();
    lease.give_up();
    client.release_lease(Daemon::Rank(Rank(0)), 2).await.unwrap();
    client.release_lease(Daemon::Rank(Rank(0)), 1).await.unwrap();
    let third = service.register_rank(rank(3)).await.expect("the first attempt succeeds").into_inner();
    assert_eq!(third.incarnation, 3);
    let stale = client.allocate_inos(pando_proto::ShardId(0), Rank(0), 2, 1).await.unwrap_err();
    assert_eq!(stale.reason, Reason::StaleEpoch, "R20");
    mon.stop().await;
}

/// The time that another process of the rank has to wait, according to the mons.
async fn told_wait(mon: &TestMon) -> Duration {
    let channel = pando_rpc::channel(&mon.env.net, &mon.address()).unwrap();
    let mut service = ClusterServiceClient::new(channel);
    within(async {
        loop {
            let refused = service.register_rank(rank(2)).await.expect_err("R13: its lease may still be held");
            let refused = pando_proto::Error::from_tonic(&refused);
            if refused.message.contains("may still hold the lease") {
                return refused.retry_after.unwrap();
            }
            // Elections take a moment.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await
}

/// A wait above this time can only come from the lease of a minute: the other leases are 2 s at most.
const ABOVE_SHORT_LEASES: Duration = Duration::from_secs(3);

/// R13: the first process of the rank may hold a lease of a minute, whatever the setting is now.
async fn lower_after_a_long_lease(client: &MonClient) {
    within(client.admin().set_setting("lease_millis", "60000")).await.unwrap();
    within(client.register_rank(rank(1))).await.unwrap();
    within(client.admin().set_setting("lease_millis", "200")).await.unwrap();
}

#[tokio::test]
async fn r13_a_restarted_mon_waits_for_the_previous_lease_length() {
    for compact_every in [1000, 5] {
        let dir = tempfile::tempdir().unwrap();
        let config = || pando_mon::Config { compact_every, ..single(dir.path()) };
        let mon = TestMon::start(config()).await;
        lower_after_a_long_lease(&mon.client()).await;
        for _ in 0..20 {
            mon.client().register_client("fills the log").await.unwrap();
        }
        assert!(told_wait(&mon).await > ABOVE_SHORT_LEASES);
        mon.stop().await;
        let mon = TestMon::start(config()).await;
        assert!(told_wait(&mon).await > ABOVE_SHORT_LEASES, "from its log, or from its snapshot");
        mon.stop().await;
    }
}

#[tokio::test]
async fn r13_a_snapshot_contains_the_previous_lease_length() {
    let mut group = Group::start(10).await;
    let client = group.client();
    within(client.register_client("needs a leader")).await.unwrap();
    let leader = client.admin().status().await.unwrap().leader_id;
    let [behind, other] = [1, 2, 3].into_iter().filter(|id| *id != leader).collect::<Vec<_>>()[..] else { panic!() };
    group.stop_mon(behind).await;
    lower_after_a_long_lease(&client).await;
    for _ in 0..50 {
        within(client.register_client("missed")).await.unwrap();
    }
    let newest = client.get_map(Epoch(0)).await.unwrap();
    group.start_mon(behind).await;
    let (mut watch, stop) = watch(&group.mons[&behind].client()).await;
    map_when(&mut watch, |map| map.epoch >= newest.epoch).await;
    stop.stop();
    // The other remaining mon lacks an entry, so it cannot be elected.
    group.stop_mon(other).await;
    within(client.register_client("missed by the other")).await.unwrap();
    group.stop_mon(leader).await;
    group.start_mon(other).await;
    assert!(told_wait(&group.mons[&behind]).await > ABOVE_SHORT_LEASES);
    assert_eq!(within(client.admin().status()).await.unwrap().leader_id, behind);
    group.stop().await;
}

#[tokio::test]
async fn the_previous_lease_length_is_forgotten_in_time() {
    let dir = tempfile::tempdir().unwrap();
    let mon = TestMon::start(single(dir.path())).await;
    let client = mon.client();
    client.register_rank(rank(1)).await.unwrap();
    let since = Instant::now();
    client.admin().set_setting("lease_millis", "1000").await.unwrap();
    let (mut watch, stop) = watch(&client).await;
    map_when(&mut watch, |map| map.longer_lease.is_none()).await;
    assert!(since.elapsed() >= Duration::from_secs(2), "R13");
    stop.stop();
    mon.stop().await;
    let mon = TestMon::start(single(dir.path())).await;
    let map = mon.client().get_map(Epoch(1)).await.unwrap();
    assert_eq!(map.longer_lease, None, "the log says both");
    mon.stop().await;
}

/// The leader stops, and no daemon is marked down.
#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn leases_survive_an_election() {
    let mut group = Group::start(1000).await;
    let client = group.client();
    within(client.admin().set_setting("lease_millis", &LONG_LEASE_MILLIS.to_string())).await.unwrap();
    let renewals = Arc::new(AtomicU64::new(0));
    let mut beating = Vec::new();
    for number in 1..=3u8 {
        let registered = within(client.register_osd(osd(number, 1))).await.unwrap();
        let (env, lease) = (Env::system(), Arc::new(Lease::new(Env::system().clock)));
        let counter = Arc::clone(&renewals);
        let usage = move || {
            counter.fetch_add(1, Ordering::SeqCst);
            report_of(DiskUsage::default())
        };
        let osd = OsdId(registered.osd_id);
        group.client().heartbeat_osd(
            osd,
            registered.incarnation,
            Arc::clone(&lease),
            &env,
            Arc::new(usage),
            Arc::new(drop),
        );
        until_valid(&lease).await;
        beating.push((env, lease));
    }
    let before = client.get_map(Epoch(0)).await.unwrap();
    let leader = client.admin().status().await.unwrap().leader_id;
    group.stop_mon(leader).await;
    within(client.register_client("needs a leader")).await.unwrap();
    let since = renewals.load(Ordering::SeqCst);
    wait_until_async("each OSD has sent four heartbeats", async || renewals.load(Ordering::SeqCst) >= since + 12).await;
    for (_, lease) in &beating {
        until_valid(lease).await;
    }
    let after = client.get_map(Epoch(0)).await.unwrap();
    assert_eq!(after.pgs, before.pgs, "no configuration changed");
    assert!(after.osds.values().all(|osd| osd.up));
    beating.iter().for_each(|(env, _)| env.shutdown.stop());
    group.stop().await;
}
