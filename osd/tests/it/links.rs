//! The streams between OSDs.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use pando_cluster_map::{ClusterMap, Osd as MapOsd, Pg as MapPg, Pool};
use pando_mon_client::{MapWatch, MonClient};
use pando_osd::bucket::unchecked;
use pando_osd::engine::Engine;
use pando_osd::engine::memory::MemoryEngine;
use pando_osd::for_tests::{
    EngineIo, Links, MapView, Osd, OsdActivity, Queue, Space, encode, frames, from_proto, routes, to_proto,
};
use pando_osd::{Config, Storage};
use pando_osd_core::{Body, Message};
use pando_proto::osd::replication_service_client::ReplicationServiceClient;
use pando_proto::osd::replication_service_server::{ReplicationService, ReplicationServiceServer};
use pando_proto::osd::{
    ObjectExtent, ReplicaEntry, ReplicaFrame, ReplicaMessage, StoredChange, replica_message, stored_change,
};
use pando_proto::{Epoch, OsdId, PgId, PoolId};
use pando_rpc::{Lease, Net, Shutdown, SystemClock, TcpNet};
use parking_lot::Mutex;
use tonic::{Request, Response, Status, Streaming};

const DEADLINE: Duration = Duration::from_secs(20);
const PG: PgId = PgId { pool: PoolId(1), index: 0 };
const ME: OsdId = OsdId(1);
const OTHER: OsdId = OsdId(2);

/// Creates the OSD [`ME`], which knows another OSD at this address.
fn osd(other: &str) -> Arc<Osd> {
    let address = |address: &str| MapOsd { address: address.to_owned(), up: true, ..MapOsd::default() };
    let map = Arc::new(ClusterMap {
        epoch: Epoch(1),
        osds: [(ME, address("127.0.0.1:1")), (OTHER, address(other))].into(),
        pools: BTreeMap::from([(PG.pool, Pool { size: 2, min_size: 2, pg_count: 1, ..Pool::default() })]),
        pgs: [(PG, MapPg { config: 1, members: vec![OTHER, ME], ..MapPg::default() })].into(),
        ..ClusterMap::default()
    });
    let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new(1 << 20));
    let space = Space::new(engine.usage().unwrap(), 95, 1);
    let net: Arc<dyn Net> = Arc::new(TcpNet);
    let storage = Storage::Engine { engine: Arc::clone(&engine), uuid: [1; 16] };
    let config = Config { inline_io: true, ..Config::new(Vec::new(), ([127, 0, 0, 1], 0).into(), storage) };
    Arc::new(Osd {
        compression: Default::default(),
        runtime: tokio::runtime::Handle::current(),
        activity: Arc::new(OsdActivity::new(Arc::new(pando_rpc::SystemClock))),
        me: ME,
        disk: EngineIo::start(&engine, &config, 1).unwrap(),
        config,
        bucket: tokio::sync::watch::Sender::new(unchecked()),
        has_bucket_outage: Default::default(),
        is_bucket_full: Default::default(),
        bucket_bytes: Default::default(),
        bucket_problems: Default::default(),
        suspects: Default::default(),
        uploads: Arc::new(tokio::sync::Semaphore::new(0)),
        lease: Arc::new(Lease::new(Arc::new(SystemClock))),
        sync_pacer: Default::default(),
        space: Arc::new(space),
        map: MapWatch::fixed(Arc::clone(&map)).0,
        mon: MonClient::new(Arc::clone(&net), vec!["127.0.0.1:1".to_owned()]).unwrap(),
        links: Links::new(net, pando_rpc::DataThreads::new(1)),
        shutdown: Shutdown::default(),

        request_memory: Arc::new(tokio::sync::Semaphore::new(1024)),
        failure: Arc::new(OnceLock::new()),
        pgs: dashmap::DashMap::default(),
        view: Mutex::new(MapView::new(map)),
    })
}

/// Serves until the returned signal.
async fn serve(routes: tonic::service::Routes) -> (String, Shutdown) {
    let net: Arc<dyn Net> = Arc::new(TcpNet);
    let listener = pando_rpc::bind(&net, ([127, 0, 0, 1], 0).into()).await.unwrap();
    let address = listener.local.to_string();
    let shutdown = Shutdown::default();
    tokio::spawn(pando_rpc::serve(listener, routes, shutdown.clone()));
    (address, shutdown)
}

fn probe(config: u64, ticket: u64) -> ReplicaMessage {
    to_proto(PG, OTHER, ME, Message { config, body: Body::Probe { ticket } })
}

/// Opens a stream as [`OTHER`].
async fn open(address: &str) -> (Queue, Streaming<ReplicaFrame>) {
    let channel = pando_rpc::channel(&(Arc::new(TcpNet) as Arc<dyn Net>), address).unwrap();
    let (queue, frames) = frames();
    let replies = ReplicationServiceClient::new(channel).replicate(frames).await.unwrap().into_inner();
    (queue, replies)
}

async fn next(replies: &mut Streaming<ReplicaFrame>) -> Option<Vec<Message>> {
    let frame = tokio::time::timeout(DEADLINE, replies.message()).await.expect("something comes").unwrap();
    frame.map(|frame| frame.messages.into_iter().map(|message| from_proto(message).unwrap().message).collect())
}

#[tokio::test]
async fn both_sides_of_a_stream_end_and_a_newer_stream_replaces_an_older() {
    let osd = osd("127.0.0.1:1");
    let (address, shutdown) = serve(routes(&osd).await).await;
    let (first, mut replies) = open(&address).await;
    first.push(probe(1, 7)).unwrap();
    let answer = next(&mut replies).await.expect("a position");
    assert!(matches!(answer[..], [Message { config: 1, body: Body::Position { ticket: 7, .. } }]), "{answer:?}");
    drop(first);
    assert_eq!(next(&mut replies).await, None, "the reply stream ends too");

    let (second, mut of_second) = open(&address).await;
    second.push(probe(1, 8)).unwrap();
    assert!(next(&mut of_second).await.is_some());
    let (third, mut of_third) = open(&address).await;
    third.push(probe(1, 9)).unwrap();
    assert!(next(&mut of_third).await.is_some());
    // This late probe would cause a promise of configuration 2.
    second.push(probe(2, 10)).unwrap();
    assert_eq!(next(&mut of_second).await, None);
    third.push(probe(1, 11)).unwrap();
    let answer = next(&mut of_third).await.expect("a position");
    assert!(matches!(answer[..], [Message { config: 1, body: Body::Position { ticket: 11, .. } }]), "{answer:?}");
    osd.shutdown.stop();
    shutdown.stop();
}

#[test]
fn r134_a_frame_for_data_shares_its_large_writes_and_is_an_ordinary_message() {
    let large = bytes::Bytes::from(vec![7; 100_000]);
    let write = |data| StoredChange {
        change: Some(stored_change::Change::Write(ObjectExtent {
            object: Some(Default::default()),
            offset: 5,
            data,
            checksums: "sums".into(),
        })),
    };
    let changes = vec![write("small".into()), write(large.clone()), write("after".into())];
    let entry = ReplicaEntry { changes, decided: Some(Default::default()), ..ReplicaEntry::default() };
    let append = ReplicaMessage { body: Some(replica_message::Body::Append(entry)), ..probe(3, 0) };
    let frame = ReplicaFrame { messages: vec![append.clone(), probe(1, 2), append], room: None };
    let parts = encode(frame.clone()).finish();
    assert_eq!(parts.iter().filter(|part| part.as_ptr() == large.as_ptr()).count(), 2);
    assert_eq!(prost::Message::decode(&parts.concat()[5..]), Ok(frame));
}

#[tokio::test]
async fn r134_data_use_a_second_stream_unless_the_other_osd_knows_none() {
    for knows_links in [true, false] {
        let (streams, mut opened) = tokio::sync::mpsc::unbounded_channel();
        let routes = pando_rpc::standard_routes("pando.osd.v1").await;
        let (address, shutdown) =
            serve(routes.add_service(ReplicationServiceServer::new(Deaf(streams, knows_links)))).await;
        let osd = osd(&address);
        let send = |pool| osd.links.send(&osd, OTHER, ReplicaMessage { pool, ..probe(1, 1) });
        let checking = async {
            send(1);
            let mut streams = vec![opened.recv().await.unwrap()];
            if knows_links {
                streams.extend(opened.recv().await);
            }
            let mut pools = Vec::new();
            for stream in &mut streams {
                // Messages are lost until the link is open.
                let frame = loop {
                    [1, 2].into_iter().for_each(send);
                    if let Ok(frame) = tokio::time::timeout(Duration::from_millis(20), stream.message()).await {
                        break frame.unwrap().unwrap();
                    }
                };
                pools.push(std::collections::BTreeSet::from_iter(frame.messages.iter().map(|message| message.pool)));
            }
            assert_eq!(pools, if knows_links { vec![[1].into(), [2].into()] } else { vec![[1, 2].into()] });
        };
        tokio::time::timeout(DEADLINE, checking).await.expect("the messages arrive");
        osd.shutdown.stop();
        shutdown.stop();
    }
}

#[tokio::test]
async fn r180_an_osd_stops_instead_of_repeating_a_write_that_has_changed_in_its_memory() {
    let (streams, _opened) = tokio::sync::mpsc::unbounded_channel();
    let routes = pando_rpc::standard_routes("pando.osd.v1").await;
    let (address, shutdown) = serve(routes.add_service(ReplicationServiceServer::new(Deaf(streams, true)))).await;
    let osd = osd(&address);
    let write =
        ObjectExtent { data: "x".into(), checksums: pando_proto::checksum::of_pages(0, b"y"), ..Default::default() };
    let changes = vec![StoredChange { change: Some(stored_change::Change::Write(write)) }];
    let body = Some(replica_message::Body::Append(ReplicaEntry { changes, ..ReplicaEntry::default() }));
    let sending = async {
        while osd.failure.get().is_none() {
            // A full queue breaks the link.
            (0..1000).for_each(|_| osd.links.send(&osd, OTHER, probe(1, 1)));
            osd.links.send(&osd, OTHER, ReplicaMessage { body: body.clone(), ..probe(1, 1) });
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(DEADLINE, sending).await.expect("the OSD stops");
    assert!(osd.failure.get().unwrap().message.contains("check the memory"));
    shutdown.stop();
}

/// Accepts streams, and neither reads nor answers. The flag says whether it knows the second stream of a link.
struct Deaf(tokio::sync::mpsc::UnboundedSender<Streaming<ReplicaFrame>>, bool);

#[tonic::async_trait]
impl ReplicationService for Deaf {
    type ReplicateStream = futures_util::stream::Pending<Result<ReplicaFrame, Status>>;

    async fn replicate(
        &self,
        request: Request<Streaming<ReplicaFrame>>,
    ) -> Result<Response<Self::ReplicateStream>, Status> {
        self.0.send(request.into_inner()).unwrap();
        let mut response = Response::new(futures_util::stream::pending());
        if self.1 {
            response.metadata_mut().insert("pando-link", "1 2 1".parse().unwrap());
        }
        Ok(response)
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn a_stream_whose_queue_is_full_is_opened_again() {
    let (streams, mut opened) = tokio::sync::mpsc::unbounded_channel();
    let routes = pando_rpc::standard_routes("pando.osd.v1").await;
    let (address, shutdown) = serve(routes.add_service(ReplicationServiceServer::new(Deaf(streams, false)))).await;
    let osd = osd(&address);
    let message = || to_proto(PG, ME, OTHER, Message { config: 1, body: Body::Probe { ticket: 1 } });
    osd.links.send(&osd, OTHER, message());
    let _first = tokio::time::timeout(DEADLINE, opened.recv()).await.expect("a stream").unwrap();
    let flood = async {
        while opened.is_empty() {
            for _ in 0..1000 {
                osd.links.send(&osd, OTHER, message());
            }
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(DEADLINE, flood).await.expect("a second stream");
    osd.shutdown.stop();
    shutdown.stop();
}
