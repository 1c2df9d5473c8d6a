//! Tests with a scripted OSD: cancellation of dropped mutations (R22).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pando_cluster_map::{ClusterMap, Osd, Pg, Pool};
use pando_mon_client::MapWatch;
use pando_proto::ids::DATA_POOL;
use pando_proto::osd::object_service_server::{ObjectService, ObjectServiceServer};
use pando_proto::osd::{
    ListCopiesRequest, ListCopiesResponse, ListRequest, ListResponse, Mutation, ObjectId, ReadRequest, ReadResponse,
    StatRequest, StatResponse, TrimKind, TrimRequest, TrimResponse, WriteRequest, WriteResponse,
};
use pando_proto::{ClientId, Error, OsdId, PgId, Reason};
use pando_rpc::{Net, Shutdown, TcpNet};
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::{Code, Request, Response, Status};

use crate::ObjectClient;

/// A mutation as the OSD received it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Seen {
    object: ObjectId,
    mutation: Mutation,
    /// The data of a write; `None` for an empty trim.
    data: Option<Bytes>,
}

type Script = Box<dyn FnMut(&Seen) -> Act + Send>;

enum Act {
    Answer,
    Refuse(Reason),
    /// The OSD sends a status that looks like an error of the transport.
    Break(Code),
    /// The OSD never answers.
    Hold,
}

struct Fake {
    script: Mutex<Script>,
    seen: watch::Sender<Vec<Seen>>,
}

impl Fake {
    async fn handle(&self, seen: Seen) -> Result<(), Status> {
        let act = (self.script.lock())(&seen);
        self.seen.send_modify(|all| all.push(seen));
        match act {
            Act::Answer => Ok(()),
            Act::Refuse(reason) => Err(Error::new(reason, "by the script").to_tonic()),
            Act::Break(code) => Err(Status::new(code, "h2 protocol error")),
            Act::Hold => std::future::pending().await,
        }
    }
}

struct Service(Arc<Fake>);

#[tonic::async_trait]
impl ObjectService for Service {
    type StreamStream = futures_util::stream::Empty<Result<pando_proto::osd::ObjectReplyFrame, Status>>;

    async fn stream(
        &self,
        _: Request<tonic::Streaming<pando_proto::osd::ObjectFrame>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn write(&self, request: Request<WriteRequest>) -> Result<Response<WriteResponse>, Status> {
        let WriteRequest { object, mutation, data, .. } = request.into_inner();
        self.0.handle(Seen { object: object.unwrap(), mutation: mutation.unwrap(), data: Some(data) }).await?;
        Ok(Response::new(WriteResponse { size: 1 }))
    }

    async fn thin(
        &self,
        _: Request<pando_proto::osd::ThinRequest>,
    ) -> Result<Response<pando_proto::osd::ThinResponse>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn trim(&self, request: Request<TrimRequest>) -> Result<Response<TrimResponse>, Status> {
        let request = request.into_inner();
        assert_eq!((request.kind(), request.length), (TrimKind::Zero, 0));
        let TrimRequest { object, mutation, .. } = request;
        self.0.handle(Seen { object: object.unwrap(), mutation: mutation.unwrap(), data: None }).await?;
        Ok(Response::new(TrimResponse {}))
    }

    async fn read(&self, _: Request<ReadRequest>) -> Result<Response<ReadResponse>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn stat(&self, _: Request<StatRequest>) -> Result<Response<StatResponse>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn list(&self, _: Request<ListRequest>) -> Result<Response<ListResponse>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }

    async fn list_copies(&self, _: Request<ListCopiesRequest>) -> Result<Response<ListCopiesResponse>, Status> {
        Err(Status::unimplemented("not in these tests"))
    }
}

struct Rig {
    fake: Arc<Fake>,
    client: ObjectClient,
    /// Ends the session.
    session: Shutdown,
    _map: watch::Sender<Arc<ClusterMap>>,
    shutdown: Shutdown,
}

impl Drop for Rig {
    fn drop(&mut self) {
        self.shutdown.stop();
    }
}

impl Rig {
    async fn start(pgs: u32, script: impl FnMut(&Seen) -> Act + Send + 'static) -> Self {
        let net: Arc<dyn Net> = Arc::new(TcpNet);
        let listener = pando_rpc::bind(&net, "127.0.0.1:0".parse().unwrap()).await.unwrap();
        let fake = Arc::new(Fake { script: Mutex::new(Box::new(script)), seen: watch::Sender::default() });
        let mut map = ClusterMap::default();
        let address = listener.local.to_string();
        map.osds.insert(OsdId(1), Osd { address, up: true, ..Osd::default() });
        map.pools.insert(DATA_POOL, Pool { pg_count: pgs, ..Pool::default() });
        for index in 0..pgs {
            map.pgs.insert(PgId { pool: DATA_POOL, index }, Pg { members: vec![OsdId(1)], ..Pg::default() });
        }
        let shutdown = Shutdown::default();
        let routes = tonic::service::Routes::new(ObjectServiceServer::new(Service(Arc::clone(&fake))));
        tokio::spawn(pando_rpc::serve(listener, routes, shutdown.clone()));
        let (watch, _map) = MapWatch::fixed(Arc::new(map));
        let session = Shutdown::default();
        let client = ObjectClient::new(net, watch, ClientId(7), session.clone());
        Self { fake, client, session, _map, shutdown }
    }

    async fn wait_seen(&self, enough: impl FnMut(&Vec<Seen>) -> bool) -> Vec<Seen> {
        let mut seen = self.fake.seen.subscribe();
        let waiting = seen.wait_for(enough);
        tokio::time::timeout(Duration::from_secs(10), waiting).await.expect("within 10 s").unwrap().clone()
    }

    /// Returns the number of each received copy, and whether it is a write.
    fn numbers(&self) -> Vec<(u64, bool)> {
        self.fake.seen.borrow().iter().map(|seen| (seen.mutation.sequence, seen.data.is_some())).collect()
    }

    /// Starts a write, and drops it when the OSD has received it.
    async fn abandon(&self, object: ObjectId, data: &'static str) {
        let client = self.client.clone();
        let write = tokio::spawn(async move { client.write(object, 1, 0, data.into()).await });
        self.wait_seen(|seen| seen.iter().any(|seen| seen.data.as_deref() == Some(data.as_bytes()))).await;
        write.abort();
        assert!(write.await.is_err());
    }
}

fn object(index: u64) -> ObjectId {
    ObjectId { pool: DATA_POOL.0, ino: 9, index, vintage: None }
}

#[tokio::test]
async fn r22_a_dropped_write_is_cancelled_before_the_next_write_begins() {
    let mut refusals = 3;
    let rig = Rig::start(1, move |seen| match &seen.data {
        Some(data) if data == "slow" || data == "dropped" => Act::Hold,
        None if refusals > 0 => {
            refusals -= 1;
            Act::Refuse(Reason::Unavailable)
        }
        _ => Act::Answer,
    })
    .await;
    let slow = tokio::spawn({
        let client = rig.client.clone();
        async move { client.write(object(1), 1, 0, Bytes::from_static(b"slow")).await }
    });
    rig.wait_seen(|seen| !seen.is_empty()).await;
    rig.abandon(object(2), "dropped").await;
    // Mutations of other objects do not wait.
    rig.client.write(object(3), 1, 0, Bytes::from_static(b"other")).await.unwrap();
    rig.client.write(object(2), 1, 0, Bytes::from_static(b"later")).await.unwrap();
    let seen = rig.fake.seen.borrow().clone();
    let dropped = seen.iter().find(|seen| seen.data.as_deref() == Some(b"dropped")).unwrap();
    let empty_trims: Vec<_> = seen.iter().filter(|seen| seen.data.is_none()).collect();
    assert_eq!(empty_trims.len(), 4, "repeated until definite");
    assert!(empty_trims.iter().all(|seen| seen.mutation == dropped.mutation && seen.object == dropped.object));
    let later = seen.last().unwrap();
    assert_eq!((later.data.as_deref(), later.mutation.low_water), (Some(&b"later"[..]), 1), "the slow one is open");
    // The OSD counts the number as done, and refuses a late copy.
    assert!(later.mutation.sequence > dropped.mutation.sequence);
    slow.abort();
}

#[tokio::test]
async fn r22_a_refused_copy_of_a_write_says_nothing_about_earlier_copies() {
    for reason in [Reason::NoSpace, Reason::Corrupt, Reason::TooLarge, Reason::InvalidRequest] {
        let mut answers = [Act::Refuse(Reason::Unavailable), Act::Refuse(reason)].into_iter();
        let rig = Rig::start(1, move |_| answers.next().unwrap_or(Act::Answer)).await;
        let refused = rig.client.write(object(1), 1, 0, Bytes::from_static(b"one")).await.unwrap_err();
        assert_eq!(refused.reason, reason);
        rig.client.write(object(1), 1, 0, Bytes::from_static(b"two")).await.unwrap();
        assert_eq!(rig.numbers(), [(1, true), (1, true), (1, false), (2, true)]);
    }
}

#[tokio::test]
async fn r22_a_cancellation_ends_only_with_an_answer_that_covers_all_copies() {
    let acts = || {
        let passing =
            [Reason::Corrupt, Reason::TooLarge, Reason::NoSpace, Reason::InvalidRequest, Reason::WrongCluster];
        let passing = passing.map(Act::Refuse).into_iter();
        passing.chain([Code::ResourceExhausted, Code::Unimplemented, Code::OutOfRange, Code::DataLoss].map(Act::Break))
    };
    let ends_with = |last| async move {
        let mut ends = acts().chain([last]);
        let rig = Rig::start(1, move |seen| match &seen.data {
            Some(data) if data == "dropped" => Act::Hold,
            None => ends.next().unwrap_or(Act::Answer),
            _ => Act::Answer,
        })
        .await;
        rig.abandon(object(1), "dropped").await;
        rig.client.write(object(1), 1, 0, Bytes::from_static(b"later")).await.unwrap();
        rig.numbers().iter().filter(|(_, has_data)| !has_data).count()
    };
    let lasts = [Act::Answer, Act::Refuse(Reason::StaleGeneration), Act::Refuse(Reason::StaleSession)];
    assert_eq!(futures_util::future::join_all(lasts.map(ends_with)).await, [acts().count() + 1; 3]);
}

#[tokio::test]
async fn r7_errors_of_the_transport_are_no_definite_outcome() {
    let codes = [Code::ResourceExhausted, Code::OutOfRange, Code::DataLoss, Code::Unimplemented, Code::InvalidArgument];
    let mut answers = codes.into_iter().map(Act::Break);
    let rig = Rig::start(1, move |_| answers.next().unwrap_or(Act::Answer)).await;
    rig.client.write(object(1), 1, 0, Bytes::from_static(b"x")).await.unwrap();
    assert_eq!(rig.numbers(), [(1, true); 6]);
}

#[tokio::test]
async fn a_write_that_is_too_large_for_a_message_is_not_sent() {
    let rig = Rig::start(1, |_| Act::Answer).await;
    let refused = rig.client.write(object(1), 1, 0, Bytes::from(vec![0; 17 << 20])).await.unwrap_err();
    assert_eq!(refused.reason, Reason::TooLarge);
    assert!(rig.fake.seen.borrow().is_empty());
}

#[tokio::test]
async fn r22_retries_and_cancellations_end_with_the_session() {
    let rig = Rig::start(1, |seen| match &seen.data {
        Some(data) if data == "dropped" => Act::Hold,
        _ => Act::Refuse(Reason::WrongCluster),
    })
    .await;
    rig.abandon(object(1), "dropped").await;
    let write = |index, data| {
        let client = rig.client.clone();
        tokio::spawn(async move { client.write(object(index), 1, 0, Bytes::from_static(data)).await })
    };
    // One write is repeated, the other waits for the cancellation.
    let (repeated, waiting) = (write(2, b"repeated"), write(1, b"waiting"));
    let is = |seen: &Seen, data: Option<&[u8]>| seen.data.as_deref() == data;
    let often = |seen: &Vec<Seen>, data| seen.iter().filter(|seen| is(seen, data)).count() > 2;
    rig.wait_seen(|seen| often(seen, Some(b"repeated")) && often(seen, None)).await;
    rig.session.stop();
    for write in [repeated, waiting] {
        let ended = tokio::time::timeout(Duration::from_secs(10), write).await.expect("it ends").unwrap();
        assert_eq!(ended.unwrap_err().reason, Reason::StaleSession);
    }
    // The task has ended, and no other task cancels the number.
    let given_up = async {
        while !rig.client.sequences().has_uncancelled() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), given_up).await.expect("it ends");
    rig.client.cancel_abandoned();
    assert!(rig.client.sequences().has_uncancelled());
}

#[tokio::test]
async fn a_write_that_was_never_sent_needs_no_cancellation() {
    let rig = Rig::start(1, |_| Act::Answer).await;
    let unreachable = ObjectClient::new(Arc::new(TcpNet), MapWatch::fixed(down()).0, ClientId(7), Shutdown::default());
    let write = unreachable.write(object(1), 1, 0, Bytes::from_static(b"x"));
    assert!(tokio::time::timeout(Duration::from_millis(50), write).await.is_err());
    assert!(!unreachable.sequences().has_uncancelled());
    assert_eq!(unreachable.sequences().lowest_open(|_| true), None);
    assert!(rig.fake.seen.borrow().is_empty());
}

/// Returns a map whose only PG has no members.
fn down() -> Arc<ClusterMap> {
    let mut map = ClusterMap::default();
    map.pools.insert(DATA_POOL, Pool { pg_count: 1, ..Pool::default() });
    Arc::new(map)
}

#[test]
fn r22_a_number_stays_open_if_the_runtime_ends_before_the_cancellation() {
    let build = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (serving, first) = (build(), build());
    let rig = serving.block_on(Rig::start(1, |seen| match &seen.data {
        Some(data) if data == "dropped" => Act::Hold,
        _ => Act::Answer,
    }));
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let server = std::thread::spawn(move || serving.block_on(stopped));
    let client = rig.client.clone();
    first.spawn(async move { client.write(object(1), 1, 0, Bytes::from_static(b"dropped")).await });
    first.block_on(rig.wait_seen(|seen| !seen.is_empty()));
    drop(first);
    let uncancelled = rig.client.sequences().take_uncancelled();
    assert_eq!(uncancelled.iter().map(|numbered| numbered.number).collect::<Vec<_>>(), [1]);
    assert_eq!(rig.client.sequences().lowest_open(|_| true), Some(1));
    drop(stop);
    let _ = server.join();
}

#[tokio::test]
async fn each_pg_has_its_own_low_water_mark() {
    let rig = Rig::start(8, |seen| match &seen.data {
        Some(data) if data == "slow" => Act::Hold,
        _ => Act::Answer,
    })
    .await;
    let slow = tokio::spawn({
        let client = rig.client.clone();
        async move { client.write(object(0), 1, 0, Bytes::from_static(b"slow")).await }
    });
    rig.wait_seen(|seen| !seen.is_empty()).await;
    for index in 1..40 {
        rig.client.write(object(index), 1, 0, Bytes::from_static(b"x")).await.unwrap();
    }
    let seen = rig.fake.seen.borrow().clone();
    let marks: BTreeSet<bool> = seen[1..].iter().map(|seen| seen.mutation.low_water == 1).collect();
    assert_eq!(marks.len(), 2, "held back in the PG of the slow one, nowhere else");
    assert!(seen[1..].iter().all(|seen| [1, seen.mutation.sequence].contains(&seen.mutation.low_water)));
    slow.abort();
}

#[tokio::test]
async fn r54_a_refused_token_is_final_and_needs_no_cancellation() {
    let mut answers = [Reason::Unavailable, Reason::StaleEpoch, Reason::StaleEpoch].map(Act::Refuse).into_iter();
    let rig = Rig::start(1, move |_| answers.next().unwrap_or(Act::Answer)).await;
    let with_token = rig.client.with_token(pando_proto::osd::ObjectToken::unsigned(pando_proto::Epoch(3)));
    let refused = with_token.write(object(1), 1, 0, Bytes::from_static(b"one")).await.unwrap_err();
    assert_eq!(refused.reason, Reason::StaleEpoch);
    // A write without a token is repeated, because the epoch of a newer map may pass the fence.
    rig.client.write(object(1), 1, 0, Bytes::from_static(b"two")).await.unwrap();
    assert_eq!(rig.numbers(), [(1, true), (1, true), (2, true), (2, true)]);
}
