//! Signed tokens for objects (R76).

use std::time::Duration;

use bytes::Bytes;
use pando_client::{Caller, Errno, OpenOptions, Reason};
use pando_osd_client::ObjectClient;
use pando_proto::mds::operation::Op;
use pando_proto::mds::operation_result::Result as Answer;
use pando_proto::mds::{Placement, StatRequest};
use pando_proto::mon::WatchMapRequest;
use pando_proto::mon::cluster_service_client::ClusterServiceClient;
use pando_proto::osd::{ObjectId, ObjectToken, TrimKind};
use pando_proto::{ClientId, Epoch, Error, PgId, PoolId, SubtreeId};
use pando_rpc::Shutdown;

use super::modified_client::{ModifiedClient, at};
use super::{LARGE, Site, with_site};

async fn objects_of(site: &Site, session: ClientId) -> ObjectClient {
    let watch = site.mons("ci").watch(site.mons("ci").get_map(Epoch(0)).await.unwrap(), Shutdown::default());
    ObjectClient::new(site.net("ci"), watch, session, Shutdown::default())
}

async fn placement(client: &mut ModifiedClient<'_>, subtree: SubtreeId, ino: u64) -> Placement {
    let stat = Op::Stat(StatRequest { target: Some(at(ino, "")), ..Default::default() });
    let Answer::Stat(found) = client.run(subtree, stat).await else { panic!("no such file") };
    found.placement.unwrap()
}

#[track_caller]
fn is_refused<T>(outcome: Result<T, Error>) {
    assert_eq!(outcome.map(drop).unwrap_err().errno, Errno::EPERM);
}

/// Makes the mons replace the key, as for a stolen daemon.
async fn replace_key(site: &Site, number: usize) {
    site.revoke(&format!("osd.stolen-{number}"), "").await.unwrap();
}

#[tokio::test]
async fn r76_an_osd_serves_only_what_a_rank_has_signed() {
    with_site(async |site| {
        let tree = site.tree().await;
        let before = tree.state().await;
        let [own, data, secret] =
            [tree.ino("/builds/large").await, tree.ino("/data/large").await, tree.ino("/secret/large").await];
        let mut client = ModifiedClient::connect(site).await;
        let layout = placement(&mut client, tree.builds, own).await;
        let token = layout.token.unwrap();
        let read_only = placement(&mut client, tree.data, data).await.token.unwrap();
        let objects = objects_of(site, client.session).await;
        let object = |ino, index| ObjectId { pool: layout.pool, ino, index, vintage: None };
        let x = || Bytes::from("x");
        let generation = layout.generation;
        objects.with_token(token).write(object(own, 0), generation, 0, x()).await.unwrap();
        assert_eq!(objects.with_token(read_only).read(object(data, 0), generation, 0, 1).await.unwrap(), LARGE[..1]);

        // After so many small calls, the reads and writes below travel in a stream.
        for _ in 0..100 {
            objects.with_token(token).write(object(own, 0), generation, 0, x()).await.unwrap();
        }

        let forged = [ObjectToken::unsigned(Epoch(token.epoch)), token, ObjectToken { ino: secret, ..token }];
        for osds in forged.map(|token| objects.with_token(token)).into_iter().chain([objects.clone()]) {
            is_refused(osds.read(object(secret, 0), generation, 0, 9).await);
            is_refused(osds.stat(object(secret, 0)).await);
            is_refused(osds.write(object(secret, 0), generation, 0, x()).await);
            is_refused(osds.trim(object(secret, 0), generation, TrimKind::Zero, 0, 9).await);
            is_refused(osds.list(PgId { pool: PoolId(layout.pool), index: 0 }, None, 0).await);
        }
        is_refused(objects.with_token(read_only).write(object(data, 0), generation, 0, x()).await);
        // I7: no purge would delete these.
        is_refused(objects.with_token(token).write(object(own, 0), u64::MAX, 0, x()).await);
        is_refused(objects.with_token(token).write(object(own, 1 << 20), generation, 0, x()).await);
        let unary = objects_of(site, client.session).await.with_token(token);
        is_refused(unary.read(object(secret, 0), generation, 0, 9).await);
        is_refused(unary.write(object(secret, 0), generation, 1, x()).await);
        let other_session = objects_of(site, ModifiedClient::connect(site).await.session).await;
        is_refused(other_session.with_token(token).read(object(own, 0), generation, 0, 9).await);
        let old = objects.with_token(ObjectToken { epoch: 1, ino: secret, ..token });
        assert_eq!(old.write(object(secret, 0), generation, 0, x()).await.unwrap_err().reason, Reason::StaleEpoch);
        assert_eq!(old.stat(object(secret, 0)).await.unwrap_err().reason, Reason::StaleEpoch);

        // The three files lie in different shards, so at least one of these two is followed by a foreign one.
        for (ino, token) in [(own, token), (data, read_only)] {
            for pg in site.map().await.pgs.keys().filter(|pg| pg.pool.0 == layout.pool) {
                let listed = objects.with_token(token).list(*pg, Some(object(ino, 0)), 0).await.unwrap();
                assert_eq!(listed, (Vec::new(), false));
            }
        }
        replace_key(site, 0).await;
        while objects.with_token(token).stat(object(own, 0)).await.is_ok() {}
        let late = objects.with_token(token).write(object(own, 0), generation, 0, x()).await;
        assert_eq!(late.unwrap_err().reason, Reason::StaleEpoch);
        assert_eq!(tree.state().await, before);
    })
    .await;
}

#[tokio::test]
async fn r106_the_token_of_a_shared_file_reads_only_its_vintage() {
    with_site(async |site| {
        let tree = site.tree().await;
        tree.admin.create_snapshot("/secret", "v1").await.unwrap();
        tree.admin.clone_tree("/secret/.snapshots/v1/large", "/builds/given").await.unwrap();
        let source = OpenOptions::new().write(true).open(&tree.admin, "/secret/large").await.unwrap();
        source.write_at(0, "later").await.unwrap();
        let mut client = ModifiedClient::connect(site).await;
        let layout = placement(&mut client, tree.builds, tree.ino("/builds/given").await).await;
        let shared = layout.shared.unwrap();
        let objects = objects_of(site, client.session).await.with_token(layout.token.unwrap());
        let object = |vintage| ObjectId { pool: layout.pool, ino: shared.ino, index: 0, vintage };
        assert_eq!(objects.read(object(Some(shared.vintage)), 0, 0, 5).await.unwrap(), LARGE[..5]);
        for vintage in [None, Some(shared.vintage + 1)] {
            is_refused(objects.read(object(vintage), u64::from(u32::MAX), 0, 5).await);
        }
        let forged = objects.with_token(ObjectToken { vintage: None, ..layout.token.unwrap() });
        is_refused(forged.read(object(None), u64::from(u32::MAX), 0, 5).await);
        objects.write(object(Some(shared.vintage)), 0, 0, "x".into()).await.unwrap_err();
    })
    .await;
}

#[tokio::test]
async fn r76_a_token_ends_with_its_session() {
    with_site(async |site| {
        let tree = site.tree().await;
        let ino = tree.ino("/builds/large").await;
        let mut client = ModifiedClient::connect(site).await;
        let layout = placement(&mut client, tree.builds, ino).await;
        let objects = objects_of(site, client.session).await.with_token(layout.token.unwrap());
        let object = ObjectId { pool: layout.pool, ino, index: 0, vintage: None };
        objects.stat(object).await.unwrap();

        objects.raise_barrier(site.cluster.admin().admin().evict_session(client.session).await.unwrap());
        assert_eq!(objects.stat(object).await.unwrap_err().reason, Reason::StaleSession);
    })
    .await;
}

#[tokio::test]
async fn r76_only_daemons_get_the_key() {
    with_site(async |site| {
        site.add_user("client", false).await;
        site.add_user("viewer", true).await;
        while site.mons("mds.0").get_map(Epoch(0)).await.unwrap().token_key.is_none() {}
        for name in ["client", "viewer", "admin.root", "osd.host-0"] {
            let mut cluster = ClusterServiceClient::new(site.channel(name, "pando.mon.v1"));
            let mut maps = cluster.watch_map(WatchMapRequest::default()).await.unwrap().into_inner();
            let watched = maps.message().await.unwrap().unwrap().map.unwrap().token_key;
            assert_eq!(watched.is_some(), name == "osd.host-0", "{name}");
            assert_eq!(site.mons(name).get_map(Epoch(0)).await.unwrap().token_key, watched, "{name}");
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn r76_files_are_written_and_read_while_the_key_changes() {
    const STEP: usize = 1 << 20;
    with_site(async |site| {
        let tree = site.tree().await;
        let cache = site.cache().await;
        let (cached, _) =
            cache.inode(tree.ino("/builds/sub").await, Caller::default()).create(b"cached", 0o644).await.unwrap();
        let mut options = OpenOptions::new();
        let plain = options.read(true).write(true).create(true).open(cache.client(), "/builds/plain").await.unwrap();
        let content = |round: usize| Bytes::from(vec![round as u8 + 1; STEP]);
        for round in 0..8 {
            // The gaps are larger than an object.
            let offset = (round * 40 * STEP) as u64;
            let writing = async {
                cached.write(Some(offset), content(round)).await.unwrap();
                cached.sync().await.unwrap();
                plain.write_bytes_at(offset, content(round)).await.unwrap();
            };
            tokio::join!(writing, async {
                tokio::time::sleep(Duration::from_millis(round as u64)).await;
                replace_key(site, 2 * round).await;
            });
            replace_key(site, 2 * round + 1).await;
            // A new session makes the rank catch up. With an older map than the OSD, it would sign with the old key.
            site.connect("ci").await.unwrap().metadata("/builds").await.unwrap();
            assert!(cached.read_at(offset, STEP).await.unwrap() == content(round));
            assert!(plain.read_at(offset, STEP).await.unwrap() == content(round));
            assert_eq!(plain.seek_data(offset.saturating_sub(30 * STEP as u64)).await.unwrap(), offset);
        }
        assert!(cached.last_uncached_metadata().is_none(), "the cache has needed no handle");
        let copy = tree.admin.open("/builds/sub/cached").await.unwrap();
        for round in 0..8 {
            assert!(copy.read_at((round * 40 * STEP) as u64, STEP).await.unwrap() == content(round));
        }
    })
    .await;
}
